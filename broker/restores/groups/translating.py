"""The positions of groups and queues in a topic whose later records are kept. Pure.

A group stays where it is. Only where the backup brings records back that it had not finished then, it returns to its position of that time.
That keeps the order of each key. Delayed jobs and dead letters have no place in that order, so they come back alone.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from broker.backup.saved.positions import Committed, SavedGroup
from broker.metadata.records import Later, Seam
from broker.partition.positions import Effect, MappedRange, OffsetMap, Stored, closings_of, effect_of, moved, unfinished_count
from broker.partition.runs import NEVER
from broker.partition.shares import HISTORY_MAX, Progress
from broker.restores.groups.effects import Effects, queues_of
from broker.restores.plan.seams import expected_shift
from broker.settings.share_groups import LETTERS


class Translation(NamedTuple):
    """Translates positions in one replaced partition to the restored one."""

    seam: Seam
    shift: int
    is_missing: bool = False
    """Whether the replaced topic lacks this partition."""

    def returns_to(self, saved_offset: int, is_queue: bool) -> bool:
        return saved_offset < max(self.seam.returned_end, 0 if is_queue else self.seam.thinned_end)

    def offset_for(self, offset: int, saved_offset: int) -> int:
        """Return the place in the restored partition for an offset of the replaced one."""
        if offset >= self.seam.start_offset:
            return offset + self.shift
        before_seam = min(offset, self.seam.cut_offset)
        return before_seam if self.seam.aligned else max(before_seam, saved_offset)


def translations_of(later: Later, shifts: Sequence[int] = ()) -> list[Translation]:
    """Return a translation for each partition. Without the `shifts` of the restored topic, it has the expected ones."""
    translations = []
    for number, seam in enumerate(later.seams):
        is_missing = number >= later.present_partitions
        translations.append(Translation(seam, shifts[number] if shifts and not is_missing else expected_shift(seam), is_missing))
    return translations


def carried_over(saved: Sequence[SavedGroup], present: Sequence[SavedGroup], translations: Sequence[Translation]) -> list[SavedGroup]:
    """Return all groups of the backup and of the replaced topic, with their restored positions. `translations`: by partition."""
    groups = {one.name: one for one in saved}
    for now in present:
        then = groups.get(now.name, SavedGroup(now.name))
        if bool(then.queue_topics) != bool(now.queue_topics):
            then = SavedGroup(now.name)  # it has become a group of the other kind
        group = SavedGroup(now.name, dict(then.offsets), then.queue_topics | now.queue_topics, dict(then.queues))
        for place, committed in now.offsets.items():
            group.offsets[place] = _committed(then.offsets.get(place), committed, translations[place[1]])
        for place, progress in now.queues.items():
            group.queues[place] = _progress(then.queues.get(place), progress, translations[place[1]], has_order=now.name != LETTERS)
        if not then.offsets and not then.queue_topics:
            _pass_missing_partitions(group, translations)
        groups[now.name] = group
    return [groups[name] for name in sorted(groups)]


def _committed(then: Committed | None, now: Committed, translation: Translation) -> Committed:
    offset = translation.offset_for(now.offset, then.offset if then is not None else 0)
    if then is not None and translation.returns_to(then.offset, is_queue=False) and then.offset < offset:
        return then
    return now._replace(offset=offset)


def _pass_missing_partitions(group: SavedGroup, translations: Sequence[Translation]) -> None:
    """A group that began after the backup gets none of its records, whichever partition has them."""
    cuts = {number: translation.seam.cut_offset for number, translation in enumerate(translations) if translation.is_missing}
    group.offsets |= {(topic, number): Committed(cut, "") for topic, _ in group.offsets for number, cut in cuts.items()}
    if group.name != LETTERS:
        group.queues |= {(topic, number): Progress(cut) for topic, _ in group.queues for number, cut in cuts.items()}


def _progress(then: Progress | None, now: Progress, translation: Translation, has_order: bool) -> Progress:
    position = _moved(then, now, translation)
    if then is None or not translation.returns_to(then.start_offset, is_queue=True):
        return position
    returned_end = translation.seam.returned_end
    runs = then.runs.below(returned_end)
    has_unread = min(then.end_offset, position.end_offset) < returned_end  # a position can have unread records only at its end
    if has_unread or (has_order and any(run.takes_turn for run in runs)):
        return then
    for run in position.runs.between(returned_end, NEVER):
        runs.put(run.part(max(run.first, returned_end), run.stop))
    return Progress(position.end_offset, runs, position.totals, position.history)


def _moved(then: Progress | None, now: Progress, translation: Translation) -> Progress:
    """Return the present position at the offsets of the restored partition."""
    seam = translation.seam
    earlier_end = min(seam.start_offset, seam.cut_offset) if seam.aligned or then is None else 0
    offsets = OffsetMap([MappedRange(0, earlier_end, 0), MappedRange(seam.start_offset, NEVER, seam.start_offset + translation.shift)])
    position = moved(now, offsets, translation.offset_for(now.end_offset, then.end_offset if then is not None else 0))
    if then is not None and not seam.aligned:
        position.history = (closings_of(then) + position.history)[-HISTORY_MAX:]
    return position


def effects_with_later(
    saved: Sequence[SavedGroup], present: Sequence[SavedGroup], translations: Sequence[Translation], restored: Sequence[range], skips: bool
) -> Effects:
    """Count the jobs that are repeated or dropped. `restored` has the offsets of each partition afterwards.

    If the restore `skips` a span of time, any later job may lie in it.
    """
    then = queues_of(saved)
    now = queues_of(present)
    effects = {}
    for group in carried_over(saved, present, translations):
        for (topic, number), after in group.queues.items():
            key = group.name, topic, number
            translation = translations[number]
            offsets = restored[number]
            before = _moved(then.get(key), now[key], translation) if key in now else Progress(offsets.stop)
            later = Stored(range(translation.seam.cut_offset, offsets.stop))
            effect = effect_of(before, after, Stored(offsets))
            effects[key] = Effect(effect.repeats, effect.drops + (unfinished_count(before, later) if skips else 0))
    return effects
