"""Fits the saved positions of a group to the partitions as they are now. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from msgspec.structs import replace

from broker.backup.saved.positions import Place, SavedGroup
from broker.partition.kept import Kept
from broker.partition.positions import Effect, MappedRange, OffsetMap, Stored, effect_of, moved, unfinished_count
from broker.partition.shares import Progress
from broker.restores.groups.effects import Effects


class GroupPlan(NamedTuple):
    """The plan for the restore of one group."""

    group: SavedGroup
    """Positions that can be set."""
    members: int
    rows: list[Mapping[str, Any]]
    """All saved positions, for the operator. `restored` is None for those that cannot be set."""
    effects: Effects


def plan_group(saved: SavedGroup, members: int, present: SavedGroup, stored: Mapping[Place, Stored], other_topics: Collection[str]) -> GroupPlan:
    """Fit a saved group to the `present` one. `stored`: of the partitions that exist. `other_topics`: those with other ids than in the backup.

    A position outside a partition would let auto.offset.reset decide, which may skip all of its records.
    """
    plan = GroupPlan(SavedGroup(saved.name), members, [], {})
    now = {place: one.offset for place, one in present.offsets.items()}
    now |= {place: max(one.start_offset, stored[place].offsets.start) for place, one in present.queues.items()}
    for place in sorted({*saved.offsets, *saved.queues}):
        topic, number = place
        queue = saved.queues.get(place)
        first = queue.start_offset if queue is not None else saved.offsets[place].offset
        end = queue.end_offset if queue is not None else first
        offsets = stored[place].offsets if place in stored else None
        restored = None
        notes = ["the topic was restored or created again since"] if topic in other_topics else []
        if offsets is None:
            notes = ["the partition does not exist now"]
        elif end > offsets.stop:
            notes.append(f"the partition ends at {offsets.stop} now, before {end}")
        else:
            restored = max(first, offsets.start)
            if restored > first:
                notes.append(f"the records from {first} to there are deleted")
            kept = stored[place].kept
            if thinned := _thinned_count(queue or Progress(first), restored, kept):
                notes.append(f"retention has deleted {thinned} of the records that it would get")
            if queue is None:
                plan.group.offsets[place] = saved.offsets[place]._replace(offset=restored)
            else:
                plan.group.queue_topics[topic] = saved.queue_topics[topic]
                after = _without_thinned(queue, kept) if thinned else queue
                plan.group.queues[place], plan.effects[saved.name, topic, number] = _replacing(present.queues.get(place), after, stored[place])
        plan.rows.append({"topic": topic, "partition": number, "now": now.get(place), "restored": restored, "note": "; ".join(notes)})
    return plan


def _replacing(before: Progress | None, after: Progress, stored: Stored) -> tuple[Progress, Effect]:
    """The totals of the present queue go on, and the jobs that it loses count as cancelled."""
    if before is None:
        return after, Effect(repeats=unfinished_count(after, stored))
    effect = effect_of(before, after, stored)
    return replace(after, totals=replace(before.totals, cancelled=before.totals.cancelled + effect.drops)), effect


def _thinned_count(progress: Progress, start: int, kept: Kept) -> int:
    """Count the unfinished offsets from `start` on that are deleted."""
    thinned = range(start, kept.end_offset)
    return unfinished_count(progress, Stored(thinned)) - unfinished_count(progress, Stored(thinned, kept))


def _without_thinned(queue: Progress, kept: Kept) -> Progress:
    """A deleted job would count as unfinished until it is due, and then vanish."""
    offsets = OffsetMap([MappedRange(first, stop, first) for first, stop in kept.ranges(queue.start_offset, queue.end_offset)])
    return replace(queue, runs=moved(queue, offsets, queue.end_offset).runs)
