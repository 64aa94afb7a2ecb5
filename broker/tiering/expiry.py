"""Decides which records leave the disks, which leave the bucket, and which objects are no longer needed."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from broker.io.ages import Ages
from broker.partition.partition import Partition
from broker.partition.retention import ended_ms, entries_bytes, expired
from broker.partition.tier_state import TierState
from broker.remote.spans import Span
from broker.tiering.cache import SpanCache
from broker.tiering.objects import parse_name
from wal.api import SegmentSummary

NEVER_MS = 1 << 62


def uploadable(partition: Partition, segments: Sequence[SegmentSummary]) -> int:
    """The end of the last sealed segment in which all transactions have ended."""
    stable = partition.last_stable_offset
    return max((one.end_offset for one in segments[:-1] if one.end_offset <= stable), default=0)


def releasable(partition: Partition, segments: Sequence[SegmentSummary], now_ms: int, disk_short: bool) -> int:
    """The offset below which records may leave the disks. Unfinished jobs of queues stay while there is room."""
    config, uploaded = partition.config, partition.tier.end_offset
    if disk_short:
        return uploaded
    if (unfinished := partition.shares.first_unfinished()) is not None:
        uploaded = min(uploaded, unfinished)
    if config.local_retention_ms < 0 and config.local_retention_bytes < 0:  # a new replica would have to copy all records
        return uploaded if any(not replica.voter for replica in partition.group.replicas()) else 0
    local = replace(config, retention_ms=config.local_retention_ms, retention_bytes=config.local_retention_bytes)
    found = expired(_without_future(segments, now_ms), partition.local_start_offset, uploaded, local, now_ms)
    return found.offset if found else 0


def _without_future(segments: Sequence[SegmentSummary], now_ms: int) -> list[SegmentSummary]:
    """For the disks, no record is younger than the end of its segment (KAFKA-20609). Its release deletes nothing, so a wrong clock may be ignored."""
    found = []
    for at, segment in enumerate(segments):
        latest_ms = ended_ms(segments, at, now_ms)
        found.append(segment._replace(max_timestamp=latest_ms) if segment.max_timestamp > latest_ms else segment)
    return found


async def live_bytes(cache: SpanCache, spans: Sequence[Span], start: int) -> int:
    """The size of the blocks that have records from `start` on."""
    size = 0
    for span in spans:
        if span.end_offset > start:
            size += await live_bytes(cache, await cache.children(span), start) if span.level and span.first_offset < start else span.size_bytes
    return size


async def expired_offset(cache: SpanCache, partition: Partition, ages: Ages) -> tuple[int, int]:
    """The log start that retention demands, and when more expires by age. Records in both tiers count once, and failed uploads never."""
    config, tier, offset = partition.config, partition.tier, partition.log_start_offset
    surplus = -1
    if config.retention_bytes >= 0:
        segments = partition.shares.record_bytes(partition.segments())
        local = sum(entries_bytes(one) for one in segments if tier.end_offset <= one.first_offset < one.end_offset)
        surplus = local + await live_bytes(cache, tier.spans, offset) - config.retention_bytes
    stack = list(reversed(tier.spans)) if surplus >= 0 or config.retention_ms >= 0 else []
    while stack:
        span = stack.pop()
        if span.end_offset <= offset:
            continue
        whole = span.first_offset >= offset or not span.level
        newest_ms = ages.newest_ms(span.newest_ms, ages.passed_ms) if span.level else ages.dated_ms(span.newest_ms)
        aging_since_ms = config.pause.age_begins_ms(newest_ms)
        if (whole and surplus >= span.size_bytes) or 0 <= config.retention_ms < ages.passed_ms - aging_since_ms:
            offset, surplus = span.end_offset, surplus - span.size_bytes
        elif span.level:
            stack += reversed(await cache.children(span))
        else:
            return offset, aging_since_ms + config.retention_ms if config.retention_ms >= 0 else NEVER_MS
    return offset, NEVER_MS


async def orphans(cache: SpanCache, names: Sequence[str], tier: TierState, log_start_offset: int) -> list[str]:
    """Return the objects of failed uploads, which overlap the ones that took their place.

    `tier` may be outdated. Every later command adds only objects that end after its end, and these are left alone.
    """
    ours = await cache.requests.on_thread(lambda: sorted((*parsed, name) for name in names if (parsed := parse_name(name))))
    found = []
    reached = (0, 0)
    for at, (level, first, end, name) in enumerate(ours):
        overlaps = (level, first) < reached or (at + 1 < len(ours) and ours[at + 1][:2] < (level, end))
        reached = max(reached, (level, end))
        suspect = overlaps and log_start_offset < end <= tier.end_offset
        if suspect and all(span.name != name for span in await cache.path(tier.spans, end - 1)):
            found.append(name)
    return found
