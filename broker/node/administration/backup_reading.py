"""Reads backups for an operator's request, and turns the faults of the bucket into refusals."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TypeVar

from broker.backup.archive import BackupError, Damaged
from broker.node.parts.member import Member
from broker.refused import Refused
from broker.remote.bucket import BucketError, Readable

_T = TypeVar("_T")


async def read_backup(member: Member, work: Callable[[Readable], _T]) -> _T:
    """Run blocking `work` with the bucket. Raises Refused."""
    store = member.remote.backup_store
    if not store.url:
        raise Refused("no_bucket", "this node has no remote.url, so there are no backups", "see docs/operations/backup.md")
    with refusing_faults():
        return await store.read(work)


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


def accept_gaps(gaps: list[str], allowed: bool) -> list[str]:
    """Return what a backup lacks, or raise Refused unless the operator accepts it."""
    if gaps and not allowed:
        raise Refused("stale", gaps[0], "choose another time, or accept this with --allow-stale")
    return gaps
