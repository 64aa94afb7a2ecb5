"""Write path of a mirrored partition's leader: appends another cluster's batches at their own offsets, and ends that with the promotion.

An entry begins where the one before it ends, so it also covers the gap before its batches. A gap that is too long for one entry becomes entries
without a payload. Batches and changes of the `CopyState` enter the log in the order of the calls: a change is proposed after all batches before it,
and holds back those after it. Nobody waits for the commit: a new leader continues from what is committed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Container
from typing import NamedTuple

import crc32c
from msgspec.structs import replace

from broker.partition.appending import ENTRY_BATCHES_MAX, MAX_RECORDS_PER_ENTRY, Appender
from broker.partition.commands import CommandQueue
from broker.partition.config import MAX_ENTRY_BYTES
from broker.partition.context import PartitionContext
from broker.partition.copy_state import COPYING, PROMOTED, SEALED, CopyState
from broker.partition.producers import ProducerTable
from broker.partition.state import ExpireProducers, encode_command
from chronik._base.errors import check
from chronik._kafka.records.batch import prepared_batches, stamp
from chronik._kafka.records.control import Marker, marker_batch
from chronik._kafka.records.copied import Run, RunLimits, UnusableBatchError, next_run
from raft.api import Proposal
from wal.entry import Buffer, EntryKind

RUN_BYTES = 1 << 20
GAP_MAX = 1 << 46
"""Needs 32,768 entries."""


class _Piece(NamedTuple):
    """Waits to be proposed. `span`: the offsets that it covers."""

    kind: EntryKind
    payload: Buffer
    span: int = 0
    batches: int = 0


class CopyWriter:
    """Valid for one term of a leader. `state` and `end_offset` include what is not committed yet.

    `holds_markers`: markers are refused until the promotion, because their transactions may be open in the copy.
    """

    def __init__(self, appender: Appender, commands: CommandQueue, producers: ProducerTable, context: PartitionContext) -> None:
        self._appender = appender
        self._commands = commands
        self._group = appender.group
        self._producers = producers
        self._context = context
        self._queue: deque[_Piece] = deque()
        self._term = self._group.term
        self._proposed_end = self._group.log.next_offset
        self.state = appender.copy_state
        self.end_offset = self._proposed_end
        self.pending_bytes = 0
        self.closed = False
        self.holds_markers = self.state.keeps_producers and self.state.phase == SEALED

    @property
    def copying(self) -> bool:
        """Whether batches are accepted."""
        return not self.closed and self.state.phase == COPYING and not self.state.stopped

    def change(self, state: CopyState) -> None:
        if self.copying and state != self.state:
            self._set(state)

    def next_run(self, data: memoryview, one_batch: bool) -> Run | None:
        """The first batches of a fetch response, for `append`. Raises the errors of `chronik._kafka.records.copied`."""
        limits = RunLimits(min(RUN_BYTES, self._appender.config.segment_bytes >> 3), 1 if one_batch else ENTRY_BATCHES_MAX, MAX_ENTRY_BYTES)
        return next_run(data, self.end_offset, self._term, limits)

    def append(self, run: Run) -> None:
        """Raises UnusableBatchError."""
        check(self.copying and run.base_offset >= self.end_offset, "batches are copied after the copy has ended, or twice")
        if run.base_offset - self.end_offset > GAP_MAX:
            raise UnusableBatchError(f"the source's offsets jump from {self.end_offset} to {run.base_offset}; the limit for a gap is {GAP_MAX}")
        if run.epoch != self.state.epoch:
            epoch, end_offset = self.state.last_epoch(self.end_offset)
            self._set(replace(self.state, epoch=run.epoch, epoch_offset=run.base_offset, earlier_epoch=epoch, earlier_end=end_offset))
        while self.end_offset < run.base_offset:
            self._push(_Piece(EntryKind.DATA, b"", min(run.base_offset - self.end_offset, MAX_RECORDS_PER_ENTRY)))
        if run.end_offset > run.base_offset:
            self._push(_Piece(EntryKind.DATA, run.records, run.end_offset - run.base_offset, run.batches))

    def skip_to(self, offset: int) -> None:
        """The source has no records below `offset`, and no batch that contains it."""
        self.append(Run(bytearray(), 0, 0, offset, offset, -1, False))

    def promote(self, stable_offset: int, committed: Container[int] = ()) -> None:
        """Take the next step of the promotion. Call it with the last stable offset, until the partition's own state is PROMOTED.

        Open transactions are aborted, except those of the producers in `committed`.
        The seal comes first: the markers use up offsets, so no later leader may copy behind them, whatever its metadata says.
        """
        if self.closed:
            return
        if self.state.phase == COPYING:
            self.seal(stable_offset)
        elif self.state.phase == self._appender.copy_state.phase == SEALED:
            for producer_id in self._producers.transactions.open:
                self.end_transaction(producer_id, producer_id in committed)
            self.open_to_clients()

    def seal(self, stable_offset: int) -> None:
        self._set(CopyState(SEALED, sealed_offset=stable_offset, ancestors=self.state.ancestors, shift=self.state.shift))

    def open_to_clients(self) -> None:
        self._set(replace(self.state, phase=PROMOTED))
        self._appender.appended_ms = self._context.wall_time_ms()

    def forget_producers(self, producer_ids: tuple[int, ...]) -> None:
        self._push(_Piece(EntryKind.COMMAND, encode_command(ExpireProducers(producer_ids))))

    def end_transaction(self, producer_id: int, commit: bool) -> None:
        """It must be open in the applied state."""
        marker = Marker(producer_id, self._producers.applied[producer_id].epoch, 0, commit)
        records = memoryview(marker_batch(marker, self._context.wall_time_ms()))
        stamp(records, list(prepared_batches(records)), self.end_offset, self._term)
        self._push(_Piece(EntryKind.DATA, records, 1, 1))

    def _set(self, state: CopyState) -> None:
        self.state = state
        self._push(_Piece(EntryKind.COMMAND, encode_command(state)))

    def _push(self, piece: _Piece) -> None:
        self._queue.append(piece)
        self.end_offset += piece.span
        self._count(len(piece.payload))
        self._offer_next()

    def _offer_next(self) -> None:
        """Ask for the next turn. More may wait, here or in the appender."""
        if self._queue and self._queue[0].kind == EntryKind.COMMAND:
            self._commands.propose(self._take_command)
        self._group.mark_dirty()

    def _take_command(self) -> bytes | None:
        self._maybe_close()
        if not self._queue:
            return None
        payload = bytes(self._queue.popleft().payload)
        self._count(-len(payload))
        self._offer_next()
        return payload

    def _maybe_close(self) -> None:
        if self._queue and (self._group.log.next_offset != self._proposed_end or self._group.term != self._term):
            self.close()  # Raft has refused an entry: the leadership is ending

    def _count(self, size: int) -> None:
        self.pending_bytes += size
        self._context.pending_bytes_changed(size)

    def collect(self, max_bytes: int) -> Proposal | None:
        """The next entry of as many batches as fit. None while a command must go first."""
        self._maybe_close()
        queue = self._queue
        if not queue or queue[0].kind == EntryKind.COMMAND:
            return None
        max_bytes = min(max_bytes, self._appender.config.segment_bytes >> 3)
        _, payload, span, batches = queue.popleft()
        chunks = [payload] if len(payload) else []
        size, crc = len(payload), crc32c.crc32c(payload)
        while queue and queue[0].kind == EntryKind.DATA:
            piece = queue[0]
            batches += piece.batches
            if size + len(piece.payload) > max_bytes or span + piece.span > MAX_RECORDS_PER_ENTRY or batches > ENTRY_BATCHES_MAX:
                break
            queue.popleft()
            span += piece.span
            if len(piece.payload):
                chunks.append(piece.payload)
                size += len(piece.payload)
                crc = crc32c.crc32c(piece.payload, crc)
        self._proposed_end += span
        self._count(-size)
        self._offer_next()
        return Proposal(EntryKind.DATA, chunks, size, crc, span)

    def close(self) -> None:
        """Drop what is not proposed."""
        self.closed = True
        self._queue.clear()
        self._count(-self.pending_bytes)
