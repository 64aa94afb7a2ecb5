"""Replays the chain of one partition into a log, and ends its open transactions. Blocks.

The log may hold the beginning of the same replay, if that had no losses. The entries after the chain follow from the partition's state alone, so
they are the same wherever a replay was interrupted.
"""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace
from typing import cast

import msgspec
from crc32c import crc32c

from broker.backup.archive import BackupError, Chain, Damaged, Manifest, Piece, Start, read_entries
from broker.backup.restore.cluster.downloads import Downloads
from broker.backup.restore.cluster.flushing import Flusher
from broker.backup.restore.cluster.losses import Losses, hole
from broker.partition.copy_state import NOT_COPIED, PROMOTED, CopyState
from broker.partition.partition import Partition, PartitionContext, TopicConfig
from broker.partition.state import LogStart, StateEncoder, empty_state, encode_command
from chronik._kafka.records.control import Marker, marker_batch
from raft.api import Clock, Group
from wal.api import AppliedState, GroupLog, StartState
from wal.entry import Entry, EntryKind

READ_BYTES = 4 << 20


def empty_at(offset: int) -> bytes:
    return StateEncoder().encode(empty_state()._replace(high_watermark=offset, log_start_offset=offset))


def begin(log: GroupLog, start: StartState) -> AppliedState:
    state = AppliedState(start.index, start.data)
    log.install_snapshot(start.index, start.term, start.next_offset, log.configurations[-1][1])
    log.start_segment(state)
    log.capture_state = lambda: state
    return state


def apply_entries(flusher: Flusher, partition: Partition, entries: list[Entry]) -> None:
    log = partition.group.log
    log.append(entries)
    log.advance_commit(log.last_index)
    partition.apply(entries)
    flusher.note_appended(len(entries), sum(one.size for one in entries))


def _read_start(piece: Piece, downloads: Downloads, name: str, losses: Losses) -> Start:
    """If it is lost, the log begins as after retention, and no entry after it has a lower term than 1."""
    try:
        return msgspec.msgpack.decode(downloads.take(piece), type=Start)
    except Damaged as error:
        losses.accept(name, error)
        losses.lines.append(f"{name}: its queues may have lost their positions.")
        return Start(StartState(piece.index, 1, piece.end_offset, b"", empty_at(piece.end_offset)))


def _rest(chain: Chain, log: GroupLog) -> Chain:
    """The part of the chain that follows the log."""
    if not log.last_index:
        return chain
    end = Piece("", 0, 0, 0, log.last_index, log.next_offset)
    return msgspec.structs.replace(chain, start=end, pieces=tuple(piece for piece in chain.pieces if piece.index > log.last_index))


def pieces_for(chain: Chain, log: GroupLog) -> tuple[Piece, ...]:
    """The pieces that `replay` will take."""
    pieces = _rest(chain, log).pieces
    return (chain.start, *pieces) if chain.start else pieces


def _open(log: GroupLog, start: Start | None, settings: TopicConfig, time_ms: int) -> Partition:
    """The partition after all entries that the log has. It needs no timers and no Raft group."""
    clock = cast(Clock, SimpleNamespace(now_ms=lambda: 0))
    partition = Partition(log.topic, log.partition, log.group_id[:16], PartitionContext(clock, lambda: time_ms, lambda: False))
    partition.configure(settings)
    applied_index = partition.restore(begin(log, start.state) if start and not log.last_index else log.applied_state)
    partition.attach(cast(Group, SimpleNamespace(log=log)))
    log.capture_state = partition.capture
    log.advance_commit(log.last_index)
    while applied_index < log.last_index:
        job = log.read_job(applied_index + 1, READ_BYTES)
        job.run()
        partition.apply(job.entries)
        applied_index = job.entries[-1].index
    return partition


def replay(
    chain: Chain, downloads: Downloads, flusher: Flusher, log: GroupLog, settings: TopicConfig, manifest: Manifest, losses: Losses
) -> tuple[Partition, int]:
    """Apply the chain as a follower would. Then end the open transactions.

    Also returns the offset that the chain has reached. Nothing after a lost piece is used, because it may have had the marker of an abort.
    """
    time_ms, name, whole, noted = manifest.time_ms, f"{log.topic}-{log.partition}", True, len(losses.lines)
    rest = _rest(chain, log)
    start = _read_start(chain.start, downloads, name, losses) if chain.start else None
    if log.last_index and losses.causes:
        raise BackupError("its start was lost since the last attempt; start again, and it is restored without it")
    partition = _open(log, start, settings, time_ms)
    apply = partial(apply_entries, flusher, partition)
    try:
        for entries in read_entries(rest, downloads.take):
            apply(
                [
                    Entry(one.term, one.index, EntryKind.NOOP, (), 0, 0, one.base_offset) if one.kind == EntryKind.CONFIGURATION else one
                    for one in entries
                ]
            )
    except Damaged as error:
        losses.accept(name, error)
        whole = False
        if partition.log_start_offset < chain.log_start_offset:
            apply([next_entry(log, encode_command(LogStart(chain.log_start_offset)), 0)])
    end_offset = partition.high_watermark
    if start is not None and partition.local_start_offset < (offset := start.state.next_offset):  # tiered, or deleted after the cut
        tier = msgspec.structs.replace(partition.tier, version=partition.tier.version + 1, local_start_offset=offset, epochs=start.epochs)
        if not whole and partition.log_start_offset < tier.end_offset < offset:  # the pointers to the last uploads are lost
            losses.offsets(name, tier.end_offset, offset)
            tier = msgspec.structs.replace(tier, end_offset=offset, spans=(*tier.spans, hole(tier.spans[-1], tier.end_offset, offset)))
        apply([next_entry(log, encode_command(tier if tier.end_offset >= offset else LogStart(offset)), 0)])
    if len(losses.lines) > noted:
        losses.offsets(name, chain.log_start_offset, partition.log_start_offset)
        losses.offsets(name, max(end_offset, chain.log_start_offset), chain.end_offset)
    if settings.mirror and partition.copy_state.phase != PROMOTED:
        return partition, end_offset  # the source ends its own transactions
    term = log.hard_state.term
    for producer_id, first_offset in sorted(partition.producers.transactions.open.items(), key=lambda item: item[1]):
        if not whole:
            losses.lines.append(f"{name}: the transaction that begins at offset {first_offset} is aborted, because its end is lost.")
        commit = whole and producer_id in manifest.committed
        batch = marker_batch(Marker(producer_id, partition.producers.applied[producer_id].epoch, term, commit), time_ms)
        batch[:8], batch[12:16] = log.next_offset.to_bytes(8), term.to_bytes(4)  # base offset and leader epoch
        apply([next_entry(log, bytes(batch), 1)])
    if (opened := _opened(partition.copy_state)) != partition.copy_state:
        apply([next_entry(log, encode_command(opened), 0)])
    return partition, end_offset


def _opened(state: CopyState) -> CopyState:
    """The metadata is newer than the logs, so it may have ended a promotion or a revert that a log is still in. It alone keeps a topic closed."""
    state = msgspec.structs.replace(state, closings=0)
    return state if state == NOT_COPIED or state.phase == PROMOTED else CopyState(PROMOTED)


def next_entry(log: GroupLog, payload: bytes, records: int) -> Entry:
    kind = EntryKind.DATA if records else EntryKind.COMMAND
    return Entry(log.hard_state.term, log.last_index + 1, kind, (payload,), len(payload), crc32c(payload), log.next_offset, records)
