"""Fits the saved positions of a group to the partitions as they are now. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from broker.backup.restore.topic.saved_positions import Place, SavedGroup
from broker.partition.kept import Kept
from broker.partition.runs import RunTable
from broker.partition.shares import Progress


class Stored(NamedTuple):
    """The offsets of a partition, and those of them that thinning has left."""

    offsets: range
    kept: Kept


class GroupPlan(NamedTuple):
    """`group` has the positions that can be set. `rows` shows all saved ones to the operator; `restored` is None for those that cannot."""

    group: SavedGroup
    members: int
    rows: list[Mapping[str, Any]]


def plan_group(saved: SavedGroup, members: int, now: Mapping[Place, int], stored: Mapping[Place, Stored], other_topics: Collection[str]) -> GroupPlan:
    """`stored`: of the partitions that exist. `other_topics`: those whose ids differ from the backup's.

    A position outside a partition would let auto.offset.reset decide, which may skip all of its records.
    """
    plan = GroupPlan(SavedGroup(saved.name), members, [])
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
                plan.group.queues[place] = _without_thinned(queue, kept) if thinned else queue
        plan.rows.append({"topic": topic, "partition": number, "now": now.get(place), "restored": restored, "note": "; ".join(notes)})
    return plan


def _thinned_count(progress: Progress, start: int, kept: Kept) -> int:
    """How many of its unfinished offsets from `start` on are deleted."""
    if kept.end_offset <= start:
        return 0
    unfinished = [range(max(run.first, start), run.stop) for run in progress.runs]
    unfinished.append(range(max(progress.end_offset, start), kept.end_offset))
    return sum(len(one) - kept.count(one.start, one.stop) for one in unfinished)


def _without_thinned(queue: Progress, kept: Kept) -> Progress:
    """A deleted job would count as unfinished until it is due, and then vanish."""
    runs = RunTable()
    for run in queue.runs:
        for first, stop in kept.ranges(run.first, run.stop):
            runs.put(run.part(first, stop))
    return Progress(queue.end_offset, runs)
