"""Reads the facts for the restore of a topic or a group, from the bucket and from the running cluster. Changes nothing. Loop thread only."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from broker.backup.archive import moment
from broker.backup.saved.positions import Committed, SavedGroup, SavedGroups, groups_of_topic, letters_of
from broker.backup.saved.topics import SavedCluster, backup_at, newest_with
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.levels import RELEASE_0_7, is_finalized
from broker.partition.positions import Stored
from broker.refused import Refused
from broker.restores.facts.sources import Sources, patiently
from broker.restores.groups.fitting import GroupPlan, plan_group
from broker.restores.plan.facts import Facts
from broker.restores.plan.request import RestoreRequest, check_possible
from broker.restores.plan.seams import check_backup_precedes
from chronik._values.count import named


async def gather(request: RestoreRequest, sources: Sources, settings: Mapping[str, object], now_ms: int) -> Facts:
    """Read the facts for a completed request. Each check comes before the reads that it can spare. Raises Refused."""
    check_possible(request, sources.cluster.image())
    backup = await _find_backup(request.topic, request.at_ms, sources)
    saved = backup.saved_topic(backup.image.topics[request.topic])
    groups, gaps = await _saved_groups(backup, saved.topic, request.is_renamed, sources)
    if saved.older:
        names = named([f"{request.topic}-{number}" for number in saved.older])
        gaps.insert(0, f"the backup of {moment(backup.manifest.time_ms)} lacks the newest records of {names}, for which no leader had answered")
    facts = Facts(request, backup, saved, groups, gaps, sources.cluster.image(), settings, now_ms)
    if not request.keep_later or facts.present is None:
        return facts
    check_backup_precedes(facts)
    return facts._replace(bounds=await patiently(facts.present, partial(sources.replaced.bounds, facts.present.topic_id)))


async def _find_backup(topic: str, at_ms: int | None, sources: Sources) -> SavedCluster:
    if at_ms is None:
        newest = await sources.read_backup(partial(newest_with, topic))
        if newest is None:
            raise Refused("not_found", f"no kept backup has a topic {topic}", "check its name, and see chronik backup list")
        return newest
    backup = await sources.read_backup(partial(backup_at, at_ms))
    if topic not in backup.image.topics:
        reason = f"the newest backup at or before that time, of {moment(backup.manifest.time_ms)}, has no topic {topic}"
        raise Refused("not_found", reason, "choose another time, or leave it out for the newest backup that has the topic")
    return backup


async def _saved_groups(backup: SavedCluster, topic: TopicImage, is_renamed: bool, sources: Sources) -> SavedGroups:
    """Under another name a topic is a copy to look at, which no group reads. Its closed letters stay closed."""
    if not is_renamed:
        return await sources.read_backup(partial(groups_of_topic, backup, topic))
    return SavedGroups(letters_of(topic, topic.name) if is_finalized(sources.cluster.image(), RELEASE_0_7) else [], [])


async def plan_for_group(saved: SavedGroup, image: MetadataImage, topics: Mapping[str, TopicImage], sources: Sources) -> GroupPlan:
    """Fit a group to the `topics` that are open now. `image`: the backup's. Raises KafkaError."""
    existing = {
        (topic, number): topics[topic].partitions[number].group_id
        for topic, number in (*saved.offsets, *saved.queues)
        if topic in topics and number < len(topics[topic].partitions)
    }
    present = await sources.groups.group(saved.name)
    bounds = await sources.groups.bounds(existing.values())
    kept = await sources.groups.kept(existing.values())
    now = SavedGroup(saved.name, {(topic, number): Committed(offset, "") for topic, number, offset in present.offsets})
    for place, partition in existing.items() if present.is_queue else ():
        packed = (await sources.cluster.queues.stored(partition)).get(saved.name)
        if packed is not None:
            now.queues[place] = await sources.requests.on_thread(packed.unpack)
    others = {name for name, _ in existing if topics[name].topic_id != image.topics[name].topic_id}
    stored = {place: Stored(bounds[partition], kept[partition]) for place, partition in existing.items()}
    return await sources.requests.on_thread(partial(plan_group, saved, present.members, now, stored, others))
