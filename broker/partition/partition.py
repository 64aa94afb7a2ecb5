"""One replica of one partition: a Raft state machine, and the API for handlers.

Owns the watermarks, the producers' state and the waiting requests; the log belongs to the Raft group. An index counts entries, an offset counts
records, and only this package converts between them. The state is a pure function of the log. Loop thread only; no asyncio, no threads, no decisions
by wall clock.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from typing import Final

from broker.partition.api import AppendResult, CommandDone, MakeCommand, ReadResult
from broker.partition.appending import Appender
from broker.partition.commands import CommandQueue
from broker.partition.config import TopicConfig
from broker.partition.context import PartitionContext, Watermarks
from broker.partition.copy_state import PROMOTED, CopyState
from broker.partition.copy_writer import CopyWriter
from broker.partition.isr import members
from broker.partition.kept import ALL_KEPT, Kept
from broker.partition.lookup import OffsetSearch, search_tiers
from broker.partition.observer import APPLY_BYTES, Observer, join_state, split_state
from broker.partition.preparing import Preparer
from broker.partition.producers import PRODUCERS_MAX, ProducerDescription, ProducerTable
from broker.partition.reading import Reader
from broker.partition.resends import ANY_NEW_CONNECTION, Resends
from broker.partition.rolling import ENTRY_OVERHEAD_BYTES, Rolling
from broker.partition.shares import ShareCommand, ShareLog
from broker.partition.state import Command, LogStart, PartitionState, StateEncoder, decode_command, decode_state, empty_state
from broker.partition.survey import TimestampSurvey
from broker.partition.tier_state import TierState
from broker.partition.transactions import TransactionIndex
from broker.partition.verification import Then, TransactionGate, Verification, produce_error
from broker.partition.waiters import FetchWaiters
from chronik._base.errors import check
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.batch import ATTRIBUTES_POSITION, CONTROL_BIT, HEADER_BYTES, TRANSACTIONAL_BIT, producer_of, sequence_of, stored_batches
from chronik._kafka.records.contents import has_unset_timestamp
from chronik._kafka.records.control import Marker, MarkerEnd, markers_of
from raft.api import Group, Proposal
from wal.api import AppliedState, SegmentSummary
from wal.entry import Buffer, Entry, EntryKind, GroupId, group_id

__all__ = ["Partition", "PartitionContext", "TopicConfig"]

LATEST: Final = -1
EARLIEST: Final = -2
MAX_TIMESTAMP: Final = -3
EARLIEST_LOCAL: Final = -4
LATEST_TIERED: Final = -5
EARLIEST_PENDING_UPLOAD: Final = -6
_INTERNAL: Final = AppendResult(ErrorCode.INVALID_TOPIC_EXCEPTION, message="clients cannot write to internal topics")


class Partition:
    """Implements `raft.api.StateMachine` and `broker.partition.api.Partition`.

    Invariants: log_start_offset ≤ high_watermark ≤ log_end_offset. The high watermark is the end of the applied records and never decreases. Only
    `apply`, `restore` and `install` change the state, and callbacks run after the change is complete.
    """

    __slots__ = (
        "_appender",
        "_applied_bytes",
        "_applied_from",
        "_applied_index",
        "_captured",
        "_command_went_last",
        "_commands",
        "_context",
        "_copy_writer",
        "_encoder",
        "_gate",
        "_group",
        "_marks",
        "_max_timestamp",
        "_max_timestamp_offset",
        "_observer",
        "_preparer",
        "_producers",
        "_reader",
        "_resends",
        "_rolling",
        "_waiters",
        "compactions",
        "group_id",
        "index",
        "kept",
        "shares",
        "survey",
        "topic",
        "topic_id",
    )

    _group: Group

    def __init__(self, topic: str, index: int, topic_id: bytes, context: PartitionContext) -> None:
        """Before `attach` only `restore` and `configure` may be called."""
        self.topic = topic
        self.index = index
        self.topic_id = topic_id
        self.group_id: GroupId = group_id(topic_id, index)
        self._context = context
        self._marks = Watermarks()
        self._producers = ProducerTable()
        self._resends = context.resends if context.resends is not None else Resends()
        self._gate = TransactionGate(self._producers, context.verify, topic, topic_id, index)
        self._commands = CommandQueue()
        self._command_went_last = False
        self._preparer = Preparer(context, f"{topic}-{index}")
        self._appender = Appender(context, self._marks, self._producers, self._gate, self._preparer, self._commands)
        self._waiters = FetchWaiters()
        self._reader = Reader(context, self.group_id, self._marks, self._producers, self._appender)
        self._rolling = Rolling(self.group_id, self._appender.config)
        self._encoder = StateEncoder()
        self._copy_writer: CopyWriter | None = None
        self._captured: AppliedState | None = None
        self._applied_index = 0
        self._applied_bytes = 0
        self._applied_from = 0  # high watermark when the count of _applied_bytes began
        self._max_timestamp = -1
        self._max_timestamp_offset = -1
        self.compactions = 0
        self.shares = ShareLog()
        self.kept: Kept = ALL_KEPT
        self.survey = TimestampSurvey(self._marks, self._end_survey)
        self._observer = context.observe(topic, index) if context.observe is not None else None

    def rename(self, topic: str) -> None:
        """Its log keeps the name under which it has its files."""
        self.topic = topic
        self._gate.rename(topic)
        self._preparer.rename(f"{topic}-{self.index}")
        self.wake_fetches()

    def attach(self, group: Group) -> None:
        """Set the Raft group. Called once, after `restore`."""
        self._group = group
        self._appender.group = group
        self._commands.group = group
        if not group.log.quarantined:
            self._release()  # again, because the state may have been saved before the log start was
        if self._observer is not None:
            self._observer.attach(self)

    def close(self) -> None:
        """Release the cached entries, and all references to this partition that it has handed out. Call it after its group was closed."""
        self.survey.close()
        self.wake_fetches()
        if self._context.read_cache is not None:
            self._context.read_cache.forget(self.group_id)

    def configure(self, config: TopicConfig) -> None:
        """Use `config` from the next request on."""
        was_restoring = self._appender.config.restoring
        self._appender.config = config
        self._rolling.configure(config)
        self._context.check_retention(self.group_id)
        if config.restoring != was_restoring:
            self.wake_fetches()

    def wake_fetches(self) -> None:
        """Make all fetches read this partition again, and look it up again before that."""
        self._waiters.wake()

    @property
    def config(self) -> TopicConfig:
        return self._appender.config

    @property
    def observed(self) -> bool:
        """Whether a coordinator keeps its state in this partition."""
        return self._observer is not None

    @property
    def observer(self) -> Observer | None:
        return self._observer

    @property
    def high_watermark(self) -> int:
        return self._marks.high_watermark

    @property
    def last_stable_offset(self) -> int:
        return self._reader.last_stable_offset

    @property
    def log_start_offset(self) -> int:
        return self._marks.log_start_offset

    @property
    def intact_offset(self) -> int:
        """See `broker.partition.api.Partition.intact_offset`."""
        return max(self._marks.log_start_offset, self.kept.deleted_end)

    @property
    def local_start_offset(self) -> int:
        return self._marks.local_start_offset

    @property
    def is_disk_full(self) -> bool:
        return self._context.disk_full()

    @property
    def tier(self) -> TierState:
        return self._marks.tier

    @property
    def log_end_offset(self) -> int:
        return self._appender.end_offset

    @property
    def leader_epoch(self) -> int:
        return self._group.term

    @property
    def pending_bytes(self) -> int:
        """Bytes that are accepted but not proposed yet."""
        return self._appender.pending_bytes

    @property
    def appended_ms(self) -> int:
        """On the leader: wall time of the last append by a client, or of the first election of this replica after it."""
        return self._appender.appended_ms

    @property
    def received_expired(self) -> bool:
        """Whether this replica has accepted a batch that was already older than retention.ms."""
        return self._appender.received_expired

    @property
    def waiting_appends(self) -> int:
        return self._appender.waiting

    @property
    def group(self) -> Group:
        """The replica's Raft group, for compaction."""
        return self._group

    @property
    def producers(self) -> ProducerTable:
        """For DescribeProducers and tests. Read only."""
        return self._producers

    @property
    def copy_state(self) -> CopyState:
        """As applied."""
        return self._appender.copy_state

    def propose_closing(self, closings: int) -> None:
        """On the leader, raise `copy_state.closings`. The command may get lost, so call this until it shows there."""
        self._appender.propose_closing(closings)

    def copy_writer(self) -> CopyWriter | None:
        """The writer of this term, if this replica leads a partition that a mirror or a restore fills."""
        if self._copy_writer is None and self._appender.leading and self._appender.config.is_copy:
            self._copy_writer = CopyWriter(self._appender, self._commands, self._producers, self._context)
        return self._copy_writer

    def isr(self) -> tuple[int, ...]:
        """Return the in-sync broker ids as the leader sees them, leader first."""
        return tuple(members(self._group, self._context.clock.now_ms(), self._appender.config.replica_lag_time_max_ms))

    # raft.api.StateMachine

    @property
    def apply_bytes_max(self) -> int:
        most = self._context.apply_bytes_max
        return most if self._observer is None else min(most, APPLY_BYTES)

    def collect(self, max_bytes: int) -> Proposal | None:
        if self._commands.waiting:
            return self._collect_with_commands(max_bytes)
        self._command_went_last = False
        return self._appender.collect(max_bytes) if self._copy_writer is None else self._collect_records(max_bytes)

    def _collect_records(self, max_bytes: int) -> Proposal | None:
        copied = self._copy_writer.collect(max_bytes) if self._copy_writer is not None else None
        return copied if copied is not None else self._appender.collect(max_bytes)

    def _collect_with_commands(self, max_bytes: int) -> Proposal | None:
        """Batches and commands take turns, so that neither starves the other."""
        self._group.mark_dirty()
        records = self._collect_records(max_bytes) if self._command_went_last else None
        self._command_went_last = records is None
        return self._commands.collect() if records is None else records

    def apply(self, entries: Sequence[Entry]) -> None:
        """Apply committed entries; one step per batch. Raises InvariantError if they do not continue the log. Compaction may have removed batches."""
        before = self._marks.high_watermark
        log_start_before = self._marks.log_start_offset
        kept_before = self.kept
        copy_before = self._appender.copy_state
        rolling = self._rolling
        log = self._group.log
        log.segment_bytes = rolling.limit_bytes
        for entry in entries:
            past = self._marks.high_watermark - entry.base_offset  # a restored state may be from inside a range
            if past and not (entry.index - entry.merged <= self._applied_index and 0 < past <= entry.record_count):
                check(False, f"{self.topic}-{self.index}: {entry!r} does not follow {self._marks.high_watermark}")
            if rolling.applied_bytes + entry.size > rolling.limit_bytes and rolling.applied_bytes:
                self._start_segment()
            if entry.kind == EntryKind.DATA:
                self._apply_data(entry)
            elif entry.kind == EntryKind.COMMAND:
                acted = self._apply_command(entry)
                self._commands.note_applied(entry, acted)
            elif entry.kind == EntryKind.RANGE:
                self._marks.high_watermark = entry.base_offset + entry.record_count
            if self._appender.copy_state.start_offset > self._marks.log_start_offset:
                self._move_log_start(self._appender.copy_state.start_offset)
            self._applied_index = entry.index
            rolling.applied_bytes += entry.size + ENTRY_OVERHEAD_BYTES
        log.applied_index = self._applied_index
        self._appender.on_applied(self._applied_index)
        if self._commands.proposed:
            self._commands.answer(self._applied_index)
        has_moved = self._marks.high_watermark > before or self._marks.log_start_offset > log_start_before
        if has_moved or self.kept is not kept_before or self._appender.copy_state is not copy_before:
            self._waiters.wake()

    def _apply_data(self, entry: Entry) -> None:
        offset = entry.base_offset
        newest_of_entry = -1
        unset = False
        producers = self._producers
        markers: dict[int, MarkerEnd] | None = None
        for base_offset, _, attributes, delta, newest, producer_id, epoch, sequence in stored_batches(entry.chunks):
            if base_offset < offset:
                check(False, f"{self.topic}-{self.index}: {entry!r} holds a batch at {base_offset}, expected {offset} or later")
            offset = base_offset + delta + 1
            if newest <= 0:
                unset = True
            if newest > newest_of_entry:
                newest_of_entry = newest
                if newest > self._max_timestamp:
                    self._max_timestamp = newest
                    self._max_timestamp_offset = base_offset
            if producer_id >= 0:
                if attributes & CONTROL_BIT:
                    markers = markers_of(entry.chunks) if markers is None else markers
                    end = markers.get(base_offset)
                    if end is not None:
                        producers.apply_marker(producer_id, epoch, end, base_offset, newest)
                else:
                    producers.apply(producer_id, epoch, sequence, base_offset, offset - 1, newest, attributes & TRANSACTIONAL_BIT)
        end_offset = entry.base_offset + entry.record_count
        if offset > end_offset:
            check(False, f"{self.topic}-{self.index}: the batches of {entry!r} end at {offset}")
        if unset and has_unset_timestamp(entry.chunks):
            self.survey.end_offset = end_offset
            newest_of_entry = -1
        entry.max_timestamp = newest_of_entry
        self._applied_bytes += entry.size
        if self.shares.number:
            self.shares.count_records(entry.index, entry.size + ENTRY_OVERHEAD_BYTES)
        self._marks.high_watermark = end_offset
        if self._observer is not None:
            self._observer.on_data(entry.chunks)

    def _apply_command(self, entry: Entry) -> bool:
        """Returns False if the command is ignored, because it does not follow the state."""
        command = decode_command(entry.payload())
        if isinstance(command, ShareCommand):
            if not self.shares.number:
                self.shares.count_records(entry.index, self._rolling.applied_bytes)
            return self.shares.apply(command)
        if isinstance(command, CopyState):
            self._apply_copy_state(command)
        elif isinstance(command, TierState):
            if not command.follows(self._marks.tier):
                return False
            self._marks.tier = command
            self._move_log_start(self._marks.log_start_offset)
        elif isinstance(command, Kept):
            self.kept = command
        elif isinstance(command, LogStart):
            self._move_log_start(command.offset)
        else:
            self._producers.expire(command.producer_ids)
        return True

    def _apply_copy_state(self, state: CopyState) -> None:
        """The source's producers are forgotten at the promotion, because this cluster gives out the same ids. Also when the source has deleted
        records that we lack: their markers may have been among them."""
        before, self._appender.copy_state = self._appender.copy_state, state
        if state.keeps_producers:
            return
        if state.phase == PROMOTED != before.phase or state.start_offset > self._marks.high_watermark:
            self._producers.restore({}, TransactionIndex((), self._producers.transactions.aborted))

    def _move_log_start(self, offset: int) -> None:
        marks = self._marks
        marks.log_start_offset = max(marks.log_start_offset, min(offset, marks.high_watermark))
        self._producers.transactions.aborted.trim(marks.local_start_offset)
        if self._max_timestamp_offset < marks.log_start_offset:
            self._max_timestamp_offset = -1  # its batch is deleted; the timestamp is still an upper bound
        if marks.log_start_offset == marks.high_watermark:
            self._max_timestamp = -1
        self._release()

    def _release(self) -> None:
        log = self._group.log
        log.delete_delay_ms = self._appender.config.file_delete_delay_ms
        log.release(self._marks.local_start_offset)

    def _start_segment(self) -> bool:
        """Begin a new segment after the last applied entry. False: after a restart, that entry may be in the middle of a segment."""
        self.shares.roll(self._group.log.first_index)
        # The state serves a log that begins here, which has no record of the transactions that were aborted so far.
        state = AppliedState(self._applied_index, self._encode(TransactionIndex()))
        self._rolling.begun(len(state.data))
        if not self._group.log.start_segment(state):
            return False
        self._context.check_retention(self.group_id)
        return True

    @property
    def max_timestamp(self) -> int:
        """An upper bound of the records' timestamps, -1 if there are none."""
        return self._max_timestamp

    def segments(self) -> Sequence[SegmentSummary]:
        """Return the segments of this replica's log, the active one last."""
        segments = self._group.log.segments()
        return self.survey.corrected(segments) if self.survey.end_offset > self._marks.log_start_offset else segments

    def _newest(self) -> tuple[int, int]:
        """The largest timestamp, and the base offset of the first batch with it (-1: deleted)."""
        timestamp, offset = self.survey.newest
        if timestamp < self._max_timestamp or self.survey.end_offset <= self._marks.log_start_offset:
            return self._max_timestamp, self._max_timestamp_offset
        return timestamp, offset if offset >= self._marks.log_start_offset else -1

    def _end_survey(self) -> None:
        self._max_timestamp, self._max_timestamp_offset = self._newest()  # compaction may have completed headers after they were applied
        self.survey.end_offset = 0
        self._captured = None

    def maybe_start_segment(self, active: SegmentSummary) -> bool:
        """Begin a new segment if `active`, the last of `segments`, is too old or too large, or if all of its records have expired."""
        if active.first_index > self._applied_index or self._group.log.quarantined:
            return False
        emptied = active.first_offset < active.end_offset <= max(self._marks.local_start_offset, self.kept.end_offset)
        is_due = self._rolling.is_due(active, emptied, self._context.wall_time_ms())
        return (is_due or (emptied and self._context.disk_full())) and self._start_segment()  # a full disk needs small segments, too

    def on_leadership(self, leader: bool) -> None:
        if leader:
            self._appender.lead()
            self._commands.lead()
            if self._observer is not None:
                self._observer.on_leadership(True)
        else:
            if self._observer is not None:
                self._observer.on_leadership(False)  # before its appends fail, so that it submits no others
            if self._copy_writer is not None:
                self._copy_writer.close()
                self._copy_writer = None
            self._appender.depose()
            self._group.hasten_commits(False)
            self.shares.depose()
            self._commands.depose()
            self._waiters.wake()

    def on_leader_change(self, leader_node: int, term: int) -> None:
        """Wake the waiting fetches, so that they return the new leader epoch."""
        self._waiters.wake()

    def on_flushed(self) -> None:
        self._appender.on_flushed()

    def on_progress(self) -> None:
        self._appender.on_progress()

    def tick(self, now_ms: int, producers_max: int = PRODUCERS_MAX) -> bool:
        """Returns whether a command waits to be proposed. `now_ms`: the driver's clock. `producers_max`: the longest unused of more expire."""
        return self._appender.tick(now_ms, producers_max)

    def restore(self, state: AppliedState | None) -> int:
        if state is None:
            self._take(empty_state(), b"", 0)
        else:
            own, observed = split_state(state.data)
            self._take(decode_state(own), observed, state.index)
        return self._applied_index

    def capture(self) -> AppliedState:
        if self._captured is None or self._captured.index != self._applied_index:
            self._captured = AppliedState(self._applied_index, self.snapshot())
        return self._captured

    def snapshot(self) -> bytes:
        return self._encode(self._producers.transactions)

    def _encode(self, transactions: TransactionIndex) -> bytes:
        marks = self._marks
        own = self._encoder.encode(
            PartitionState(
                marks.high_watermark,
                marks.log_start_offset,
                self._max_timestamp,
                self._max_timestamp_offset,
                self._producers.applied,
                transactions,
                self.survey.end_offset,
                self.shares.capture(),
                self._appender.copy_state,
                marks.tier,
                self.kept,
            )
        )
        return own if self._observer is None else join_state(own, self._observer.capture())

    def install(self, index: int, data: bytes) -> None:
        """Replace the whole state with a snapshot. Only on replicas that do not lead."""
        check(not self._appender.leading, f"{self.topic}-{self.index}: a leader must not install a snapshot")
        own, observed = split_state(data)
        self._take(decode_state(own), observed, index)
        self._waiters.wake()

    def on_compacted(self, settled: Collection[int]) -> None:
        """Call this just before the log's entries are replaced by compacted ones. `settled`: see `Compaction`."""
        self._producers.transactions.aborted.forget(settled)
        self._group.log.delete_delay_ms = self._appender.config.file_delete_delay_ms  # the log start may not have moved since it was set
        self.compactions += 1
        self._captured = None
        self._reader.forget()

    def _take(self, state: PartitionState, observed: bytes, index: int) -> None:
        check(
            state.high_watermark >= self._marks.high_watermark,
            f"{self.topic}-{self.index}: the high watermark must not decrease to {state.high_watermark}",
        )
        self._marks.high_watermark = state.high_watermark
        self._marks.log_start_offset = state.log_start_offset
        self._max_timestamp = state.max_timestamp
        self._max_timestamp_offset = state.max_timestamp_offset
        self.survey.end_offset = state.survey_end_offset if self._observer is None else 0
        self._producers.restore(state.producers, state.transactions)
        self.shares.restore(state.shares)
        self._appender.copy_state = state.copy
        self._marks.tier = state.tier
        self.kept = state.kept
        self._reader.forget()  # the log may have been replaced too
        self._captured = None
        self._applied_index = index
        self._applied_bytes = 0
        self._applied_from = state.high_watermark
        if self._observer is not None:
            self._observer.restore(observed)

    # broker.partition.api.Partition

    def append(self, records: memoryview, acks: int, done: Callable[[AppendResult], None], connection: str = "", is_first: bool = False) -> None:
        if self._observer is not None:
            done(_INTERNAL)
            return
        self._appender.append(records, acks, done, None, False, self._note_arrival(records, acks, connection, is_first))

    def _note_arrival(self, records: memoryview, acks: int, connection: str, is_first: bool) -> bool:
        """Tell `Resends` of a request, before anything can refuse or delay it. Returns whether it is a resend out of sequence."""
        if len(records) < HEADER_BYTES:
            return False
        producer_id, epoch, sequence = sequence_of(records)
        if producer_id < 0:
            return False
        if acks == 0:
            return True  # such a producer never retries
        sender = (self.group_id, self._group.term, connection, producer_id, epoch)
        if sequence == self._producers.next_sequence(producer_id, epoch):
            self._resends.forget(sender)
            return False
        is_resend = self._resends.note_out_of_sequence(sender, sequence)
        if is_first:
            newcomer = (self.group_id, self._group.term, ANY_NEW_CONNECTION, producer_id, epoch)
            is_resend |= self._resends.note_out_of_sequence(newcomer, sequence)
        return is_resend

    def note_intercepted(self, records: Buffer, connection: str) -> None:
        if len(records) >= HEADER_BYTES:
            producer_id, epoch, sequence = sequence_of(records)
            self._resends.forget_later((self.group_id, self._group.term, connection, producer_id, epoch), sequence)

    def append_transactional(
        self,
        records: memoryview,
        acks: int,
        transactional_id: str,
        add: bool,
        done: Callable[[AppendResult], None],
        connection: str = "",
        is_first: bool = False,
    ) -> None:
        """Like `append`, for a request with a transactional id. The coordinator is asked first if the transaction is not open on this partition yet
        (KIP-890).

        `add`: add the partition to the transaction if necessary (Produce v12 and later).
        """
        size = len(records)
        is_resend = self._note_arrival(records, acks, connection, is_first)
        if size < HEADER_BYTES or not records[ATTRIBUTES_POSITION + 1] & TRANSACTIONAL_BIT or not (self._appender.leading and self._group.serving):
            self._appender.append(records, acks, done, is_resend=is_resend)
            return

        def then(error: ErrorCode, message: str, verification: Verification | None) -> None:
            self._context.pending_bytes_changed(-size)
            if error:
                done(AppendResult(produce_error(error, add), message=message))
            else:
                self._appender.append(records, acks, done, verification, is_resend=is_resend)

        self._context.pending_bytes_changed(size)  # records that wait for the coordinator count as pending
        self._gate.enter(transactional_id, producer_of(records), add, then)

    def enter_transaction(self, transactional_id: str, producer: tuple[int, int], add: bool, then: Then) -> None:
        """Call `then` when it is known whether this partition belongs to the transaction of `producer` = (id, epoch)."""
        self._gate.enter(transactional_id, producer, add, then)

    def describe_producers(self) -> Iterable[ProducerDescription] | ErrorCode:
        """Any replica answers with what it has applied, unless it is damaged."""
        return ErrorCode.KAFKA_STORAGE_ERROR if self._group.log.quarantined else self._producers.describe()

    def append_marker(self, marker: Marker, done: Callable[[AppendResult], None]) -> None:
        """Append the marker that ends a transaction. `done` as for `append_prepared`."""
        writer = self.copy_writer() if self.copy_state.keeps_producers else self._copy_writer
        if writer is not None and writer.holds_markers and self.copy_state.phase != PROMOTED:
            done(AppendResult(ErrorCode.NOT_LEADER_OR_FOLLOWER))
            return
        self._appender.append_marker(marker, done)

    def append_prepared(self, batches: Sequence[bytearray], done: Callable[[AppendResult], None]) -> None:
        """Append the broker's own records (coordinators, markers): whole batches with CRC, without the checks for client batches. All are appended or
        none.

        Calls `done` once: NONE = committed and applied, REQUEST_TIMED_OUT = unknown, NOT_ENOUGH_REPLICAS_AFTER_APPEND after
        `stop_waiting_for_replicas`, any other code = not appended.
        """
        self._appender.append_prepared(batches, done)

    def check_transaction(self, producer_id: int, epoch: int) -> None:
        """Raise KafkaError (INVALID_PRODUCER_EPOCH, INVALID_TXN_STATE) if `append_prepared` would refuse a batch of this producer now."""
        self._appender.check_transaction(producer_id, epoch)

    def stop_waiting_for_replicas(self) -> None:
        """Fail appends that are committed and applied, but still wait for min.insync.replicas."""
        self._appender.stop_waiting_for_replicas()

    def leadership(self) -> tuple[bool, bool]:
        """Return (this replica leads or is about to, it may respond without asking others: see `Group.lease_valid`)."""
        group = self._group
        return group.leader == self._context.node_id, self._appender.leading and group.serving and group.lease_valid()

    def read_index(self, done: Callable[[int], None]) -> None:
        self._group.read_index(done)

    def propose(self, command: Command | MakeCommand, done: CommandDone | None = None) -> None:
        """See `broker.partition.api.Partition.propose`."""
        self._commands.propose(command, done)

    def advance_log_start(self, offset: int, done: Callable[[ErrorCode, int], None]) -> None:
        """DeleteRecords: delete everything below `offset` (-1: all committed records). Calls done(error, log start offset) after commit."""
        self._appender.advance_log_start(offset, done)

    def read(
        self, offset: int, max_bytes: int, current_leader_epoch: int, read_committed: bool, min_one: bool, done: Callable[[ReadResult], None]
    ) -> None:
        self._reader.read(offset, max_bytes, current_leader_epoch, read_committed, min_one, done)

    def read_replica(
        self, offset: int, max_bytes: int, current_leader_epoch: int, read_committed: bool, min_one: bool, done: Callable[[ReadResult], None]
    ) -> None:
        self._reader.read(offset, max_bytes, current_leader_epoch, read_committed, min_one, done, as_follower=not self._group.serving)

    def redirect(self, offset: int, current_leader_epoch: int, brokers: Collection[int]) -> ReadResult | None:
        return self._reader.redirect(offset, current_leader_epoch, brokers)

    def available_bytes(self, offset: int) -> int:
        """Estimated from the mean record size since the start, or else in the whole log. At least 1 if there are records."""
        records = self._marks.high_watermark - offset
        if records <= 0:
            return 0
        counted = self._marks.high_watermark - self._applied_from
        if counted:
            return max(records, records * self._applied_bytes // counted)
        stored = max(self._marks.high_watermark - self._marks.local_start_offset, records)
        return max(records, records * self._group.log.size_bytes // stored)

    def add_waiter(self, waiter: Callable[[], None]) -> None:
        self._waiters.add(waiter)

    def remove_waiter(self, waiter: Callable[[], None]) -> None:
        self._waiters.remove(waiter)

    def list_offset(
        self, timestamp_ms: int, current_leader_epoch: int, read_committed: bool, done: Callable[[ErrorCode, int, int, int], None]
    ) -> None:
        """A new leader that does not know its high watermark yet returns OFFSET_NOT_AVAILABLE, never offset 0 (KIP-207)."""
        error = self._reader.fenced(current_leader_epoch)
        group, marks = self._group, self._marks
        if error is ErrorCode.NOT_LEADER_OR_FOLLOWER and not group.serving and group.leader == self._context.node_id:
            error = ErrorCode.OFFSET_NOT_AVAILABLE
        if error is not ErrorCode.NONE:
            done(error, -1, -1, -1)
        elif timestamp_ms == LATEST:
            done(ErrorCode.NONE, -1, self.last_stable_offset if read_committed else marks.high_watermark, group.term)
        elif timestamp_ms in (EARLIEST, EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING_UPLOAD):
            offset = self._boundary(timestamp_ms)
            done(ErrorCode.NONE, -1, offset, self.epoch_at(offset))
        elif (timestamp_ms >= 0 or timestamp_ms == MAX_TIMESTAMP) and self.survey.delays_seeks:

            def again(succeeded: bool) -> None:
                if succeeded:
                    self.list_offset(timestamp_ms, current_leader_epoch, read_committed, done)
                else:
                    done(ErrorCode.KAFKA_STORAGE_ERROR, -1, -1, -1)

            self.survey.step(group, again)
        elif timestamp_ms < 0 and timestamp_ms != MAX_TIMESTAMP:
            done(ErrorCode.INVALID_REQUEST, -1, -1, -1)
        else:
            search_tiers(marks, self._context.remote, timestamp_ms, partial(self._search_disk, timestamp_ms, read_committed), done)

    def _boundary(self, which: int) -> int:
        marks = self._marks
        if which in (EARLIEST, EARLIEST_LOCAL):
            return marks.log_start_offset if which == EARLIEST else marks.local_start_offset
        end = marks.tier.end_offset
        return end - 1 if which == LATEST_TIERED or not (end or self.config.tiered) else max(end, marks.log_start_offset)

    def _search_disk(self, timestamp_ms: int, read_committed: bool, done: Callable[[ErrorCode, int, int, int], None]) -> None:
        if not self._group.serving:
            done(ErrorCode.NOT_LEADER_OR_FOLLOWER, -1, -1, -1)
        elif timestamp_ms == MAX_TIMESTAMP:
            self._search(read_committed, done).newest(*self._newest())
        elif timestamp_ms > self._newest()[0]:
            done(ErrorCode.NONE, -1, -1, -1)
        else:
            self._search(read_committed, done).by_time(timestamp_ms, self.survey.first_offset_at(timestamp_ms))

    def _search(self, read_committed: bool, done: Callable[[ErrorCode, int, int, int], None]) -> OffsetSearch:
        marks = self._marks
        end = self.last_stable_offset if read_committed else marks.high_watermark
        return OffsetSearch(self._group, (marks.local_start_offset, end, marks.high_watermark), self._context.max_decompressed_bytes, done)

    def epochs(self) -> list[tuple[int, int]]:
        """Return (leader epoch, first offset) for both tiers."""
        remote = self._marks.tier.epochs
        last = remote[-1][0] if remote else -1
        return list(remote) + [(term, first_offset) for term, _, first_offset in self._group.log.term_runs() if term > last]

    def epoch_at(self, offset: int) -> int:
        """Return the leader epoch in which the offset was written, or -1."""
        epoch = -1
        for term, first_offset in self.epochs():
            if first_offset > offset:
                break
            epoch = term
        return epoch

    def end_of_epoch(self, current_leader_epoch: int, leader_epoch: int) -> tuple[ErrorCode, int, int]:
        """KIP-320. The current epoch ends at the high watermark, because nothing above it is visible to clients. (-1, -1) = unknown.

        An epoch whose records are all deleted ends at the log start, as in Kafka: more is not known.
        """
        error = self._reader.fenced(current_leader_epoch)
        if error is not ErrorCode.NONE:
            return error, -1, -1
        marks = self._marks
        if leader_epoch == self._group.term:
            return ErrorCode.NONE, leader_epoch, marks.high_watermark
        if leader_epoch < 0 or leader_epoch > self._group.term:
            return ErrorCode.NONE, -1, -1
        found = leader_epoch
        for term, first_offset in self.epochs():
            if term > leader_epoch:
                return ErrorCode.NONE, found, max(marks.log_start_offset, min(first_offset, marks.high_watermark))
            found = term
        return ErrorCode.NONE, found, marks.high_watermark
