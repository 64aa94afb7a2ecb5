"""The positions of groups and queues in a topic whose later records are kept. Pure.

A group stays where it is. Only where the backup brings records back that it had not finished then, it returns to its position of that time.
That keeps the order of each key. Delayed jobs and dead letters have no place in that order, so they come back alone.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from broker.backup.restore.topic.effects import Effects
from broker.backup.restore.topic.later.planning import expected_shift
from broker.backup.restore.topic.saved_positions import Committed, SavedGroup
from broker.metadata.records import Later, Seam
from broker.partition.positions import Effect, Stored, effect_of, unfinished_count
from broker.partition.run_table import RunTable
from broker.partition.runs import NEVER
from broker.partition.shares import HISTORY_MAX, LetterEvent, LetterEventKind, Progress
from broker.settings.share_groups import LETTERS


class Joint(NamedTuple):
    """A seam, and what is added to the offsets of the kept records."""

    seam: Seam
    shift: int
    is_missing: bool = False
    """The replaced topic has no such partition."""

    def returns_to(self, saved_offset: int, is_queue: bool) -> bool:
        return saved_offset < max(self.seam.returned_end, 0 if is_queue else self.seam.thinned_end)

    def moved(self, offset: int, saved_offset: int) -> int:
        """The place in the restored partition for a position in the replaced one."""
        if offset >= self.seam.start_offset:
            return offset + self.shift
        before_seam = min(offset, self.seam.cut_offset)
        return before_seam if self.seam.aligned else max(before_seam, saved_offset)

    def moved_parts(self, first: int, stop: int, earlier_end: int) -> Iterator[tuple[int, int]]:
        """Yield the places of these offsets in the restored partition. Of those before the seam, only the ones below `earlier_end` have any."""
        if first < earlier_end:
            yield first, min(stop, earlier_end)
        if stop > self.seam.start_offset:
            yield max(first, self.seam.start_offset) + self.shift, stop + self.shift


def joints_of(later: Later, shifts: Sequence[int] = ()) -> list[Joint]:
    """Return a joint for each partition. Without the `shifts` of the restored topic, it has the expected ones."""
    joints = []
    for number, seam in enumerate(later.seams):
        is_missing = number >= later.present_partitions
        joints.append(Joint(seam, shifts[number] if shifts and not is_missing else expected_shift(seam), is_missing))
    return joints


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
            group.queues[place] = _progress(then.queues.get(place), progress, joints[place[1]], has_order=now.name != LETTERS)
        if not then.offsets and not then.queue_topics:
            _pass_missing_partitions(group, joints)
        groups[now.name] = group
    return [groups[name] for name in sorted(groups)]


def _committed(then: Committed | None, now: Committed, joint: Joint) -> Committed:
    offset = joint.moved(now.offset, then.offset if then is not None else 0)
    if then is not None and joint.returns_to(then.offset, is_queue=False) and then.offset < offset:
        return then
    return now._replace(offset=offset)


def _pass_missing_partitions(group: SavedGroup, joints: Sequence[Joint]) -> None:
    """A group that began after the backup gets none of its records, whichever partition has them."""
    cuts = {number: joint.seam.cut_offset for number, joint in enumerate(joints) if joint.is_missing}
    group.offsets |= {(topic, number): Committed(cut, "") for topic, _ in group.offsets for number, cut in cuts.items()}
    if group.name != LETTERS:
        group.queues |= {(topic, number): Progress(cut) for topic, _ in group.queues for number, cut in cuts.items()}


def _progress(then: Progress | None, now: Progress, joint: Joint, has_order: bool) -> Progress:
    moved = _moved(then, now, joint)
    if then is None or not joint.returns_to(then.start_offset, is_queue=True):
        return moved
    returned_end = joint.seam.returned_end
    runs = then.runs.below(returned_end)
    has_unread = min(then.end_offset, moved.end_offset) < returned_end  # a position can have unread records only at its end
    if has_unread or (has_order and any(run.takes_turn for run in runs)):
        return then
    for run in moved.runs.between(returned_end, NEVER):
        runs.put(run.part(max(run.first, returned_end), run.stop))
    return Progress(moved.end_offset, runs, moved.totals, moved.history)


def _moved(then: Progress | None, now: Progress, joint: Joint) -> Progress:
    """Return the present position at the offsets of the restored partition."""
    seam = joint.seam
    earlier_end = min(seam.start_offset, seam.cut_offset) if seam.aligned or then is None else 0
    runs = RunTable()
    for run in now.runs:
        for first, stop in joint.moved_parts(run.first, run.stop, earlier_end):
            runs.put(run.part(first, stop))
    history = [] if seam.aligned or then is None else [event for event in then.history if event.kind != LetterEventKind.COPY_SEEN]
    for event in now.history:
        if event.kind == LetterEventKind.COPY_SEEN:
            history.append(event)
        else:
            history += [LetterEvent(event.kind, *part) for part in joint.moved_parts(event.first, event.stop, earlier_end)]
    return Progress(joint.moved(now.end_offset, then.end_offset if then is not None else 0), runs, now.totals, history[-HISTORY_MAX:])


def effects_of_keeping(
    saved: Sequence[SavedGroup], present: Sequence[SavedGroup], joints: Sequence[Joint], restored: Sequence[range], skips: bool
) -> Effects:
    """`restored` has the offsets of each partition afterwards. If the restore `skips` a span of time, any later job may lie in it."""
    then = {(one.name, *place): progress for one in saved for place, progress in one.queues.items()}
    now = {(one.name, *place): progress for one in present for place, progress in one.queues.items()}
    effects = {}
    for group in carried_over(saved, present, joints):
        for (topic, number), after in group.queues.items():
            key = group.name, topic, number
            joint = joints[number]
            offsets = restored[number]
            before = _moved(then.get(key), now[key], joint) if key in now else Progress(offsets.stop)
            later = Stored(range(joint.seam.cut_offset, offsets.stop))
            effect = effect_of(before, after, Stored(offsets))
            effects[key] = Effect(effect.repeats, effect.drops + (unfinished_count(before, later) if skips else 0))
    return effects
