"""The positions of groups and queues in a topic whose later records are kept. Pure.

A group stays where it is. Only where the backup brings records back that it had not finished then, it returns to its position of that time.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from broker.backup.restore.topic.saved_positions import Committed, SavedGroup
from broker.metadata.records import Seam
from broker.partition.runs import RunTable
from broker.partition.shares import Progress


class Joint(NamedTuple):
    """A seam, and what is added to the offsets of the kept records."""

    seam: Seam
    shift: int

    def returns_to(self, saved_offset: int, is_queue: bool) -> bool:
        return saved_offset < max(self.seam.returned_end, 0 if is_queue else self.seam.thinned_end)

    def moved(self, offset: int, saved_offset: int) -> int:
        """The place in the restored partition for a position in the replaced one."""
        if offset >= self.seam.start_offset:
            return offset + self.shift
        before_seam = min(offset, self.seam.cut_offset)
        return before_seam if self.seam.aligned else max(before_seam, saved_offset)


def carried_over(saved: Sequence[SavedGroup], present: Sequence[SavedGroup], joints: Sequence[Joint]) -> list[SavedGroup]:
    """All groups of the backup and of the replaced topic. `joints`: by partition."""
    groups = {one.name: one for one in saved}
    for now in present:
        then = groups.get(now.name, SavedGroup(now.name))
        if bool(then.queue_topics) != bool(now.queue_topics):
            then = SavedGroup(now.name)  # it has become a group of the other kind
        group = SavedGroup(now.name, dict(then.offsets), then.queue_topics | now.queue_topics, dict(then.queues))
        for place, committed in now.offsets.items():
            group.offsets[place] = _committed(then.offsets.get(place), committed, joints[place[1]])
        for place, progress in now.queues.items():
            group.queues[place] = _progress(then.queues.get(place), progress, joints[place[1]])
        groups[now.name] = group
    return [groups[name] for name in sorted(groups)]


def _committed(then: Committed | None, now: Committed, joint: Joint) -> Committed:
    offset = joint.moved(now.offset, then.offset if then is not None else 0)
    if then is not None and joint.returns_to(then.offset, is_queue=False) and then.offset < offset:
        return then
    return now._replace(offset=offset)


def _progress(then: Progress | None, now: Progress, joint: Joint) -> Progress:
    if then is not None and joint.returns_to(then.start_offset, is_queue=True):
        return then
    seam = joint.seam
    earlier_end = min(seam.start_offset, seam.cut_offset) if seam.aligned or then is None else 0
    runs = RunTable()
    for run in now.runs:
        if run.first < earlier_end:
            runs.put(run.part(run.first, min(run.stop, earlier_end)))
        if run.stop > seam.start_offset:
            runs.put(run.part(max(run.first, seam.start_offset) + joint.shift, run.stop + joint.shift))
    return Progress(joint.moved(now.end_offset, then.end_offset if then is not None else 0), runs)
