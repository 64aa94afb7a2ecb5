"""Segment files that belong to no log, found when a data directory is opened.

The last run wrote them after its last checkpoint. The journal still has their entries, so they only take space.
"""

from __future__ import annotations

from collections.abc import Iterable

from chronik._base.errors import DamageError
from wal.checkpoints.checkpoint import Checkpoint, Removal, checkpoint_name, read_checkpoint
from wal.filesystem import FileSystem
from wal.journal.recovery import RecoveredGroup
from wal.segments.segment import parse_segment_name
from wal.system import folder_name


def find_orphans(fs: FileSystem, directory: str, checkpoint: Checkpoint, groups: Iterable[RecoveredGroup]) -> list[Removal]:
    """Removals for all orphans. Their numbers are not used again.

    Files stay if their group is unknown or damaged, or if the previous checkpoint names them: recovery may need that one.
    """
    by_topic: dict[str, dict[int, list[RecoveredGroup]]] = {}
    for group in groups:
        by_topic.setdefault(group.topic, {}).setdefault(group.partition, []).append(group)
    found: list[tuple[list[RecoveredGroup], list[int]]] = []
    for topic, partitions in by_topic.items():
        numbers: dict[int, list[int]] = {}
        for name in fs.list(f"{directory}/wal/{folder_name(topic)}"):
            parsed = parse_segment_name(name)
            if parsed is not None:
                numbers.setdefault(parsed[0], []).append(parsed[1])
        for partition, present in numbers.items():
            owners = partitions.get(partition, [])  # several after a topic was deleted and created again, while the first one can be restored
            segments = [owner.durable.segments for owner in owners]
            orphans = set(present).difference(*[{info.number for info in one.all()} | set(one.obsolete) for one in segments])
            for one in segments:
                one.numbers.next = max([one.numbers.next, *(number + 1 for number in orphans)])
            if orphans and owners and not any(owner.durable.quarantined for owner in owners):
                found.append((owners, sorted(orphans)))
    named = _named_before(fs, directory, checkpoint) if found else set()
    removals = []
    for owners, present in found:
        topic, partition = owners[0].topic, owners[0].partition
        if unnamed := [number for number in present if (topic, partition, number) not in named]:
            # Each removal leaves the files of the other owners.
            removals += [Removal(topic, owner.group_id[:16], partition, unnamed, False) for owner in owners]
    return removals


def _named_before(fs: FileSystem, directory: str, checkpoint: Checkpoint) -> set[tuple[str, int, int]]:
    """(topic, partition, number) of the segments in the checkpoint before `checkpoint`."""
    path = f"{directory}/{checkpoint_name(checkpoint.sequence - 1)}"
    if not fs.exists(path):
        return set()
    try:
        previous = read_checkpoint(fs, directory, checkpoint.sequence - 1)
    except DamageError:
        return set()  # recovery can never use it
    return {(group.topic, group.partition, segment.number) for group in previous.groups for segment in group.segments}
