"""Reports the local and remote tiers of the partitions that this node leads."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator
from typing import Any

import msgspec

from broker.metrics import GAUGE, Family, Sample, counter
from broker.partition.partition import Partition
from broker.remote.bucket import BucketError
from broker.tiering.cache import SpanCache
from broker.tiering.service import Tiering
from wal.entry import GroupId

METHOD_INSPECT = "tier.inspect"
VERIFIED_BLOCKS = 8


async def inspect(tiering: Tiering, backup: object, payload: bytes) -> bytes:
    """Verify a part of a partition, or else return `backup`, and the rows and the ids of all partitions that this node leads."""
    group, offset = msgspec.msgpack.decode(payload, type=tuple[bytes, int])
    partitions = tiering.context.partitions
    if not group:
        await tiering.elsewhere.refresh([one for one in partitions.values() if one.tier.spans and one.leadership()[1]])
        led = [key for key, one in partitions.items() if one.leadership()[1]]
        return msgspec.msgpack.encode({"rows": list(rows(tiering)), "led": led, "backup": backup})
    partition = partitions.get(GroupId(group))
    return msgspec.msgpack.encode(await verify(tiering.cache, partition, offset) if partition is not None and partition.leadership()[1] else None)


def rows(tiering: Tiering) -> Iterator[dict[str, Any]]:
    for group, partition in tiering.context.partitions.items():
        tier, start = partition.tier, partition.log_start_offset
        if (partition.config.tiered or tier.end_offset > start) and partition.leadership()[1]:
            segments, pending = partition.segments(), max(start, tier.end_offset)
            yield {
                "topic": partition.topic,
                "partition": partition.index,
                "log_start_offset": start,
                "local_start_offset": partition.local_start_offset,
                "uploaded_offset": pending,
                "high_watermark": partition.high_watermark,
                "local_bytes": sum(one.size_bytes for one in segments),
                "remote_bytes": sum(
                    one.size_bytes * (one.end_offset - max(start, one.first_offset)) // (one.end_offset - one.first_offset)
                    for one in tier.spans
                    if one.end_offset > start
                ),
                "pending_bytes": sum(one.size_bytes for one in segments[:-1] if one.end_offset > pending),
                "paused": tiering.obstacle(partition.config),
                "error": tiering.problem_of(group),
                "other_urls": tiering.elsewhere.urls(partition),
            }


def tier_families(tiering: Tiering) -> Iterator[Family]:
    yield counter("chronik_remote_written_bytes_total", "Bytes of tiered topics written to the bucket.", tiering.store.written_bytes)
    yield counter("chronik_remote_read_bytes_total", "Bytes of tiered topics read from the bucket.", tiering.cache.requests.downloaded_bytes)
    yield counter("chronik_remote_requests_total", "Requests to the bucket for tiered topics.", tiering.cache.requests.count)
    found = list(rows(tiering))
    for name, field, text in (
        ("chronik_remote_bytes", "remote_bytes", "Estimated bytes of records in the bucket (reported by leaders)."),
        ("chronik_remote_pending_bytes", "pending_bytes", "Bytes of sealed segments that are not uploaded (reported by leaders)."),
    ):
        totals: Counter[str] = Counter()
        for row in found:
            totals[row["topic"]] += row[field]
        yield Family(name, GAUGE, text, tuple(Sample({"topic": topic}, size) for topic, size in totals.items()))


async def verify(cache: SpanCache, partition: Partition, offset: int) -> dict[str, Any]:
    """Download and check the next few blocks from `offset` on, and their indexes. The caches do not count."""
    offset, tier = max(offset, partition.log_start_offset), partition.tier
    path = []
    errors: list[str] = []
    for _ in range(VERIFIED_BLOCKS):
        spans = tier.spans
        while offset < tier.end_offset and spans:
            span = next((one for one in spans if one.first_offset <= offset < one.end_offset), None)
            if span is None:
                return {"next_offset": tier.end_offset, "size_bytes": 0, "errors": [f"no object holds offset {offset}"]}
            path.append(span)
            try:
                spans = tuple(await cache.children(span)) if span.level else ()
            except BucketError as error:
                errors.append(f"offsets {span.first_offset} to {span.end_offset - 1}: {error}")
                spans = ()
            if not spans:
                offset = span.end_offset
    path = list(dict.fromkeys(path))
    for span, result in zip(path, await asyncio.gather(*map(cache.requests.download, path), return_exceptions=True), strict=True):
        if isinstance(result, BaseException) and span.end_offset > partition.log_start_offset:
            errors.append(f"offsets {span.first_offset} to {span.end_offset - 1}: {result}")
    return {"next_offset": offset, "size_bytes": sum(one.size_bytes for one in path if not one.level), "errors": list(dict.fromkeys(errors))}
