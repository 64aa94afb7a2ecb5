"""Builds a group's record in a checkpoint. Loop thread only; copies everything, because another thread encodes the checkpoint."""

from __future__ import annotations

from wal.checkpoint import GroupRecord, Removal, SegmentRecord
from wal.durable import trim_runs
from wal.group_log import GroupLog
from wal.segment_list import row_of


def record_of(log: GroupLog, obsolete: list[Removal]) -> GroupRecord:
    """Checkpoint record of `log`, without its sealed segments. Those that are no longer needed are added to `obsolete`."""
    durable = log.durable
    segments = durable.segments
    applied = durable.applied
    durable.advance_start()
    first = durable.first_index
    if durable.needs_state:
        first = min(first, (applied.index if applied is not None else 0) + 1)
    segments.drop_before(first)
    trim_runs(durable.runs, min(first, segments.written_index + 1))
    if segments.obsolete:
        obsolete.append(Removal(log.topic, log.key[0], log.partition, list(segments.obsolete), False))
    written = segments.written_index
    configurations = [found for at, found in enumerate(durable.configurations) if at == 0 or found[0] <= written]
    return GroupRecord(
        topic=log.topic,
        topic_id=log.key[0],
        partition=log.partition,
        segments=[] if segments.active is None else [SegmentRecord(*row_of(segments.active))],
        next_number=segments.numbers.next,
        written_index=written,
        written_term=segments.written_term,
        written_offset=segments.written_offset,
        runs=list(durable.runs),
        last_index=durable.last_index,
        last_term=durable.last_term,
        term=durable.hard_state.term,
        vote=durable.hard_state.vote,
        configurations=configurations,
        first_index=first,
        start_offset=durable.start_offset,
        needs_state=durable.needs_state,
        quarantined=durable.quarantined,
        applied=None if applied is None else (applied.index, applied.data),
        begin=durable.begin,
    )
