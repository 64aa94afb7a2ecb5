"""Runs the operations of one coordinator partition and writes their records to the partition's log.

An operation returns (records, response). The response is sent when the records are committed and applied. Only `Machine.replay` changes replicated
state.

Operations of the same key (a group, a transactional id) run one after the other: the next one starts when the records of the previous one are applied
or known to be lost. `shared` operations are the exception: they do not wait for each other, because they read nothing that a shared operation writes.
One append per partition is in flight; operations that arrive meanwhile are written with the next append.

An unexpected exception ends only its own operation: it is logged, the client gets UNKNOWN_SERVER_ERROR and the next operation of the key runs. If
`run` raised it, nothing is written.

Followers replay records as they apply them, so a new leader can respond at once. When leadership is lost, appends in flight have an unknown result
(LostError) and waiting operations were not written. Clients get NOT_COORDINATOR in both cases and retry. Loop thread only; no asyncio.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar

from broker.coordinator.runtime.backlog import Backlog
from broker.coordinator.runtime.machine import NO_PRODUCER, OPERATION_BYTES_MAX, Applied, LostError, Machine, Outcome, WallTime
from broker.coordinator.runtime.renewal import Renewal
from broker.io.steps import CHANGE, TURN
from broker.memory import waiting_request_bytes
from broker.partition.api import AppendResult
from broker.partition.observer import ObservedLog
from chronik._base.errors import DamageError, check
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.records.batch import CONTROL_BIT, HEADER, HEADER_BYTES, LOG_OVERHEAD_BYTES, TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import OpenBatch, Record
from raft.api import Clock
from wal.entry import Buffer

logger = logging.getLogger("chronik_cluster")

GATHER_BYTES = 128 * 1024
"""Size of an append. Its records are applied at once, and take some 10 ms."""
APPENDED_TOGETHER_MAX = 200
"""Operations that are written together, and get their responses in the same turn of the event loop."""
RUN_PER_TURN = TURN // CHANGE
"""Waiting operations of a key that run in one turn of the event loop."""
REPLICAS_WAIT_MS = 2_500
"""An append that is committed but not on min.insync.replicas fails after one to two of these intervals (Kafka: offsets.commit.timeout.ms, 5 s)."""
_RECORD_OVERHEAD_BYTES: Final = 32
_KEY_LOGGED = 100
_NO_ERROR: Final = ErrorCode.NONE

R = TypeVar("R")


class _Operation(NamedTuple):
    key: str
    run: Callable[[], Outcome[Any]]
    done: Callable[[Any], None]
    failed: Callable[[KafkaError], None]
    shared: bool
    size_bytes: int


class _Gathered(NamedTuple):
    operation: _Operation
    outcome: Outcome[Any]
    size: int


class _Lock:
    """The state of one key: how many operations have records in flight, whether the last of them is exclusive, and the waiting operations. Records
    are applied in the order of the operations, so an exclusive operation ends after all that were written before it."""

    __slots__ = ("chained", "draining", "exclusive", "queue", "writing")

    def __init__(self) -> None:
        self.writing = 0
        self.chained = 0  # those of `writing` with a chained outcome
        self.exclusive = False
        self.draining = False
        self.queue: deque[_Operation] = deque()

    def admits(self, shared: bool) -> bool:
        return self.writing == 0 or (shared and not self.exclusive)


class Shard:
    """One coordinator partition on this broker, whether it leads or not. Also the partition's observer (`broker.partition.observer.Observer`).

    Invariant: operations run, and records are in flight, only between `lead` and `depose` of the machine.
    """

    __slots__ = (
        "_clock",
        "_gathered",
        "_in_flight",
        "_leading",
        "_locks",
        "_log",
        "_paused",
        "_renew_at_bytes",
        "_resuming",
        "_scheduled",
        "_timer_set",
        "_wall_time_ms",
        "_written_bytes",
        "backlog",
        "coming_bytes",
        "index",
        "loading",
        "machine",
    )

    def __init__(self, index: int, machine: Machine, clock: Clock, wall_time_ms: WallTime, backlog: Backlog | None = None) -> None:
        self.backlog = backlog or Backlog()
        self.coming_bytes = 0  # growth of the state by records that are not applied yet
        self.index = index
        self.loading = False  # set by a machine that needs more turns of the event loop after `lead`
        self.machine = machine
        self._clock = clock
        self._wall_time_ms = wall_time_ms
        self._log: ObservedLog | None = None
        self._leading = False
        self._locks: dict[str, _Lock] = {}
        self._gathered: deque[_Gathered] = deque()
        self._in_flight: list[_Gathered] = []
        self._paused: deque[_Gathered] = deque()
        self._scheduled = self._resuming = self._timer_set = False
        self._written_bytes = self._renew_at_bytes = 0

    def attach(self, log: ObservedLog) -> None:
        self._log = log

    def on_data(self, chunks: Sequence[Buffer]) -> None:
        """Replay the batches of a committed data entry."""
        data = memoryview(chunks[0] if len(chunks) == 1 else b"".join(chunks))
        position = 0
        while position < len(data):
            if len(data) - position < HEADER_BYTES:
                raise DamageError(f"coordinator partition {self.index}: {len(data) - position} bytes after the last batch are not a batch")
            fields = HEADER.unpack_from(data, position)
            size = fields[1] + LOG_OVERHEAD_BYTES
            if not HEADER_BYTES <= size <= len(data) - position:
                raise DamageError(f"coordinator partition {self.index}: a batch of {size} bytes, but only {len(data) - position} are left")
            self._replay_batch(data[position : position + size], fields[5], fields[9], fields[10])
            position += size

    def _replay_batch(self, batch: memoryview, attributes: int, producer_id: int, producer_epoch: int) -> None:
        machine = self.machine
        if attributes & CONTROL_BIT:
            for record in OpenBatch(batch):
                if record.key is not None and len(record.key) >= 4 and record.key[2:4] in (b"\x00\x00", b"\x00\x01"):
                    machine.replay_marker(producer_id, producer_epoch, record.key[2:4] == b"\x00\x01")
            return
        if not attributes & TRANSACTIONAL_BIT:
            producer_id = producer_epoch = -1
        for offset, timestamp_ms, key, value, headers in OpenBatch(batch):
            machine.replay(Applied(offset, timestamp_ms, key, value, headers, producer_id, producer_epoch))

    def on_leadership(self, leading: bool) -> None:
        """Operations start after `machine.lead` and stop before the partition fails the appends in flight."""
        if leading == self._leading:
            return
        self._leading = leading
        if leading:
            check(not self._in_flight, f"coordinator partition {self.index} became leader while an earlier append is in flight")
            check(self._log is not None, f"coordinator partition {self.index} became leader before its log was attached")
            self.machine.lead(self._log.leader_epoch if self._log is not None else 0)
            return
        never_written = [item.operation for item in (*self._gathered, *self._paused)]
        records_bytes = sum(item.size for item in self._gathered)
        for lock in self._locks.values():
            never_written.extend(lock.queue)
        self.coming_bytes -= sum(item.outcome.growth_bytes for item in (*self._gathered, *self._paused))
        self._locks.clear()
        self._gathered.clear()
        self._paused.clear()
        self.backlog.memory.add(-sum(operation.size_bytes for operation in never_written) - records_bytes)
        self.machine.depose()
        for operation in never_written:
            self._fail(operation, KafkaError(ErrorCode.NOT_COORDINATOR, "this broker is no longer the coordinator; nothing was written"))

    def capture(self) -> bytes:
        return self.machine.capture()

    def restore(self, data: bytes) -> None:
        self.machine.restore(data)

    def may_trim(self) -> bool:
        """See `Observer`. Without this limit, copies that fill whole segments would be copied for ever."""
        return self._written_bytes >= self._renew_at_bytes

    def renew(self, offset: int, done: Callable[[bool], None]) -> None:
        def ended(ok: bool) -> None:
            if ok and renewal.written_bytes:
                self._renew_at_bytes = self._written_bytes + renewal.written_bytes
            done(ok)

        renewal = Renewal(self.machine, self.submit, self._clock, offset, ended)
        renewal.run()

    def refusal(self) -> ErrorCode:
        """Return NONE if this shard may respond, NOT_COORDINATOR (the client must find the coordinator again) or COORDINATOR_LOAD_IN_PROGRESS
        (retry)."""
        leads, serves = self._log.leadership() if self._log is not None else (False, False)
        if serves and self._leading and not self.loading:
            return _NO_ERROR
        return ErrorCode.COORDINATOR_LOAD_IN_PROGRESS if leads else ErrorCode.NOT_COORDINATOR

    def confirm(self, done: Callable[[bool], None]) -> None:
        """Call `done` with whether a majority has confirmed, after this call, that no other coordinator has taken over."""
        if self._log is None:
            done(False)
        else:
            self._log.read_index(lambda index: done(index >= 0))

    @property
    def leading(self) -> bool:
        """Whether this shard leads. `refusal` says whether it may respond."""
        return self._leading

    def submit(
        self,
        key: str,
        run: Callable[[], Outcome[R]],
        done: Callable[[R], None],
        failed: Callable[[KafkaError], None],
        shared: bool = False,
        request_bytes: int = 0,
    ) -> None:
        """Run an operation when its turn comes. Then call exactly one of `done(response)`, when its records are applied, and `failed(error)`.

        `run` changes replicated state only through its records. An operation without records ends at once. A KafkaError raised by `run` or `done`
        goes to `failed`. Any other exception is logged, and `failed` gets UNKNOWN_SERVER_ERROR.
        `request_bytes`: size of the client's request, which the callbacks keep alive.
        """
        error = self.refusal()
        if error is not _NO_ERROR:
            failed(KafkaError(error))
            return
        operation = _Operation(key, run, done, failed, shared, waiting_request_bytes(max(request_bytes, len(key))))
        lock = self._locks.get(key)
        if not self.backlog.admits(operation.size_bytes, lock.writing + len(lock.queue) if lock is not None else 0):
            failed(KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, "too many requests are waiting for the coordinators of this broker; try again"))
            return
        if lock is None:
            lock = self._locks[key] = _Lock()
        elif lock.draining or lock.queue or not lock.admits(shared):
            self.backlog.memory.add(operation.size_bytes)
            lock.queue.append(operation)
            return
        lock.draining = True
        self._run(lock, operation)
        self._drain(key, lock)

    def _run(self, lock: _Lock, operation: _Operation) -> None:
        try:
            outcome = operation.run()
            size = sum(_RECORD_OVERHEAD_BYTES + len(w.key) + len(w.value or b"") for w in outcome.records)
            if size > OPERATION_BYTES_MAX:
                raise KafkaError(ErrorCode.MESSAGE_TOO_LARGE, f"the change needs {size} bytes in one batch; the limit is {OPERATION_BYTES_MAX}")
        except KafkaError as error:
            self._fail(operation, error)
            return
        except Exception as unexpected:  # noqa: BLE001 - only this operation fails
            self._fail_unexpected(operation, unexpected)
            return
        if not outcome.records and not outcome.again and not (outcome.chained and lock.chained):
            self._finish(operation, outcome.response)
            return
        self.backlog.memory.add(operation.size_bytes + size)
        self.coming_bytes += outcome.growth_bytes
        self._written_bytes += size
        lock.writing += 1
        lock.chained += outcome.chained
        lock.exclusive = not operation.shared or outcome.exclusive
        if outcome.records or outcome.chained:
            self._gathered.append(_Gathered(operation, outcome, size))
            self._maybe_append()
        else:
            self._paused.append(_Gathered(operation, outcome, 0))
            self._maybe_resume()

    def _maybe_resume(self) -> None:
        if self._paused and not self._resuming:
            self._resuming = True
            self._clock.call_soon(self._resume)

    def _resume(self) -> None:
        """Continue one operation whose last step had no records. It waits for no append."""
        self._resuming = False
        if self._paused:
            self._settle(self._paused.popleft(), None)
        self._maybe_resume()

    def _finish(self, operation: _Operation, response: Any) -> None:
        try:
            operation.done(response)
        except KafkaError as error:
            self._fail(operation, error)
        except Exception as unexpected:  # noqa: BLE001 - as in `_run`
            self._fail_unexpected(operation, unexpected)

    def _fail(self, operation: _Operation, error: KafkaError) -> None:
        try:
            operation.failed(error)
        except Exception as unexpected:  # noqa: BLE001 - as in `_run`
            self._report(f"{operation.key[:_KEY_LOGGED]!r}: the error {error.code.name} could not be returned", unexpected)

    def _fail_unexpected(self, operation: _Operation, error: Exception) -> None:
        self._report(f"{operation.key[:_KEY_LOGGED]!r}: operation failed; the client gets UNKNOWN_SERVER_ERROR", error)
        self._fail(operation, KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, "unexpected error in the coordinator; see the broker's log"))

    def _report(self, text: str, error: Exception) -> None:
        logger.error("unexpected error in coordinator partition %d: %s", self.index, text, exc_info=error)

    def _drain(self, key: str, lock: _Lock) -> None:
        """Run waiting operations until one must keep waiting, RUN_PER_TURN in each turn of the event loop.

        The caller has set `lock.draining`, so that new operations queue behind them.
        """
        for _ in range(RUN_PER_TURN):
            if not self._may_run(lock):
                break
            self.backlog.memory.add(-lock.queue[0].size_bytes)
            self._run(lock, lock.queue.popleft())
        if self._locks.get(key) is not lock:
            return  # leadership was lost, which has ended all operations
        if self._may_run(lock):
            self._clock.call_soon(partial(self._drain_more, key, lock))
            return
        lock.draining = False
        if not lock.queue and not lock.writing:
            del self._locks[key]

    def _may_run(self, lock: _Lock) -> bool:
        """Whether the next waiting operation may run."""
        return bool(lock.queue) and self._leading and lock.admits(lock.queue[0].shared)

    def _drain_more(self, key: str, lock: _Lock) -> None:
        if self._locks.get(key) is lock:
            self._drain(key, lock)

    def _maybe_append(self) -> None:
        if self._gathered and not self._in_flight and not self._scheduled:
            self._scheduled = True
            self._clock.call_soon(self._append)  # other requests of this turn of the loop share the append

    def _append(self) -> None:
        self._scheduled = False
        log = self._log
        if self._in_flight or not self._gathered or not self._leading or log is None:
            return
        taken: list[_Gathered] = []
        refused: list[tuple[_Gathered, KafkaError]] = []
        size = 0
        while self._gathered and len(taken) < APPENDED_TOGETHER_MAX and (not taken or size + self._gathered[0].size <= GATHER_BYTES):
            item = self._gathered.popleft()
            fenced = _transaction_error(log, item.outcome.producer)
            if fenced is not None:
                refused.append((item, fenced))
                continue
            taken.append(item)
            size += item.size
            if item.outcome.again:
                break  # the next steps of all taken operations run in one turn
        self._in_flight = taken
        try:
            batches = self._batches(taken)
        except Exception as error:  # noqa: BLE001 - as in `_run`
            self._report(f"the records of {len(taken)} operations could not be encoded; nothing was written", error)
            self._appended(AppendResult(ErrorCode.UNKNOWN_SERVER_ERROR))
        else:
            if batches:
                self._watch()
                log.append_prepared(batches, self._appended)
            elif taken:
                self._appended(AppendResult(ErrorCode.NONE))
        for item, fenced in refused:
            self._settle(item, fenced)

    def _watch(self) -> None:
        if not self._timer_set:
            self._timer_set = True
            self._clock.call_later(REPLICAS_WAIT_MS, partial(self._check_in_flight, self._in_flight))

    def _check_in_flight(self, taken: Sequence[_Gathered]) -> None:
        """An append that is in flight for a whole interval lacks in-sync replicas or a majority. Without a majority this replica is deposed soon."""
        self._timer_set = False
        if self._in_flight is taken and self._log is not None:
            self._log.stop_waiting_for_replicas()
        if self._in_flight:
            self._watch()

    def _batches(self, taken: Sequence[_Gathered]) -> list[bytearray]:
        """Consecutive operations outside transactions share a batch. Each transactional operation has its own."""
        now_ms = self._wall_time_ms()
        batches: list[bytearray] = []
        plain: list[Record] = []
        for _, outcome, _ in taken:
            records = [Record(0, now_ms, write.key, write.value, write.headers) for write in outcome.records]
            if outcome.producer == NO_PRODUCER:
                plain += records
                continue
            if plain:
                batches.append(build_batch(plain))
                plain = []
            batches.append(build_batch(records, producer=(*outcome.producer, -1), attributes=TRANSACTIONAL_BIT))
        if plain:
            batches.append(build_batch(plain))
        return batches

    def _appended(self, result: AppendResult) -> None:
        taken, self._in_flight = self._in_flight, []
        error = _error_of(result)
        for item in taken:
            self._settle(item, error)
        if error is not None:
            self._fail_chains({item.operation.key for item in taken if item.outcome.chained}, error)
        self._maybe_append()

    def _fail_chains(self, keys: set[str], error: KafkaError) -> None:
        gathered, self._gathered = self._gathered, deque()
        broken: deque[_Gathered] = deque()
        for item in gathered:
            (broken if item.outcome.chained and item.operation.key in keys else self._gathered).append(item)
        for item in broken:
            self._settle(item, error)

    def _settle(self, item: _Gathered, error: KafkaError | None) -> None:
        """Send the response of an operation whose records are applied, refused or lost, and run the operations that waited for it."""
        operation, outcome, records_bytes = item
        self.coming_bytes -= outcome.growth_bytes
        self.backlog.memory.add(-operation.size_bytes - records_bytes)
        lock = self._locks.get(operation.key)  # None: leadership was lost
        continues = lock is not None and lock.draining  # in the next turn of the event loop
        if lock is not None:
            lock.writing -= 1
            lock.chained -= outcome.chained
            if lock.writing == 0:
                lock.exclusive = False
            lock.draining = True
        if error is not None:
            self._fail(operation, error)
        elif not outcome.again:
            self._finish(operation, outcome.response)
        elif lock is None:
            self._fail(operation, KafkaError(ErrorCode.NOT_COORDINATOR, "this broker is no longer the coordinator; the change is not complete"))
        else:
            self.backlog.memory.add(operation.size_bytes)
            lock.queue.appendleft(operation)
        if lock is not None and not continues:
            self._drain(operation.key, lock)


def _transaction_error(log: ObservedLog, producer: tuple[int, int]) -> KafkaError | None:
    """Return the error with which the partition would refuse this producer's records now. It would refuse the whole append."""
    if producer == NO_PRODUCER:
        return None
    try:
        log.check_transaction(*producer)
    except KafkaError as error:
        return error
    return None


def _error_of(result: AppendResult) -> KafkaError | None:
    """Map errors of the partition to those of a coordinator, as Kafka's CoordinatorRuntime does. Retriable errors stay retriable."""
    match result.error:
        case ErrorCode.NONE:
            return None
        case ErrorCode.REQUEST_TIMED_OUT:
            return LostError(ErrorCode.NOT_COORDINATOR, "leadership was lost before the commit was confirmed; the change may or may not be committed")
        case ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND:
            return LostError(ErrorCode.COORDINATOR_NOT_AVAILABLE, result.message)
        case ErrorCode.NOT_LEADER_OR_FOLLOWER:
            return KafkaError(ErrorCode.NOT_COORDINATOR, "this broker is no longer the coordinator; nothing was written")
        case _:
            return KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, result.message or result.error.name)
