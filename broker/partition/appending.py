"""Write path of a partition's leader: checks produce requests, proposes their batches, and sends the responses after commit.

No response comes before the commit, whatever the request's acks. Only `min.insync.replicas` tells acks=all from acks=1.

Errors returned to producers, and why:
- NOT_LEADER_OR_FOLLOWER means "not appended": this replica does not lead, lost leadership before it proposed the batches, or Raft refused
  the proposal.
- REQUEST_TIMED_OUT means unknown: leadership was lost after the batches were proposed. Even an entry that is truncated here may exist on another
  replica and be committed later (Raft, figure 8). Idempotent producers retry and get the original offset. Kafka returns NOT_LEADER_OR_FOLLOWER here.
- A retried batch gets its original offset, but only after the original is committed.
- NOT_LEADER_OR_FOLLOWER also answers a batch with a sequence gap, until its resend shows that no earlier batch will come (`resends.py`). Kafka
  returns OUT_OF_ORDER_SEQUENCE_NUMBER at once; librdkafka then starts a new epoch and sends batches again that are already in the log (its issue
  4953). Kafka also accepts any sequence from an unknown producer at once; librdkafka then reports the missing batches as delivered.

All batches of a request are appended or none.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import crc32c
from msgspec.structs import replace

from broker.partition.api import AppendResult, CommandResult
from broker.partition.commands import CommandQueue
from broker.partition.config import ANY_RECORD_BYTES, MAX_ENTRY_BYTES, TopicConfig
from broker.partition.context import PartitionContext, Watermarks
from broker.partition.copy_state import NOT_COPIED, PROMOTED
from broker.partition.expiry import ProducerExpiry
from broker.partition.isr import InSyncReplicas, stored_on
from broker.partition.preparing import Preparer
from broker.partition.producer_entry import AppendedBatch, ProducerEntry
from broker.partition.producers import ProducerTable, SequenceGapError
from broker.partition.state import ExpireProducers, LogStart, encode_command
from broker.partition.verification import TransactionGate, Verification
from broker.partition.waiters import AppendQueue, WaitingAppend
from broker.settings import ORDINARY_MESSAGE_BYTES
from chronik._base.errors import check
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.records.batch import check_batches, prepared_batches, stamp, stamp_log_append_time
from chronik._kafka.records.control import Marker, marker_batch
from raft.api import Group, Proposal
from wal.entry import Buffer, EntryKind

MAX_RECORDS_PER_ENTRY: Final = 0x7FFFFFFF
ENTRY_BATCHES_MAX: Final = 2_000
"""An entry is applied and searched in one turn of the event loop, batch by batch. 16 MiB could hold 240,000 of them."""
MARKER_AHEAD_MS_MAX: Final = 3_600_000
"""A marker that is dated further ahead would stop retention until then, so it gets the leader's time instead of the coordinator's."""
_SLICE_BYTES: Final = 16 * 1024 * 1024
_NO_ERROR: Final = ErrorCode.NONE

NOT_LEADER: Final = AppendResult(ErrorCode.NOT_LEADER_OR_FOLLOWER, message="this broker does not lead the partition; nothing was appended")
_UNKNOWN: Final = AppendResult(
    ErrorCode.REQUEST_TIMED_OUT, message="leadership was lost before the commit was confirmed; the records may or may not be committed"
)
_EARLIER_MISSING: Final = AppendResult(
    ErrorCode.NOT_LEADER_OR_FOLLOWER, message="earlier batches of the producer may be missing; nothing was appended, retry from the oldest one"
)
_RESTORING: Final = AppendResult(ErrorCode.NOT_LEADER_OR_FOLLOWER, message="the topic is being restored from a backup")
_REPLACED: Final = AppendResult(ErrorCode.NOT_LEADER_OR_FOLLOWER, message="a restore has replaced this topic; it can only be read")
"""Retriable, because a producer that writes by the topic's id must ask for metadata again, and then finds the restored topic."""
_DISK_FULL: Final = AppendResult(ErrorCode.KAFKA_STORAGE_ERROR, message="the disk is full; nothing was appended, retry when there is free space")
_TOO_FEW_REPLICAS: Final = AppendResult(
    ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND, message="the records are committed, but fewer replicas than min.insync.replicas have them"
)
_TOO_MUCH_PENDING: Final = AppendResult(ErrorCode.REQUEST_TIMED_OUT, message="too many bytes are waiting to be written; nothing was appended, retry")
_UNPREPARED: Final = AppendResult(ErrorCode.UNKNOWN_SERVER_ERROR)
"""Never sent: the records must pass the Preparer first."""
_DEPEND_ON_EARLIER_BATCHES: Final = frozenset((ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, ErrorCode.INVALID_TXN_STATE))
"""Errors that producers treat as final, and that are wrong if another leader has the earlier batches."""


def _refuse_if_leading(error: KafkaError, done: Callable[[AppendResult], None], read_index: int) -> None:
    done(AppendResult(error.code, message=error.message) if read_index >= 0 else NOT_LEADER)


class _Pending:
    """Stamped batches of one request that are not proposed yet."""

    __slots__ = ("base_offset", "batch_count", "record_count", "records")

    def __init__(self, records: Buffer, base_offset: int, record_count: int, batch_count: int) -> None:
        self.records = records
        self.base_offset = base_offset
        self.record_count = record_count
        self.batch_count = batch_count


class Appender:
    """Invariants: the pending batches have consecutive offsets from the log's end on, and the term in which this replica leads. `proposed_end` is the
    offset after the last proposed batch. `pending_bytes` is the total size of the pending batches, as reported to `pending_bytes_changed`."""

    __slots__ = (
        "_closings_wanted",
        "_commands",
        "_context",
        "_end_at_election",
        "_expired",
        "_expiry",
        "_gate",
        "_isr",
        "_log_start_wanted",
        "_marks",
        "_pending",
        "_pending_records",
        "_preparer",
        "_producers",
        "_proposed_end",
        "_term",
        "_waiting_commit",
        "_waiting_isr",
        "appended_ms",
        "config",
        "copy_state",
        "group",
        "leading",
        "pending_bytes",
        "received_expired",
    )

    group: Group

    def __init__(
        self,
        context: PartitionContext,
        marks: Watermarks,
        producers: ProducerTable,
        gate: TransactionGate,
        preparer: Preparer,
        commands: CommandQueue,
    ) -> None:
        self.config = TopicConfig()
        self.copy_state = NOT_COPIED  # as applied
        self.leading = False
        self.appended_ms = 0
        self.received_expired = False
        self.pending_bytes = 0
        self._context = context
        self._marks = marks
        self._producers = producers
        self._gate = gate
        self._commands = commands
        self._term = 0
        self._pending: list[_Pending] = []
        self._pending_records = 0
        self._proposed_end = 0
        self._end_at_election = -1  # the log's end when this replica last began to lead
        self._waiting_commit = AppendQueue()
        self._waiting_isr: list[tuple[int, WaitingAppend]] = []
        self._preparer = preparer
        self._isr = InSyncReplicas()
        self._expiry = ProducerExpiry()
        self._expired: dict[int, int] = {}
        self._closings_wanted = 0
        self._log_start_wanted = 0

    @property
    def end_offset(self) -> int:
        return self.group.log.next_offset + self._pending_records

    @property
    def waiting(self) -> int:
        """Number of requests that wait for their response."""
        return len(self._waiting_commit) + len(self._waiting_isr)

    def append(
        self,
        records: memoryview,
        acks: int,
        done: Callable[[AppendResult], None],
        verification: Verification | None = None,
        prepared: bool = False,
        is_resend: bool = False,
    ) -> None:
        """See `broker.partition.api.Partition.append`.

        `verification`: the coordinator's answer about the producer's transaction. `prepared`: the records have passed the Preparer.
        `is_resend`: the producer owes no earlier batches.
        """
        result = self._refusal(len(records), acks)
        if result is None:
            config = self.config
            verified = verification.producer_id if verification is not None and verification.valid else -1
            try:
                needs_preparing = not prepared and (config.compacted or bool(self._preparer.waiting))
                if config.schemas is not None and not prepared and not needs_preparing:
                    needs_preparing = not self._preparer.has_known_schemas(records, config.schemas)
                result = _UNPREPARED if needs_preparing else self._accept(records, acks, done, verified, prepared, is_resend)
            except SequenceGapError:
                result = _EARLIER_MISSING
            except KafkaError as error:
                if error.code in _DEPEND_ON_EARLIER_BATCHES and acks != 0:
                    self.group.read_index(partial(_refuse_if_leading, error, done))
                    return
                result = self._definite_error(error)
        if result is _UNPREPARED:
            self._preparer.enter(records, self.config, partial(self._append_prepared_request, acks, done, verification, is_resend))
        elif result is not None:
            done(result)

    def _append_prepared_request(
        self,
        acks: int,
        done: Callable[[AppendResult], None],
        verification: Verification | None,
        is_resend: bool,
        records: memoryview,
        refusal: AppendResult | None,
    ) -> None:
        if refusal is None:
            self.append(records, acks, done, verification, prepared=True, is_resend=is_resend)
        else:
            done(refusal)

    def _definite_error(self, error: KafkaError) -> AppendResult:
        # Without a valid lease the producers' state may be old and the error wrong, but producers would treat it as final.
        return AppendResult(error.code, message=error.message) if self.group.lease_valid() else NOT_LEADER

    def append_prepared(self, batches: Sequence[bytearray], done: Callable[[AppendResult], None]) -> None:
        """See `Partition.append_prepared`. The callers limit their pending bytes themselves; the limit for clients does not apply. Their records are
        few, so groups go on for a long time when the disk is full."""
        refusal = self._refusal(0, -1, self._context.journal_full)
        if refusal is not None:
            done(refusal)
            return
        records = memoryview(batches[0] if len(batches) == 1 else bytearray().join(batches))
        base_offset = self.end_offset
        found = list(prepared_batches(records))
        try:
            for batch in found:
                if batch.producer_id >= 0:
                    self.check_transaction(batch.producer_id, batch.producer_epoch)
        except KafkaError as error:
            done(AppendResult(error.code, message=error.message))
            return
        next_offset = stamp(records, found, base_offset, self._term)
        offset = base_offset
        for batch in found:
            if batch.producer_id >= 0:
                self._producers.prepared_appended(batch, offset)
            offset += batch.record_count
        self._push(_Pending(records, base_offset, next_offset - base_offset, len(found)))
        self._waiting_commit.add(WaitingAppend(next_offset, base_offset, -1, done))

    def check_transaction(self, producer_id: int, epoch: int) -> None:
        """See `Partition.check_transaction`."""
        self._producers.check_prepared(producer_id, epoch, self._gate.is_verified(producer_id, epoch))

    def append_marker(self, marker: Marker, done: Callable[[AppendResult], None]) -> None:
        """Append a marker that ends a transaction. An existing marker is not appended again; the request waits until it is committed."""
        if self.config.is_copy and self.copy_state.phase != PROMOTED and self.leading and self.group.lease_valid():
            done(AppendResult(ErrorCode.NONE))  # the source has the transaction or none has, and a marker would take an offset of the source
            return
        now_ms = self._context.wall_time_ms()
        is_dated = 0 <= marker.decided_ms <= now_ms + MARKER_AHEAD_MS_MAX
        records = memoryview(marker_batch(marker, marker.decided_ms if is_dated else now_ms))
        refusal = self._refusal(len(records), -1, marker=True)
        if refusal is not None:
            done(refusal)
            return
        try:
            self._producers.check_marker(marker)
        except KafkaError as error:
            done(AppendResult(error.code, message=error.message))
            return
        self._gate.ended(marker.producer_id, marker.producer_epoch)
        known = self._producers.find(marker.producer_id)
        if (
            known is not None
            and known.first_offset < 0
            and (known.epoch, known.coordinator_epoch) == (marker.producer_epoch, marker.coordinator_epoch)
        ):
            offset = known.last_offset
            if offset < self._marks.high_watermark:
                done(AppendResult(ErrorCode.NONE, offset, self._marks.log_start_offset))
            else:
                self._waiting_commit.add_retry(WaitingAppend(offset + 1, offset, -1, done))
            return
        base_offset = self.end_offset
        next_offset = stamp(records, list(prepared_batches(records)), base_offset, self._term)
        self._producers.marker_appended(marker, base_offset)
        self._push(_Pending(records, base_offset, 1, 1))
        self._waiting_commit.add(WaitingAppend(next_offset, base_offset, -1, done))

    def _refusal(self, size: int, acks: int, full: Callable[[], bool] | None = None, marker: bool = False) -> AppendResult | None:
        """Return the error if nothing can be appended now, without looking at the records. `full`: whether there is no room for them.

        A closed partition accepts a `marker`, because a revert waits for the end of its transactions.
        """
        group = self.group
        if not (self.leading and group.serving):
            return NOT_LEADER
        if self.config.restoring and not (marker and self.copy_state.phase == PROMOTED):
            return _RESTORING
        if self.config.replaced and not marker:
            return _REPLACED
        if (self.config.closed or self.copy_state.closings & 1) and not marker:
            return self._definite_error(KafkaError(ErrorCode.POLICY_VIOLATION, "chronik mirror revert has closed the topic; write to the source"))
        if self.config.mirror and self.copy_state.phase != PROMOTED:
            text = f"the topic is a read-only copy of another cluster; write there, or open it with: chronik mirror promote {self.config.mirror}"
            return self._definite_error(KafkaError(ErrorCode.POLICY_VIOLATION, text))
        self._maybe_drop_refused()
        if (full or self._context.disk_full)():
            return _DISK_FULL
        if self.pending_bytes and self.pending_bytes + size > self._context.max_pending_bytes:
            return _TOO_MUCH_PENDING
        if acks == -1:
            wanted = self.config.min_insync_replicas
            if wanted > 1:
                have = self._isr.count(group, self._context.clock.now_ms(), self.config.replica_lag_time_max_ms, wanted)
                if have < wanted:
                    text = f"{have} replicas are in sync, min.insync.replicas is {wanted}; nothing was appended"
                    return AppendResult(ErrorCode.NOT_ENOUGH_REPLICAS, message=text)
        elif acks == 0 and not group.lease_valid():
            return NOT_LEADER  # the refusal closes the connection, which is all that tells such a producer to look for the leader
        return None

    def _accept(
        self, records: memoryview, acks: int, done: Callable[[AppendResult], None], verified: int, prepared: bool, is_resend: bool
    ) -> AppendResult | None:
        """A header is believed unless it contradicts itself (Sarama up to 1.45.0 sends -1 as the largest timestamp), or would get the records
        refused or deleted."""
        config = self.config
        batches = check_batches(records, config.max_message_bytes, MAX_ENTRY_BYTES)
        now_ms = self._context.wall_time_ms()
        count = 0
        idempotent = expired = False
        for batch in batches:
            count += batch.record_count
            if batch.producer_id >= 0:
                idempotent = True
            if not prepared and (0 <= config.compression_codec != batch.codec or (batch.codec and config.max_record_bytes < ANY_RECORD_BYTES)):
                return _UNPREPARED
            if config.log_append_time:
                continue
            newest = batch.max_timestamp
            if 0 <= config.retention_ms < now_ms - newest and newest >= 0 and config.deletes:
                expired = True
            if not prepared and (
                expired
                or newest < 0
                or (newest != batch.base_timestamp and (newest < batch.base_timestamp or batch.record_count == 1))
                or newest - now_ms > config.timestamp_after_max_ms
                or config.timestamp_before_max_ms < now_ms  # no header has the smallest timestamp
            ):
                return _UNPREPARED
        if count > MAX_RECORDS_PER_ENTRY:
            raise KafkaError(ErrorCode.INVALID_RECORD, f"{count} records in one request")
        if records.nbytes > ORDINARY_MESSAGE_BYTES:
            self._check_large(records.nbytes)
        append_time_ms = -1
        if config.log_append_time:
            append_time_ms = now_ms
            for batch in batches:
                batch.max_timestamp = now_ms
        base_offset = self.end_offset
        changes: dict[int, ProducerEntry] = {}
        if idempotent:
            outage_number = self._context.outage_number() if is_resend else 0
            verdict = self._producers.check(batches, base_offset, verified, is_resend, outage_number)
            if verdict.duplicate is not None:
                return self._answer_retry(verdict.duplicate, acks, done)
            changes = verdict.changes
        if config.log_append_time:
            stamp_log_append_time(records, batches, now_ms)
        next_offset = stamp(records, batches, base_offset, self._term)
        if changes:
            self._producers.appended(changes)
        self._push(_Pending(records, base_offset, count, len(batches)))
        self.appended_ms = now_ms
        if expired and not self.received_expired:
            self.received_expired = True
            self._context.check_retention(self.group.group_id)
        if acks == 0:
            return AppendResult(ErrorCode.NONE, base_offset, self._marks.log_start_offset, append_time_ms)
        self._waiting_commit.add(WaitingAppend(next_offset, base_offset, append_time_ms, done, acks == -1))
        return None

    def _check_large(self, size_bytes: int) -> None:
        limit = max(self.config.max_message_bytes, ORDINARY_MESSAGE_BYTES)
        if size_bytes > limit:
            raise KafkaError(ErrorCode.RECORD_LIST_TOO_LARGE, f"{size_bytes} bytes for one partition; the limit is {limit}, send smaller requests")
        error = self._context.large_batch_error(size_bytes)
        if error is not None:
            raise error

    def _push(self, pending: _Pending) -> None:
        size = len(pending.records)
        self._pending.append(pending)
        self._pending_records += pending.record_count
        self.pending_bytes += size
        self._context.pending_bytes_changed(size)
        self.group.mark_dirty()

    def _answer_retry(self, originals: tuple[AppendedBatch, AppendedBatch], acks: int, done: Callable[[AppendResult], None]) -> AppendResult | None:
        first, last = originals
        append_time_ms = first.timestamp if self.config.log_append_time else -1
        if acks == 0 or last.last_offset < self._marks.high_watermark:
            return AppendResult(ErrorCode.NONE, first.base_offset, self._marks.log_start_offset, append_time_ms)
        self._waiting_commit.add_retry(WaitingAppend(last.last_offset + 1, first.base_offset, append_time_ms, done, acks == -1))
        return None

    def collect(self, max_bytes: int) -> Proposal | None:
        """Make one entry of the batches of at least one request and at most `max_bytes`. Segments end between entries, so an entry is also
        limited to an eighth of segment.bytes."""
        if not self.leading:
            return None
        self._maybe_drop_refused()
        if not self._pending:
            return None
        return self._next_data(min(max_bytes, MAX_ENTRY_BYTES, self.config.segment_bytes >> 3))

    def _next_data(self, max_bytes: int) -> Proposal:
        base_offset = self._pending[0].base_offset
        if base_offset != self.group.log.next_offset or self._term != self.group.term:
            text = (
                f"pending batches begin at {base_offset} in term {self._term}, the log ends at {self.group.log.next_offset} in term {self.group.term}"
            )
            check(False, text)
        chunks: list[Buffer] = []
        size = count = crc = taken = batches = 0
        for pending in self._pending:
            records, record_count = pending.records, pending.record_count
            batches += pending.batch_count
            if chunks and (size + len(records) > max_bytes or count + record_count > MAX_RECORDS_PER_ENTRY or batches > ENTRY_BATCHES_MAX):
                self.group.mark_dirty()
                break
            taken += 1
            chunks.append(records)
            size += len(records)
            count += record_count
            crc = crc32c.crc32c(records, crc)
        del self._pending[:taken]
        self._pending_records -= count
        self.pending_bytes -= size
        self._context.pending_bytes_changed(-size)
        self._proposed_end = base_offset + count
        return Proposal(EntryKind.DATA, chunks, size, crc, count)

    def _maybe_drop_refused(self) -> None:
        """Drop the batches that Raft refused, because it is transferring leadership, and those stamped after them."""
        if self.leading and self._proposed_end > self.group.log.next_offset:
            self._drop_refused(self.group.log.next_offset)

    def _drop_refused(self, end_offset: int) -> None:
        dropped = self._waiting_commit.take_above(end_offset)
        self._clear_pending()
        self._proposed_end = end_offset
        self._producers.rebuild_overlay(self._unapplied())
        for waiting in dropped:
            waiting.done(NOT_LEADER)

    def _unapplied(self) -> list[Sequence[Buffer]]:
        """Return the payloads of the data entries above the high watermark. They are not committed and therefore in memory."""
        found: list[Sequence[Buffer]] = []
        log = self.group.log
        index = log.index_of_offset(self._marks.high_watermark)
        while index is not None and (entries := log.memory_slice(index, _SLICE_BYTES)):
            found.extend(entry.chunks for entry in entries if entry.kind == EntryKind.DATA)
            index = entries[-1].index + 1
        return found

    def propose_closing(self, closings: int) -> None:
        """See `Partition.propose_closing`. A lower number must not follow a higher one that is not applied yet."""
        is_new = closings > self.copy_state.closings
        if self.leading and is_new and closings >= self._closings_wanted:
            self._closings_wanted = closings
            self._commands.propose(self._make_closing)

    def _make_closing(self) -> bytes:
        return encode_command(replace(self.copy_state, closings=self._closings_wanted))

    def advance_log_start(self, offset: int, done: Callable[[ErrorCode, int], None]) -> None:
        """Delete the records below `offset` (-1: below the high watermark). Calls `done(error, log start offset)` when this is committed and
        applied."""
        if not (self.leading and self.group.serving) or self.config.restoring:
            done(ErrorCode.NOT_LEADER_OR_FOLLOWER, -1)
            return
        if self.config.closed or self.copy_state.closed or (self.config.mirror and self.copy_state.phase != PROMOTED):
            done(ErrorCode.POLICY_VIOLATION, -1)  # the log start follows the source, for retention too
            return
        if offset == -1:
            offset = self._marks.high_watermark
        if not 0 <= offset <= self._marks.high_watermark:
            done(ErrorCode.OFFSET_OUT_OF_RANGE, -1)
        elif offset <= self._marks.log_start_offset:
            done(ErrorCode.NONE, self._marks.log_start_offset)
        else:
            self._log_start_wanted = max(self._log_start_wanted, offset)
            self._commands.propose(self._make_log_start, partial(self._answer_log_start, offset, done))

    def _make_log_start(self) -> bytes | None:
        reached = self._marks.log_start_offset >= self._log_start_wanted
        return None if reached else encode_command(LogStart(self._log_start_wanted))

    def _answer_log_start(self, offset: int, done: Callable[[ErrorCode, int], None], _result: CommandResult) -> None:
        """No error is definite, because the command of another request may delete the same records."""
        if self._marks.log_start_offset >= offset:
            done(ErrorCode.NONE, self._marks.log_start_offset)
        else:
            done(ErrorCode.REQUEST_TIMED_OUT, -1)

    def tick(self, now_ms: int, producers_max: int) -> bool:
        """Note which producers are unused, and on the leader propose their expiry. Returns whether any are due."""
        expiration_ms = self.config.producer_id_expiration_ms
        interval_ms = min(expiration_ms, self.config.producer_id_check_interval_ms)
        if not self.leading:
            self._expiry.watch(now_ms, self._producers.applied, interval_ms)
            return False
        self._maybe_drop_refused()
        self._expired = self._expiry.due(now_ms, self._producers.applied, expiration_ms, producers_max, interval_ms)
        if self._expired:
            self._commands.propose(self._make_expiry)
        return bool(self._expired)

    def _make_expiry(self) -> bytes | None:
        """Producers that have written since `tick` stay."""
        silent = tuple(p for p, last_offset in self._expired.items() if self._producers.is_idle_since(p, last_offset))
        self._expired = {}
        return encode_command(ExpireProducers(silent)) if silent else None

    def on_applied(self, index: int) -> None:
        """Send the responses that are due after the watermarks moved. `index`: the last applied entry."""
        if not self._waiting_commit:  # as on every follower
            return
        ready = self._waiting_commit.take(self._marks.high_watermark)
        if ready and self._needs_more_replicas(index):
            self._waiting_isr.extend((index, waiting) for waiting in ready if waiting.needs_isr)
            ready = [waiting for waiting in ready if not waiting.needs_isr]
        self._succeed(ready)

    def on_flushed(self) -> None:
        """Count the leader's own fsync toward `min.insync.replicas`."""
        self._maybe_drop_refused()
        if self._waiting_isr:
            self._settle_isr()

    def on_progress(self) -> None:
        self._maybe_drop_refused()
        self._isr.note_progress()
        if self._waiting_isr:
            self._settle_isr()

    def _needs_more_replicas(self, index: int) -> bool:
        wanted = self.config.min_insync_replicas
        return wanted > 1 and wanted > self.group.majority() and stored_on(self.group, index) < wanted

    def _settle_isr(self) -> None:
        ready: list[WaitingAppend] = []
        settled = -1
        for index, waiting in self._waiting_isr:
            if index > settled and self._needs_more_replicas(index):
                break
            settled = index
            ready.append(waiting)
        del self._waiting_isr[: len(ready)]
        self._succeed(ready)

    def stop_waiting_for_replicas(self) -> None:
        """See `Partition.stop_waiting_for_replicas`."""
        waiting, self._waiting_isr = self._waiting_isr, []
        for _, append in waiting:
            append.done(_TOO_FEW_REPLICAS)

    def _succeed(self, ready: list[WaitingAppend]) -> None:
        log_start_offset = self._marks.log_start_offset
        for waiting in ready:
            waiting.done(AppendResult(_NO_ERROR, waiting.base_offset, log_start_offset, waiting.log_append_time_ms))

    def lead(self) -> None:
        """Start to lead. The no-op of the term, and everything before it, is applied."""
        self._term = self.group.term
        self._proposed_end = self.group.log.next_offset
        self._log_start_wanted = self._marks.log_start_offset
        self._producers.forget_appended()
        self._expiry.check_soon()
        self._isr.invalidate()
        if self._proposed_end != self._end_at_election:
            self._end_at_election = self._proposed_end
            self.appended_ms = self._context.wall_time_ms()  # the previous leader may have appended until now
        self.leading = True

    def depose(self) -> None:
        """Stop leading and answer all waiting requests; see the module docstring."""
        if not self.leading:
            return
        self.leading = False
        self._gate.clear()
        never_proposed = self._pending[0].base_offset if self._pending else self._proposed_end
        waiting = [*self._waiting_commit.take_all(), *(item[1] for item in self._waiting_isr)]
        self._waiting_isr.clear()
        self._expired = {}
        self._clear_pending()
        self._producers.forget_appended()
        for item in waiting:
            item.done(NOT_LEADER if item.base_offset >= never_proposed else _UNKNOWN)

    def _clear_pending(self) -> None:
        if self.pending_bytes:
            self._context.pending_bytes_changed(-self.pending_bytes)
        self._pending.clear()
        self._pending_records = 0
        self.pending_bytes = 0
