"""Reads ranges of offsets as chunks of records, and finds the ranges of a window. Knows no formats and no SQL."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import islice
from time import monotonic

from chronik._sql.errors import DamageError, SqlError, overtaken
from chronik._sql.link import Link
from chronik._sql.records import BatchError, Chunk, Records, split_batches
from chronik._sql.source import Piece, Topic
from chronik._sql.window import Window

FIRST_FETCH_BYTES = 32 << 10
FETCH_BYTES_MAX = 1 << 20
"""Per partition. Fetches and chunks begin small, because a LIMIT may need little."""
FIRST_CHUNK_RECORDS = 512
CHUNK_RECORDS_MAX = 8192
CHUNK_BYTES_MAX = 4 << 20
BYTES_PER_RECORD = 1024
"""A guess, with which a short range is not fetched with a megabyte."""
BACKWARD_RECORDS_MAX = 200_000

Spans = dict[int, range]
"""Offsets by partition."""
Seek = Callable[[int, range], range]
"""Takes a partition and the offsets that are left of it, and returns them without those at the beginning that need not be read."""


def read(link: Link, topic: Topic, spans: Mapping[int, range], seek: Seek | None = None, counted: bool = False) -> Iterator[Records]:
    """Yield the records of `spans`, each partition in its order. No chunk is empty. `counted`: as progress of the query."""

    def on_damage(error: BatchError) -> None:
        if link.on_damage is None:
            raise DamageError(f"{topic.name}: {error}") from None
        link.on_damage(f"{topic.name}: {error}. Its records are left out")

    chunks = _chunks(link, _pieces(link, topic, spans, seek, counted), on_damage)
    try:
        yield from filter(None, map(partial(_unpacked, on_damage=on_damage), chunks))
    except BatchError as error:
        raise SqlError("failed", f"{topic.name}: {error}") from None


def _unpacked(chunk: Chunk, on_damage: Callable[[BatchError], None]) -> Records | None:
    try:
        return chunk.unpack()
    except BatchError:
        chunk.drop_damaged(on_damage)
    return chunk.unpack() if chunk.count else None


def _chunks(link: Link, pieces: Iterator[tuple[Piece, range]], on_damage: Callable[[BatchError], None]) -> Iterator[Chunk]:
    chunk = Chunk()
    records_max = FIRST_CHUNK_RECORDS
    for piece, span in pieces:
        for batch in split_batches(piece.batches):
            if int.from_bytes(batch[:8]) >= span.stop:
                break
            try:
                chunk.add(piece.partition, batch, span.start, span.stop)
            except BatchError as error:
                on_damage(error)
            if chunk.count >= records_max or chunk.size_bytes >= CHUNK_BYTES_MAX:
                link.check_not_stopped()
                yield chunk
                chunk = Chunk()
                records_max = min(4 * records_max, CHUNK_RECORDS_MAX)
    if chunk.count:
        yield chunk


def _pieces(link: Link, topic: Topic, spans: Mapping[int, range], seek: Seek | None, counted: bool) -> Iterator[tuple[Piece, range]]:
    """Yield fetched batches with the offsets that are wanted of them. Partitions take turns."""
    left = {partition: span for partition, span in spans.items() if span}
    accepted = {one.partition: one.intact_offset for one in topic.ranges}
    if counted:
        link.count(total=sum(map(len, left.values())))
    bytes_max = FIRST_FETCH_BYTES
    progress_s = monotonic()
    while left:
        size_bytes = min(bytes_max, max(FIRST_FETCH_BYTES, BYTES_PER_RECORD * max(map(len, left.values()))))
        fetched = link.with_retries(link.source.fetch, topic.name, topic.id, {partition: span.start for partition, span in left.items()}, size_bytes)
        bytes_max = min(4 * bytes_max, FETCH_BYTES_MAX)
        advanced = [piece for piece in fetched.pieces if piece.next_offset > left[piece.partition].start]
        for piece in advanced:
            span = left.pop(piece.partition)
            if piece.retained is not None and piece.retained.gone_from(span.start, accepted[piece.partition]):
                raise overtaken(f"{topic.name}-{piece.partition}", span.start)
            yield piece, span
            rest = range(piece.next_offset, span.stop)
            if rest and seek is not None:
                rest = seek(piece.partition, rest)
            if rest:
                left[piece.partition] = rest
            if counted:
                link.count(done=len(span) - len(rest))
        if advanced or fetched.throttled:
            progress_s = monotonic()
        elif monotonic() > progress_s + link.patience_s:
            partition, span = next(iter(left.items()))
            place = f"{topic.name}-{partition} from offset {span.start}"
            raise SqlError(
                "unreachable", f"no broker has returned {place} for {link.patience_s:g} s; check the cluster's health, or raise the timeout"
            )


def spans_of(link: Link, topic: Topic, window: Window) -> Spans:
    """The offsets that contain the records of a window. Timestamps are not ordered, so they may contain older records, too."""
    if window.after is not None:
        return window.after.spans(topic)
    spans = {one.partition: range(one.log_start_offset, one.last_stable_offset) for one in topic.ranges}
    if window.since_ms is not None:
        spans = from_time(link, topic, spans, window.since_ms)
    if window.last is not None:
        spans = _newest(link, topic, spans, window.last, window.since_ms)
    return spans


def from_time(link: Link, topic: Topic, spans: Spans, time_ms: int) -> Spans:
    """`spans` without the offsets before the first record of at least `time_ms`."""
    partitions = [partition for partition, span in spans.items() if span]
    if time_ms <= 0 or not partitions:
        return spans
    found = link.with_retries(link.source.offsets_at, topic.name, partitions, time_ms)
    _check_not_deleted(link, topic, spans, found)
    return {partition: range(max(spans[partition].start, offset), spans[partition].stop) for partition, offset in found.items() if offset >= 0}


def _check_not_deleted(link: Link, topic: Topic, spans: Spans, found: dict[int, int]) -> None:
    """A lookup by time passes over deleted records without an error. They were too old only if a record before the found one is still there."""
    now = link.with_retries(link.source.describe, topic.name)
    if now.id != topic.id:
        raise SqlError("failed", f"topic {topic.name} was deleted after the query began")
    for then, one in zip(topic.ranges, now.ranges, strict=False):
        span = spans.get(one.partition)
        if not span or not one.retained.gone_from(span.start, then.intact_offset):
            continue
        offset = found[one.partition]
        intact_offset = one.retained.intact_offset
        has_older_record = offset > intact_offset or (offset < 0 and intact_offset < span.stop)
        if not has_older_record:
            raise overtaken(f"{topic.name}-{one.partition}", span.start)


def _newest(link: Link, topic: Topic, spans: Spans, count: int, since_ms: int | None) -> Spans:
    """As in `chronik consume --last`: each partition keeps its order, and time decides between partitions."""
    partitions = [_backwards(link, topic, partition, span, count, len(spans)) for partition, span in spans.items()]
    merged = heapq.merge(*partitions, reverse=True)
    wanted = (one for one in merged if since_ms is None or one[0] >= since_ms)
    starts = {partition: offset for _, partition, offset in islice(wanted, count)}
    return {partition: range(offset, spans[partition].stop) for partition, offset in starts.items()}


def _backwards(link: Link, topic: Topic, partition: int, span: range, count: int, partitions: int) -> Iterator[tuple[int, int, int]]:
    """Yield (timestamp, partition, offset) of the records, from the last one. Reads in steps that grow, since offsets can be without records."""
    step_max = max(1, BACKWARD_RECORDS_MAX // partitions)
    step = min(count // partitions + 1, step_max)
    while span:
        found: list[tuple[int, int, int]] = []
        for chunk in read(link, topic, {partition: span[-step:]}):
            found += zip(chunk.timestamps.to_pylist(), chunk.partitions.to_pylist(), chunk.offsets.to_pylist(), strict=True)
        yield from reversed(found)
        span = span[:-step]
        step = min(4 * step, step_max)
