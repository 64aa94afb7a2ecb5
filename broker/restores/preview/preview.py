"""Answers a dry run: adds to a plan how the present topic and its groups would change. Changes nothing. Loop thread only.

A restore also helps if a partition is lost. So what cannot be read is shown as unknown, unless the restore needs it for the later records.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial

from broker.backup.saved.positions import SavedGroup, read_queues
from broker.metadata.image import TopicImage
from broker.refused import Refused
from broker.restores.cluster.positions import GroupPositions, PresentGroup
from broker.restores.facts.sources import Sources, patiently
from broker.restores.groups.effects import Effects, Overlap, of_replacement, report_of, with_running_jobs
from broker.restores.groups.translating import effects_with_later, translations_of
from broker.restores.plan.facts import Bounds, Facts
from broker.restores.plan.plan import RestorePlan
from broker.restores.plan.seams import LaterPlan, common_end, padded
from broker.restores.preview.rows import Json, partition_rows, saved_position_rows, setting_rows, translated_position_rows
from broker.settings.share_groups import LETTERS, OFFSET_RESET
from chronik._kafka.errors import KafkaError


async def preview(plan: RestorePlan, sources: Sources) -> Json:
    """Return the plan's summary with its `changes` and the counts of jobs. Raises Refused."""
    changes = await _changes(plan, sources.groups)
    if plan.later is None:
        counts = await _count_jobs(plan.facts, sources)
    else:
        changes, counts = await _with_later_records(changes, plan.facts, plan.later, sources)
    return {**plan.summary(), "changes": changes, **await _with_running_jobs(counts, plan.facts.present, sources)}


async def _changes(plan: RestorePlan, positions: GroupPositions) -> Json:
    facts = plan.facts
    present = facts.present
    offsets: Mapping[bytes, range] = {}
    readers: Sequence[PresentGroup] = ()
    if present is not None:
        with suppress(KafkaError):
            offsets = await positions.bounds(one.group_id for one in present.partitions)
        with suppress(KafkaError):
            readers = await positions.readers(present.name)
    return {
        "partitions": partition_rows(present, facts.saved, offsets),
        "settings": setting_rows(present.configs, plan.definition.configs) if present is not None else [],
        "positions": saved_position_rows(facts.request.topic, facts.groups if plan.sets_positions else [], readers),
    }


async def _with_later_records(changes: Json, facts: Facts, later: LaterPlan, sources: Sources) -> tuple[Json, Json]:
    """Return the changes with the kept offsets and the translated positions, and the counts of jobs."""
    await sources.read_backup(partial(read_queues, facts.backup, facts.groups))
    topic = later.present
    present = (await patiently(topic, partial(sources.replaced.positions, topic, topic.topic_id, final=False))).groups
    partitions = [{**row, "kept": [kept.start, kept.stop]} for row, kept in zip(changes["partitions"], later.kept, strict=True)]
    translations = translations_of(later.record)
    restored = [
        range(facts.saved.offsets_in(number).start, max(one.seam.cut_offset, kept.stop + one.shift))
        for number, (one, kept) in enumerate(zip(translations, later.kept, strict=True))
    ]
    rows = await asyncio.to_thread(translated_position_rows, facts.groups, present, translations)
    effects = await asyncio.to_thread(effects_with_later, facts.groups, present, translations, restored, bool(later.record.skip_until_ms))
    return {**changes, "partitions": partitions, "positions": rows}, report_of(effects)


async def _count_jobs(facts: Facts, sources: Sources) -> Json:
    groups = [] if facts.request.is_renamed else facts.groups
    try:
        await sources.read_backup(partial(read_queues, facts.backup, groups))
        return report_of(await _effects_of_replacing(facts, groups, sources))
    except (KafkaError, Refused) as error:
        return {**report_of({}), "warnings": [f"this may repeat or drop jobs that could not be counted: {error}"]}


async def _effects_of_replacing(facts: Facts, groups: Sequence[SavedGroup], sources: Sources) -> Effects:
    """Compare the saved queues, which must be filled, with the present ones. Raises KafkaError."""
    present = facts.present
    saved = facts.saved
    now: Sequence[SavedGroup] = ()
    bounds: Sequence[Bounds] = ()
    if present is not None:
        now = (await sources.replaced.positions(present, present.topic_id, final=False)).groups
        bounds = await sources.replaced.bounds(present.topic_id)
    is_original = present is not None and present.topic_id == saved.topic.topic_id
    overlaps = [
        Overlap(saved.offsets_in(number), range(one.start_offset, one.end_offset), common_end(saved, number, one, is_original))
        for number, one in enumerate(padded(bounds, saved))
    ]
    from_start = {group for group, configs in facts.image.group_configs.items() if configs.get(OFFSET_RESET) == "earliest"}
    return await asyncio.to_thread(of_replacement, groups, now, overlaps, from_start)


async def _with_running_jobs(counts: Json, present: TopicImage | None, sources: Sources) -> Json:
    """A call that runs during a replacement ends its job only in the replaced topic. No position shows that, because it has no locks."""
    if present is None:
        return counts
    partitions = [one.group_id for one in present.partitions]
    try:
        groups = (await sources.replaced.positions(present, present.topic_id, final=False)).groups
    except KafkaError:
        return counts  # the other counts ask the same nodes, and report it
    running = {}
    for group in (one.name for one in groups if one.queue_topics and one.name != LETTERS):
        reports = await sources.cluster.queues.read(group, partitions)
        running[group] = sum(one.jobs.locked for one in reports.values() if one.jobs is not None)
    return with_running_jobs(counts, present.name, running)
