"""Retention: which old segments of a partition are deleted, and why. Pure.

The rules for topics are those of Apache Kafka (`UnifiedLog.deleteOldSegments`):
- Segments are deleted as a whole, from the oldest on, and only if all of their records are below the high watermark.
- Size: a segment is deleted if at least retention.bytes of records are left without it.
- Time: a segment is deleted if its newest record is older than retention.ms. A timestamp in the future thus keeps its segment and all later ones.
- Records without timestamps are as old as the end of their segment. Kafka uses the time of the last write to the file.
- The active segment is no exception. With retention.bytes=0, or in an idle partition, everything is deleted.

After a clock was wrong, these rules apply to the `dated` segments.

Kafka checks only at its interval, so records that arrive expired can be read for a while. We check more often, and `Grace` gives that time.

Internal topics have no retention settings. Each of their segments begins with the whole state of the coordinator, so old ones are not needed.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from broker.io.ages import Ages
from broker.partition.config import TopicConfig
from wal.api import SegmentSummary

INTERNAL_SEGMENTS_KEPT = 2
"""The active segment, and the one before it in case the state in the active one is not on disk yet."""


class Deletion(NamedTuple):
    """All records below `offset` are to be deleted: the oldest `segments` segments, with `size_bytes` of entries."""

    offset: int
    segments: int
    size_bytes: int
    reason: str


class Grace(NamedTuple):
    """Nothing is deleted by age until it was stored for `length_ms`, or retention.ms if that is less. No record arrived after `appended_ms`."""

    length_ms: int
    appended_ms: int


def expired(
    segments: Sequence[SegmentSummary], log_start_offset: int, high_watermark: int, config: TopicConfig, now_ms: int, grace: Grace | None = None
) -> Deletion | None:
    """Return what the settings of a topic delete now, None if nothing. `segments`: all of the log, the active one last. `now_ms`: wall clock."""
    held = [segment for segment in segments if segment.end_offset > log_start_offset]  # the files of the others are about to be removed
    committed = sum(segment.end_offset <= high_watermark for segment in held)
    count = 0
    reasons = []
    if config.retention_bytes >= 0:
        left = sum(map(entries_bytes, held)) - config.retention_bytes
        while count < committed and left >= entries_bytes(held[count]):
            left -= entries_bytes(held[count])
            count += 1
        if count:
            reasons.append(f"the log is larger than retention.bytes={config.retention_bytes}")
    by_size = count
    if config.retention_ms >= 0:
        while count < committed and now_ms - config.pause.age_begins_ms(_newest_ms(held, count, now_ms)) > config.retention_ms:
            if grace and now_ms - min(ended_ms(held, count, now_ms), grace.appended_ms) < min(grace.length_ms, config.retention_ms):
                break
            count += 1
        if count > by_size:
            reasons.append(f"older than retention.ms={config.retention_ms}")
    return _deletion(held[:count], " and ".join(reasons))


def entries_bytes(segment: SegmentSummary) -> int:
    """Size of a segment without the state that it begins with, which is not the user's data."""
    return segment.size_bytes - segment.state_bytes


def _newest_ms(segments: Sequence[SegmentSummary], at: int, now_ms: int) -> int:
    """Time of the newest record in a segment."""
    if segments[at].max_timestamp >= 0:
        return segments[at].max_timestamp
    return ended_ms(segments, at, now_ms)


def ended_ms(segments: Sequence[SegmentSummary], at: int, now_ms: int) -> int:
    """A time when all records of a segment were stored: the first creation of a later segment that is known, and not in the future."""
    later_ms = (segments[later].created_ms for later in range(at + 1, len(segments)))
    return next((created_ms for created_ms in later_ms if 0 <= created_ms <= now_ms), now_ms)


def dated(segments: Sequence[SegmentSummary], ages: Ages, appended_ms: int) -> Sequence[SegmentSummary]:
    """Return the segments with the times that right clocks would have given them. No record arrived after `appended_ms`, which is dated."""
    if not ages.stretches:
        return segments
    found = []
    end_ms = ages.passed_ms
    for segment in reversed(segments):
        newest_ms = segment.max_timestamp
        if newest_ms >= 0:
            newest_ms = ages.newest_ms(newest_ms, min(end_ms, appended_ms))
        created_ms = segment.created_ms
        if created_ms >= 0:
            created_ms = min(ages.dated_ms(created_ms), end_ms)
            end_ms = created_ms
        found.append(segment._replace(max_timestamp=newest_ms, created_ms=created_ms))
    return found[::-1]


def superseded(segments: Sequence[SegmentSummary], log_start_offset: int, high_watermark: int) -> Deletion | None:
    """Return the segments of an internal topic that are no longer needed, None if there are none."""
    old = segments[:-INTERNAL_SEGMENTS_KEPT]
    return _deletion([segment for segment in old if log_start_offset < segment.end_offset <= high_watermark], "later segments contain their state")


def _deletion(segments: Sequence[SegmentSummary], reason: str) -> Deletion | None:
    if not segments:
        return None
    return Deletion(segments[-1].end_offset, len(segments), sum(map(entries_bytes, segments)), reason)
