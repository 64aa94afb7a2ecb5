"""Gives an operator's request the bucket and the running cluster, and turns their faults into refusals. Loop thread only."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple, TypeVar

from broker.backup.archive import BackupError, Damaged
from broker.metadata.image import TopicImage
from broker.refused import Refused
from broker.remote.bucket import BucketError, Readable
from broker.remote.requests import Requests
from broker.restores.cluster.positions import GroupPositions
from broker.restores.cluster.replaced import ReplacedTopics
from broker.restores.cluster.view import ClusterView
from chronik._kafka.errors import KafkaError

_T = TypeVar("_T")

PATIENCE_S = 10.0
RETRY_S = 0.2


class Sources(NamedTuple):
    """The parts of a node from which plans and previews read."""

    requests: Requests
    cluster: ClusterView
    replaced: ReplacedTopics
    groups: GroupPositions

    async def read_backup(self, work: Callable[[Readable], _T]) -> _T:
        """Run blocking `work` with the bucket. Raises Refused."""
        if not self.requests.url:
            raise Refused("no_bucket", "this node has no remote.url, so there are no backups", "see docs/operations/backup.md")
        with refusing_faults():
            return await self.requests.call(work)


@contextmanager
def refusing_faults() -> Iterator[None]:
    try:
        yield
    except Damaged as error:
        raise Refused("damaged", str(error), "or choose an earlier time") from error
    except BackupError as error:
        raise Refused("not_found", str(error), "see chronik backup list") from error
    except BucketError as error:
        raise Refused("no_bucket", str(error), "try again, or run chronik config check") from error


async def patiently(topic: TopicImage, ask: Callable[[], Awaitable[_T]]) -> _T:
    """Repeat a call to the leaders or coordinators of a topic for as long as a change of leaders takes. Raises Refused."""
    loop = asyncio.get_running_loop()
    end_s = loop.time() + PATIENCE_S
    while True:
        try:
            return await ask()
        except KafkaError as error:
            if loop.time() >= end_s:
                reason = f"a leader of {topic.name} or a coordinator of its groups does not answer ({error.code.name})"
                raise Refused("unavailable", reason, "see chronik health; if a partition is lost, leave out --keep-later") from error
        await asyncio.sleep(RETRY_S)
