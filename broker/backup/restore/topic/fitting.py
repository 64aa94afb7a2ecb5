"""Fits the saved positions of a group to the partitions as they are now. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from broker.backup.restore.topic.saved_positions import Place, SavedGroup


class GroupPlan(NamedTuple):
    """`group` has the positions that can be set. `rows` shows all saved ones to the operator; `restored` is None for those that cannot."""

    group: SavedGroup
    members: int
    rows: list[Mapping[str, Any]]


def plan_group(saved: SavedGroup, members: int, now: Mapping[Place, int], bounds: Mapping[Place, range], other_topics: Collection[str]) -> GroupPlan:
    """`bounds`: the offsets of the partitions that exist. `other_topics`: those whose ids differ from the backup's.

    A position outside a partition would let auto.offset.reset decide, which may skip all of its records.
    """
    plan = GroupPlan(SavedGroup(saved.name), members, [])
    for place in sorted({*saved.offsets, *saved.queues}):
        topic, number = place
        queue = saved.queues.get(place)
        first = queue.start_offset if queue is not None else saved.offsets[place].offset
        end = queue.end_offset if queue is not None else first
        offsets = bounds.get(place)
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
            if queue is None:
                plan.group.offsets[place] = saved.offsets[place]._replace(offset=restored)
            else:
                plan.group.queue_topics[topic] = saved.queue_topics[topic]
                plan.group.queues[place] = queue
        plan.rows.append({"topic": topic, "partition": number, "now": now.get(place), "restored": restored, "note": "; ".join(notes)})
    return plan
