"""Segments that were requested and are not written yet, and the summary of a log's segments for retention. Loop thread only, no I/O."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from itertools import pairwise
from operator import attrgetter
from typing import NamedTuple

from wal.api import SegmentSummary, StartState
from wal.entry import Entry
from wal.segments.segment import SegmentInfo

_index_of = attrgetter("index")
_size_of = attrgetter("size")
_timestamp_of = attrgetter("max_timestamp")


class PendingStart(NamedTuple):
    """A segment that begins with `state`, as soon as all entries up to `state.index` are in segments. `created_ms`: wall time of the request."""

    state: StartState
    created_ms: int


def summary_of(info: SegmentInfo, end_offset: int) -> SegmentSummary:
    return SegmentSummary(
        info.number,
        info.first_index,
        info.first_offset,
        end_offset,
        info.end_position,
        info.max_timestamp,
        info.created_ms,
        info.state_bytes,
        info.rewritten_ms,
    )


def summarize(infos: Sequence[SegmentInfo], first: SegmentSummary, starts: Sequence[PendingStart], entries: Sequence[Entry]) -> list[SegmentSummary]:
    """Summaries of the segments `infos`, and of those that `starts` will begin.

    `first`: a segment without entries that stands for the first file when there is none. `entries`: committed entries that are in no segment.
    """
    found = [summary_of(info, after.first_offset) for info, after in pairwise(infos)]
    current = summary_of(infos[-1], first.first_offset) if infos else first
    at = 0
    for start in (*starts, None):
        stop = len(entries) if start is None else bisect_right(entries, start.state.index, at, key=_index_of)
        if stop > at:  # there may be thousands of entries: no Python code for each
            part, last = entries[at:stop], entries[stop - 1]
            current = current._replace(
                size_bytes=current.size_bytes + sum(map(_size_of, part)),
                max_timestamp=max(current.max_timestamp, max(map(_timestamp_of, part))),
                end_offset=last.base_offset + last.record_count,
            )
            at = stop
        found.append(current)
        if start is not None:
            state = start.state
            number = current.number + 1
            current = SegmentSummary(
                number, state.index + 1, state.next_offset, state.next_offset, len(state.data), -1, start.created_ms, len(state.data) or 1
            )
    return found
