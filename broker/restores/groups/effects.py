"""Counts the jobs that a restore repeats or drops, and the dead letters that it opens again or drops. Pure.

Nobody knows what became of a job whose queue no longer exists, so it counts as repeated. Each count is therefore an upper bound.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from broker.backup.saved.positions import SavedGroup
from broker.partition.positions import Effect, Stored, effect_of, unfinished_count
from broker.partition.shares import Progress
from broker.settings.share_groups import LETTERS
from chronik._values.count import counted

Effects = dict[tuple[str, str, int], Effect]
"""Effects by group or `LETTERS`, topic and partition."""


class Overlap(NamedTuple):
    """A partition in a backup and now. Both have got the same records below `common_end`."""

    saved: range
    present: range
    common_end: int


def of_replacement(saved: Sequence[SavedGroup], present: Sequence[SavedGroup], overlaps: Sequence[Overlap], from_start: Container[str]) -> Effects:
    """Return the effects if all queues get their saved positions. The groups in `from_start` begin at the first record where they have none."""
    then = queues_of(saved)
    now = queues_of(present)
    effects = {}
    for key in then.keys() | now.keys():
        group, _, number = key
        overlap = overlaps[number]
        earliest = then.get(key, Progress(0))
        latest = then.get(key, Progress(0 if group == LETTERS or group in from_start else overlap.saved.stop))
        effects[key] = Effect(_repeats(now.get(key), earliest, overlap), _drops(now.get(key), latest, overlap))
    return effects


def queues_of(groups: Iterable[SavedGroup]) -> dict[tuple[str, str, int], Progress]:
    return {(group.name, *place): progress for group in groups for place, progress in group.queues.items()}


def _repeats(now: Progress | None, then: Progress, overlap: Overlap) -> int:
    if now is None:
        return unfinished_count(then, Stored(overlap.saved))
    common, only_saved = _divided(overlap.saved, overlap.common_end)
    return effect_of(now, then, common).repeats + unfinished_count(then, only_saved)


def _drops(now: Progress | None, then: Progress, overlap: Overlap) -> int:
    if now is None:
        return 0
    common, only_present = _divided(overlap.present, overlap.common_end)
    return effect_of(now, then, common).drops + unfinished_count(now, only_present)


def _divided(offsets: range, at: int) -> tuple[Stored, Stored]:
    return Stored(range(offsets.start, min(offsets.stop, at))), Stored(range(max(offsets.start, at), offsets.stop))


def report_of(effects: Effects) -> Mapping[str, Any]:
    """Return the fields of a preview. A row of `queues` without a group is about dead letters."""
    changed = sorted((key, effect) for key, effect in effects.items() if any(effect))
    of_jobs = [effect for key, effect in changed if key[0] != LETTERS]
    of_letters = [effect for key, effect in changed if key[0] == LETTERS]
    return {
        "repeated_jobs": sum(one.repeats for one in of_jobs),
        "dropped_jobs": sum(one.drops for one in of_jobs),
        "reopened_letters": sum(one.repeats for one in of_letters),
        "dropped_letters": sum(one.drops for one in of_letters),
        "queues": [
            {"group": None if group == LETTERS else group, "topic": topic, "partition": number, **effect._asdict()}
            for (group, topic, number), effect in changed
        ],
        "warnings": list(_sentences(effects)),
    }


def with_running_jobs(report: Mapping[str, Any], topic: str, running: Mapping[str, int]) -> Mapping[str, Any]:
    """Add the jobs that are `running` in the replaced topic, by group, to the result of `report_of`."""
    counts = sorted((group, count) for group, count in running.items() if count)
    advice = "to avoid that, first pause the group, and let its calls end"
    warnings = [f"this repeats up to {counted(count, 'running job')} of group {group} in {topic}; {advice}" for group, count in counts]
    return {**report, "repeated_jobs": report["repeated_jobs"] + sum(running.values()), "warnings": [*report["warnings"], *warnings]}


def _sentences(effects: Effects) -> Iterator[str]:
    repeats: Counter[tuple[str, str]] = Counter()
    drops: Counter[tuple[str, str]] = Counter()
    for (group, topic, _), effect in effects.items():
        repeats[group, topic] += effect.repeats
        drops[group, topic] += effect.drops
    for (group, topic), count in sorted((+repeats).items()):
        if group == LETTERS:
            yield f"this opens up to {counted(count, 'closed dead letter')} in {topic} again"
        else:
            yield f"this repeats up to {counted(count, 'job')} of group {group} in {topic}"
    for (group, topic), count in sorted((+drops).items()):
        if group == LETTERS:
            yield f"this drops up to {counted(count, 'open dead letter')} in {topic}"
        else:
            yield f"this drops up to {counted(count, 'unfinished job')} of group {group} in {topic}"
