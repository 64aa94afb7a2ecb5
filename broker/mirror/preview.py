"""Dry run of a mirror: topics, disk space and differences in behaviour."""

from __future__ import annotations

from collections import Counter
from typing import Any

from broker.metadata.mirrors import Mirror, selects
from broker.mirror.connection import SourceError
from broker.mirror.following import BROKERS_TOPICS, Plan, refusals
from broker.mirror.source import Source, Topics

SCHEMAS_TOPIC = "_schemas"


async def preview(mirror: Mirror, source: Source, topics: Topics, plan: Plan, free_bytes: int) -> dict[str, Any]:
    """For the admin API. `free_bytes`: on all disks of this cluster. Raises SourceError if the mirror could not work."""
    notes = refusals(plan.refused) + _differences(plan)
    sizes: Counter[str] = Counter()
    try:
        for (name, _), size in (await source.sizes()).items():
            sizes[name] += size
    except SourceError as error:
        notes.append(f"sizes are unknown: {error}")
    known = all(one.name in sizes for one in plan.topics)
    disk_bytes = sum(sizes[one.name] * one.replicas for one in plan.topics)
    if disk_bytes > free_bytes:
        notes.append("the disks of this cluster are too small for the copy")
    if SCHEMAS_TOPIC in topics and not selects(mirror.topics, SCHEMAS_TOPIC):
        notes.append(f"--topics leaves out {SCHEMAS_TOPIC}, so the schemas of the source's registry are not copied")
    if not mirror.topics and (left := sorted(name for name, one in topics.items() if not one.is_internal and selects(BROKERS_TOPICS, name))):
        notes.append(f"topics about the source's brokers are copied only with --topics: {', '.join(left)}")
    groups = await source.groups(notes)
    return {
        "name": mirror.name,
        "source_cluster_id": source.cluster_id,
        "topics": [
            {"topic": one.name, "partitions": one.partitions, "replicas": one.replicas, "size_bytes": sizes.get(one.name), "settings": one.settings}
            for one in plan.topics
        ],
        "size_bytes": sum(sizes[one.name] for one in plan.topics) if known else None,
        "disk_bytes": disk_bytes if known else None,
        "free_bytes": free_bytes,
        "groups": len(groups),
        "acls": len(await source.acls()) if mirror.acls else None,
        "notes": notes,
    }


def _differences(plan: Plan) -> list[str]:
    """Each one once: a default of the source concerns all its topics."""
    names: dict[str, list[str]] = {}
    for topic in plan.topics:
        for text in topic.differences:
            names.setdefault(text, []).append(topic.name)
    return [f"{'all topics' if 1 < len(found) == len(plan.topics) else ', '.join(found)}: {text}" for text, found in names.items()]
