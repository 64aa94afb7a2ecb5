"""Decides which part of a log to compact, and when. Pure; the rules are those of Apache Kafka's LogCleanerManager."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from broker.io.ages import Ages
from broker.partition.config import TopicConfig


class Segment(Protocol):
    """The parts of `wal.api.SegmentSummary` that matter here. Times in ms, -1 unknown."""

    @property
    def first_offset(self) -> int: ...

    @property
    def end_offset(self) -> int: ...

    @property
    def size_bytes(self) -> int: ...

    @property
    def max_timestamp(self) -> int: ...

    @property
    def created_ms(self) -> int: ...

    @property
    def rewritten_ms(self) -> int: ...


class Scope(NamedTuple):
    """The first `segments` segments can be compacted; those from `start_offset` on have new records. The log with the largest `urgency` is next.

    `thins_from`: instead, those from this position on are thinned, and become one.
    """

    segments: int
    start_offset: int
    urgency: float
    thins_from: int | None = None


def scope_of(
    segments: Sequence[Segment], stable_offset: int, cleaned_offset: int, config: TopicConfig, now_ms: int, outdated: bool = False
) -> Scope | None:
    """Return what to compact now, None if nothing.

    `segments`: all sealed ones. `stable_offset`: the last stable offset. `cleaned_offset`: where the last pass ended. It counts only inside the first
    segment with new records: if that one was not compacted as a whole, all of its keys must be read again. Segments without records, which begin with
    each change of the leader in an idle partition, are no reason to compact. `outdated`: the compacted segments must be written again anyway.
    """
    count = dirty = clean = 0
    start_offset, oldest_ms = -1, now_ms
    for segment in segments:
        if segment.end_offset > stable_offset:
            break
        if start_offset >= 0 or (segment.rewritten_ms < 0 and segment.first_offset < segment.end_offset):
            newest_ms = segment.max_timestamp if segment.max_timestamp >= 0 else segment.created_ms
            if newest_ms > now_ms - config.min_compaction_lag_ms and config.min_compaction_lag_ms:
                break
            if start_offset < 0:
                start_offset = segment.first_offset
                if start_offset < cleaned_offset < segment.end_offset:
                    start_offset = cleaned_offset
            dirty += segment.size_bytes
            # The time of a segment's first record is unknown, but it did not arrive before the segment began.
            oldest_ms = min(oldest_ms, newest_ms, segment.created_ms if segment.created_ms >= 0 else now_ms)
        else:
            clean += segment.size_bytes
        count += 1
    if start_offset < 0 or not dirty:
        starts = [segment.first_offset for segment in segments[:count] if segment.first_offset < segment.end_offset] if outdated else []
        return Scope(count, starts[-1], 0.0) if starts else None
    share = dirty / (dirty + clean)
    overdue = now_ms - oldest_ms > config.max_compaction_lag_ms
    if share <= config.min_cleanable_ratio and not overdue and not outdated:
        return None
    return Scope(count, start_offset, share + overdue)


def removable_below(segments: Sequence[Segment], config: TopicConfig, ages: Ages) -> int:
    """Return the offset below which tombstones were compacted at least delete.retention.ms ago."""
    offset = 0
    for segment in segments:
        if segment.rewritten_ms < 0 or ages.age_ms(segment.rewritten_ms) < config.delete_retention_ms:
            break
        offset = segment.end_offset
    return offset


def groups_of(segments: Sequence[Segment], covered: int, config: TopicConfig, ages: Ages) -> list[int]:
    """Return how many of the `segments` are written together, one number for each new segment: as many as fit segment.bytes. Only those with records
    below `covered`; the last of them may have others, too, and is written by itself.

    A new segment counts as compacted when its newest part was. So only segments of the same period are combined: otherwise each pass would make the
    tombstones of a small log young again, and they would never go. A segment with the time of a wrong clock stays alone until it is old.
    """
    found: list[int] = []
    size = 0
    period: int | None = None
    for segment in segments:
        if segment.first_offset >= covered:
            break
        before, period = period, _period(segment, config.delete_retention_ms, ages)
        is_same_period = period is not None and period == before
        if is_same_period and size + segment.size_bytes <= config.segment_bytes and segment.end_offset <= covered:
            found[-1] += 1
            size += segment.size_bytes
        else:
            found.append(1)
            size = segment.size_bytes
    return found


def dirty_ratio(segments: Sequence[Segment]) -> float:
    """Return the share of the sealed `segments` whose records were never compacted."""
    dirty = sum(segment.size_bytes for segment in segments if segment.rewritten_ms < 0 and segment.first_offset < segment.end_offset)
    return dirty / max(1, sum(segment.size_bytes for segment in segments))


def _period(segment: Segment, length_ms: int, ages: Ages) -> int | None:
    """Number of the period in which the segment was first compacted; -1 for all segments that are older than a period, None if it is misdated."""
    now_ms = ages.passed_ms
    dated_ms = ages.dated_ms(segment.rewritten_ms)
    compacted_ms = dated_ms if 0 <= dated_ms < now_ms else now_ms
    if now_ms - compacted_ms >= length_ms:
        return -1
    return compacted_ms // length_ms if dated_ms == segment.rewritten_ms else None
