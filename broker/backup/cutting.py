"""Finds one end for each partition, such that all of them together are a state that clients could have seen.

Groups are cut before records, and schemas after them. So no group is ahead of its data, and no record lacks its schema. New commits wait meanwhile.
A cut counts only if no coordinator has changed, and no commit was decided or completed. Each transaction is then whole, undecided, or decided with
all of its records before the cut.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Set
from typing import NamedTuple

from broker.backup.archive import BackupError
from broker.backup.source import Response, Standing, Step, step_of
from broker.metadata.image import MetadataImage

ORDER: tuple[Step, ...] = ("pause", "groups", "records", "schemas")

Ask = Callable[[Step], Awaitable[Mapping[int, Response]]]
"""Sends a step to all brokers."""


class End(NamedTuple):
    term: int
    last_index: int
    broker: int


class ClusterCut(NamedTuple):
    """`committed`: the producers whose open transactions a restore must commit. `missing`: the names of the partitions without a leader."""

    image: MetadataImage
    ends: dict[bytes, End]
    committed: tuple[int, ...]
    missing: Mapping[bytes, str] = {}


def _standings(responses: Mapping[int, Response]) -> dict[bytes, Standing]:
    return dict(sorted(one for response in responses.values() for one in response.standings.items()))


def check_no_commit(before: Mapping[bytes, Standing], after: Mapping[bytes, Standing]) -> None:
    if before != after:
        raise BackupError("transactions were committed, or their coordinator has changed, while the ends of the partitions were noted")


async def cut_cluster(ask: Ask, current_image: Callable[[], MetadataImage], may_lack: Callable[[Set[bytes]], bool] = lambda _: False) -> ClusterCut:
    """Raises BackupError. The image is taken last, so it has every topic that a group, a commit or a record depends on.

    `may_lack` receives the partitions without a leader, and returns whether the cut counts without them.
    """
    answers = {step: await ask(step) for step in ORDER}
    resumed, image = await ask("resume"), current_image()
    found = dict(sorted((group, End(*end, broker)) for step in answers.values() for broker, one in step.items() for group, end in one.ends.items()))
    ends, missing = dict[bytes, End](), dict[bytes, tuple[str, int]]()
    for topic in image.topics.values():
        for partition in topic.partitions:
            if partition.group_id in found:
                ends[partition.group_id] = found[partition.group_id]
            elif partition.group_id not in image.lost:
                missing[partition.group_id] = topic.name, partition.partition
    if not may_lack(missing.keys()) and missing:
        name, number = next(iter(missing.values()))
        errors = "".join(f"; node {broker}: {one.error}" for broker, one in answers[step_of(name)].items() if one.error)
        more = f" and of {len(missing) - 1} more partitions" if len(missing) > 1 else ""
        raise BackupError(f"no leader of {name}-{number}{more} has answered{errors}")
    standings = _standings(answers["pause"])
    check_no_commit(standings, _standings(resumed))
    committed = tuple(sorted(producer for _, _, producers in standings.values() for producer in producers))
    return ClusterCut(image, ends, committed, {group: f"{name}-{number}" for group, (name, number) in missing.items()})
