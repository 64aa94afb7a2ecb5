"""One share group in one partition, on its leader: hands out records, oldest first, and ends locks and delays on time. No asyncio."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from broker.errors import ErrorCode, KafkaError
from broker.io.timer_wheel import Slot
from broker.partition.partition import Partition
from broker.partition.shares import Progress, Run
from broker.partition.waiters import FetchWaiters
from broker.shares.acknowledgements import Acknowledgement, Verdict
from broker.shares.context import BLOCKED, LOST, ShareContext
from broker.shares.ledger import Ledger
from broker.shares.loading import Loader
from broker.shares.settings import ShareSettings
from broker.shares.window import Window

TICK_MS = 250
IDLE_MS = 2_000
"""Windows are dropped when nothing was delivered from them for this long."""
RUNS_PER_TURN = 1_000
READ_COST = RUNS_PER_TURN // 4


class Demand:
    """What is left of the limits of one ShareFetch. `exact`: batches are divided to keep to `records` (KIP-1206)."""

    __slots__ = ("empty", "exact", "member", "records", "size_bytes")

    def __init__(self, member: str, records: int, size_bytes: int, exact: bool) -> None:
        self.member = member
        self.records = records
        self.size_bytes = size_bytes
        self.exact = exact
        self.empty = True


class Acquired(NamedTuple):
    first: int
    stop: int
    delivery: int


class Delivery:
    """`batches` may contain more records than are `acquired`. `stop`: the offset after the last batch."""

    __slots__ = ("acquired", "batches", "stop")

    def __init__(self) -> None:
        self.acquired: list[Acquired] = []
        self.batches: list[memoryview] = []
        self.stop = 0


class Owner(Protocol):
    """Implemented by `PartitionQueues`."""

    partition: Partition
    context: ShareContext
    waiters: FetchWaiters

    def write(self, group: str, done: Callable[[ErrorCode], None] | None = None) -> None: ...

    def room(self, queue: Queue) -> int: ...


class Queue:
    """`open`: its start offset is committed, and it was neither replaced nor deposed. `_blocked`: a fetch has met a limit."""

    def __init__(self, group: str, stored: Progress, owner: Owner) -> None:
        self.group = group
        self.partition = owner.partition
        self.ledger = Ledger(stored, owner.context.counts)
        self.open = False
        self._owner = owner
        self._context = owner.context
        self._loader = Loader(owner.partition, owner.context, owner.waiters.wake)
        self._blocked = False
        self._trimmed_offset = 0
        self._used_ms = self._tick_ms = 0
        self._timer: Slot | None = None

    def close(self) -> None:
        self.open = False
        self._loader.close()
        if self._timer is not None:
            self._timer.pop(self._tick, None)

    @property
    def loading(self) -> bool:
        return self._loader.busy

    def position(self) -> tuple[int, int]:
        """(first unfinished offset, number of unfinished offsets)."""
        log_start = self.partition.log_start_offset
        end = max(self.ledger.end_offset, log_start)
        spans = [(max(run.first, log_start), run.stop) for run in self.ledger.runs.values() if run.stop > log_start]
        lag = max(self.partition.high_watermark - end, 0) + sum(stop - first for first, stop in spans)
        return min(spans)[0] if spans else end, lag

    def available_bytes(self) -> int:
        run = self.ledger.next_ready()
        return self.partition.available_bytes(self.ledger.end_offset if run is None else run.first)

    # Delivery

    def take(self, demand: Demand) -> Delivery:
        """Lock records for a member. If there are none, the owner's waiters or the partition's are woken when there may be. Raises KafkaError."""
        context, ledger, loader = self._context, self.ledger, self._loader
        if loader.error:
            error, loader.error = loader.error, ErrorCode.NONE
            raise KafkaError(error)
        if context.node.journal_full():
            return Delivery()  # they could not be acknowledged, and would use up their deliveries
        settings = context.settings(self.group)
        self.trim()
        ledger.end_delays(context.wall_time_ms())
        delivery = Delivery()
        effort = 0
        while demand.records > 0 and (cost := self._step(demand, delivery, settings)):
            effort += cost
            if effort >= RUNS_PER_TURN:
                context.clock.call_soon(self._owner.waiters.wake)
                break
        if effort:
            self._used_ms = context.clock.now_ms()
        self._arm()
        return delivery

    def _step(self, demand: Demand, delivery: Delivery, settings: ShareSettings) -> int:
        """Returns its cost, 0 if nothing more can be done now."""
        ledger, loader = self.ledger, self._loader
        if ledger.locked_records >= settings.locks_max:
            self._blocked = True
            return 0
        run = ledger.next_ready()
        if run is None:
            return self._admit(settings)
        window = loader.find(run.first)
        existing = max(self.partition.log_start_offset, run.first if window is None else window.next_offset(run.first))
        if existing > run.first:
            ledger.skip(existing)
            self._owner.write(self.group)
            return 1
        if window is not None:
            return int(self._hand_out(run, window, demand, delivery, settings))
        if loader.busy or loader.error:
            return 0
        loader.read_old(run)
        return READ_COST

    def _admit(self, settings: ShareSettings) -> int:
        """A step towards new records."""
        ledger, loader, partition = self.ledger, self._loader, self.partition
        if ledger.end_offset >= (partition.last_stable_offset if settings.read_committed else partition.high_watermark):
            return 0
        room = min(self._owner.room(self), RUNS_PER_TURN // 2)
        if room <= 0:
            self._blocked = True
            text = (
                "share group %r gets no new records of %s-%d: too many are delayed or wait for the dead-letter topic (docs/guides/queues.md#limits)"
            )
            self._context.report(BLOCKED, text, self.group, partition.topic, partition.index)
            return 0
        window = loader.new
        if window is None or not window.covers(ledger.end_offset):
            if loader.busy or loader.error:
                return 0
            loader.read_new(ledger.end_offset, settings.read_committed)
            return READ_COST
        count = min(room, len(window.runs))
        for _ in range(count):
            ledger.admit(window.runs.popleft())
        if not window.runs:
            ledger.end_offset = window.stop
        if ledger.next_ready() is None:
            self._owner.write(self.group)  # no acknowledgement will carry this progress
        return count + 1

    def _hand_out(self, run: Run, window: Window, demand: Demand, delivery: Delivery, settings: ShareSettings) -> bool:
        """Lock the beginning of `run`, if the request has room for it."""
        count = min(demand.records, settings.locks_max - self.ledger.locked_records, run.stop - run.first)
        suspect = settings.is_suspect(run.deliveries)
        if suspect:
            if not demand.empty:
                return False
            count = 1 if run.deliveries + 1 >= settings.deliveries_max else (count + 1) // 2
        if run.first >= delivery.stop:
            place = window.place_of(run.first)
            last = window.last_place(place, run.first + count, demand.size_bytes)
            if last < place and not demand.empty:
                demand.records = 0  # the response is full, so further partitions need not be read
                return False
            last = max(last, place)  # the first batch may be larger than the limit (KIP-74)
            delivery.batches.append(window.batches(place, last))
            delivery.stop = window.stops[last]
            demand.size_bytes -= len(delivery.batches[-1])
        stop = min(delivery.stop, run.first + count if suspect or demand.exact else run.stop)
        self.ledger.lock(demand.member, stop, self._context.clock.now_ms() + settings.lock_ms)
        delivery.acquired.append(Acquired(run.first, stop, run.deliveries + 1))
        demand.records = 0 if suspect else demand.records - (stop - run.first)
        demand.empty = False
        return True

    # Changes that are replicated

    def acknowledge(self, member: str, acknowledgements: Sequence[Acknowledgement], done: Callable[[ErrorCode], None]) -> None:
        """Raises KafkaError, or calls `done` once: with NONE when the result is committed."""
        context = self._context
        if context.node.journal_full():
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "The disk is full; nothing was acknowledged.")
        self.ledger.acknowledge(member, acknowledgements, context.settings(self.group), context.clock.now_ms(), context.wall_time_ms())
        if all(one.verdict == Verdict.RENEW for one in acknowledgements):
            done(ErrorCode.NONE)
        else:
            self._changed(done)

    def abandon(self, member: str) -> None:
        if self.ledger.abandon(member, self._context.settings(self.group), self._context.wall_time_ms()):
            self._changed()

    def bury(self, spans: Sequence[tuple[int, int]]) -> None:
        """See `Ledger.bury`."""
        if self.open:
            for first, stop in spans:
                self.ledger.bury(first, stop)
            self._changed()

    def trim(self) -> None:
        if self._trimmed_offset < self.partition.log_start_offset:
            self._trimmed_offset = self.partition.log_start_offset
            if self.ledger.trim(self._trimmed_offset):
                text = "share group %r has lost unfinished records of %s-%d: offsets below %d were deleted; check the topic's retention"
                self._context.report(LOST, text, self.group, self.partition.topic, self.partition.index, self._trimmed_offset)
                self._owner.write(self.group)

    def _changed(self, done: Callable[[ErrorCode], None] | None = None) -> None:
        self._owner.write(self.group, done)
        self._arm()
        if self._blocked or self.ledger.next_ready() is not None:
            self._blocked = False
            self._owner.waiters.wake()

    # Time

    def _arm(self) -> None:
        """An idle queue has no timer."""
        context, loader = self._context, self._loader
        delays = [TICK_MS] if self.ledger.locks or loader.busy or loader.new or loader.old else []
        if (due_ms := self.ledger.next_due_ms()) is not None:
            delays.append(due_ms - context.wall_time_ms())
        if not delays:
            return
        tick_ms = context.clock.now_ms() + min(delays)
        if self._timer is not None:
            if self._tick_ms <= tick_ms:
                return
            self._timer.pop(self._tick, None)
        self._tick_ms, self._timer = tick_ms, context.wheel.add(min(delays), self._tick)

    def _tick(self) -> None:
        self._timer = None
        context, ledger = self._context, self.ledger
        now_ms, wall_ms = context.clock.now_ms(), context.wall_time_ms()
        if ledger.expire(context.settings(self.group), now_ms, wall_ms):
            self._changed()
        ledger.end_delays(wall_ms)
        if now_ms - self._used_ms >= IDLE_MS and not self._loader.busy:
            self._loader.drop()
        if ledger.next_ready() is not None:
            self._owner.waiters.wake()
        self._arm()
