"""One share group in one partition, on its leader: hands out records, oldest first, and ends locks and delays on time. No asyncio."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Protocol

from broker.io.timer_wheel import Slot
from broker.partition.partition import Partition
from broker.partition.runs import NEVER, Run
from broker.partition.shares import Progress
from broker.partition.waiters import FetchWaiters
from broker.shares.acknowledgements import Acknowledgement
from broker.shares.context import BLOCKED, EXPIRED, LOST, UNREADABLE, ShareContext
from broker.shares.delivery import Acquired, Delivery, Demand
from broker.shares.jobs import Jobs, Position
from broker.shares.keys import KeyReader
from broker.shares.ledger import RUNS_PER_STEP, Ledger
from broker.shares.letter_book import LetterWindow, is_book
from broker.shares.limits import KeyRule, Limits
from broker.shares.lines import Lines
from broker.shares.loading import READ_COST, READS_MAX, Loader
from broker.shares.order import KeyOrder, Services
from broker.shares.pace import Pace
from broker.shares.permits import AskForCredit
from broker.shares.reporting import Reporter
from broker.shares.revoked import Revoked
from broker.shares.settings import ShareSettings
from broker.shares.window import Window
from chronik._jobs.delays import DELIVER_AT
from chronik._jobs.obstacles import Obstacle
from chronik._jobs.queries import ActionResult, JobAction
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.sharing import NO_DELAY, RECLAIM_MS, CallRules, Ending, shortened

TICK_MS = 250
IDLE_MS = 2_000
"""Windows are dropped when nothing was delivered from them for this long."""
RUNS_PER_TURN = 1_000
LOOK_AHEAD_RECORDS = 1_000
"""While no member asks, the leader reads on until it knows so many due records. So delayed ones do not count as due."""
PASSED_RUNS_MAX = 20_000
"""New records pass at most so many ready retries. Only with an order can there be as many."""


class Owner(Protocol):
    """Implemented by `PartitionQueues`."""

    partition: Partition
    context: ShareContext
    waiters: FetchWaiters
    ask_for_credit: AskForCredit

    def write(self, group: str, done: Callable[[ErrorCode], None] | None = None) -> None: ...

    def room(self, queue: Queue) -> int: ...


class Queue:
    """`open`: its start offset is committed, and it was neither replaced nor deposed. `_blocked`: a fetch has met a limit.

    `inherited`: it comes from an earlier leader, and no worker that prefetches has asked yet. `_reclaim_until_ms`: such workers get nothing before.
    `letters_fail`: the last attempt to write its dead letters has failed. `token` stands for it among the node's `Reasons`.
    `_order`: None unless its keys take turns. `_pace`: None without a rate. `_looked_ms`: the wall time of the last look for due records.
    `_has_retried`: the last response began with a retry.
    """

    def __init__(self, group: str, stored: Progress, owner: Owner) -> None:
        self.group = group
        self.partition = owner.partition
        self.ledger = Ledger(stored, Counter() if is_book(group) else owner.context.counts)
        self.open = False
        self.inherited = False
        self.letters_fail = False
        self.token = object()
        self._reclaim_until_ms = 0
        self._asked_ms = owner.context.clock.now_ms()
        self._owner = owner
        self._context = owner.context
        self._loader = Loader(owner.partition, owner.context, owner.waiters.wake, LetterWindow if is_book(group) else Window)
        self._blocked = False
        self._reporter = Reporter(group, owner.partition, owner.context, self.ledger)
        self._has_retried = False
        self._used_ms = self._tick_ms = 0
        self._timer: Slot | None = None
        self._has_expired_locks = False
        self._order: KeyOrder | None = None
        self._pace: Pace | None = None
        self._looked_ms = 0
        self._revoked = Revoked()

    def close(self) -> None:
        self.open = False
        self._loader.close()
        self._end_order()
        if self._timer is not None:
            self._timer.pop(self._tick, None)

    @property
    def reads(self) -> int:
        """How many of a fetch's READS_MAX it takes to wait for this queue. 0: it does not read now."""
        is_asking = self._pace is not None and self._pace.is_asking
        return READS_MAX if self._loader.large or is_asking else int(self._loader.busy)

    def is_inside_large_batch(self) -> bool:
        """Whether its next record is in a large batch in memory. That should be used up before it is dropped and read again."""
        run = self.ledger.next_ready()
        return run is not None and self._loader.has_large_window(run.first)

    def jobs(self) -> Jobs:
        return self._reporter.jobs(self._lines)

    def position(self) -> Position:
        self.trim()
        self._end_old_limits(self._context.settings(self.group).limits.of(self.partition.topic))
        return self._reporter.position(self._lines, self._obstacle(), "" if self._order is None else self._order.rule.obstacle)

    @property
    def _lines(self) -> Lines:
        return Lines() if self._order is None else self._order.lines

    def _obstacle(self) -> str:
        context, ledger, partition = self._context, self.ledger, self.partition
        settings = context.settings(self.group)
        needs_new_records = ledger.next_ready() is None and ledger.end_offset < partition.high_watermark
        found = {
            Obstacle.PAUSED: settings.pauses(partition.topic),
            Obstacle.DISK_FULL: context.node.journal_full(),
            Obstacle.DEAD_LETTER_TOPIC: self.letters_fail and ledger.waiting.dead > 0,
            Obstacle.LOCK_LIMIT: ledger.locked_records >= settings.locks_max,
            Obstacle.KEY_LIMIT: self._order is not None and self._order.is_full,
            Obstacle.RUN_LIMIT: needs_new_records and self._owner.room(self) <= 0,
            Obstacle.OPEN_TRANSACTION: needs_new_records and settings.read_committed and ledger.end_offset >= partition.last_stable_offset,
            Obstacle.SESSION_LIMIT: context.refuses_sessions(self.group),
        }
        of_rate = "" if self._pace is None else self._pace.obstacle()
        return next((obstacle for obstacle, is_met in found.items() if is_met), of_rate)

    def _settings(self) -> ShareSettings:
        """Failures divide runs. Far beyond the node's limit, the parts are delivered again at once, so that they need no further room."""
        settings = self._context.settings(self.group)
        return settings._replace(backoff_ms=0) if self._overfull() else settings

    def _overfull(self) -> bool:
        return self._context.overfull and self._owner.room(self) <= 0

    def available_bytes(self) -> int:
        ledger = self.ledger
        if ledger.waiting.parked:
            return self.partition.available_bytes(ledger.waiting.first_offset)
        run = ledger.next_ready()
        return self.partition.available_bytes(ledger.end_offset if run is None else run.first)

    # The limits of the group

    def _follow(self, limits: Limits) -> None:
        self._end_old_limits(limits)
        if limits.keys is not None and self._order is None:
            self._begin_order(limits.keys)
        if limits.rate is not None and self._pace is None:
            self._pace = Pace(self.group, self.partition, self._context, self._owner.ask_for_credit, self._owner.waiters.wake)

    def _end_old_limits(self, limits: Limits) -> None:
        if self._order is not None and self._order.rule != limits.keys:
            self._end_order()
        if limits.rate is None:
            self._pace = None

    def _allowed(self, demand: Demand) -> int:
        """How many more records the response may get now."""
        return demand.records if self._pace is None else min(demand.records, self._pace.credit())

    def _maybe_ask_for_credit(self, pace: Pace, demand: Demand) -> None:
        """Only for jobs that would begin at once. Credit that is not used is lost to the other partitions."""
        if demand.taken or pace.credit() or self._loader.busy or self._blocked_by_locks():
            return
        jobs = min(self.ledger.ready_records() or self._lines.offered(demand.records), demand.records)
        if jobs:
            self._used_ms = self._asked_ms
            pace.maybe_ask(jobs)

    def _blocked_by_locks(self) -> bool:
        return self.ledger.locked_records >= self._context.settings(self.group).locks_max

    def _begin_order(self, rule: KeyRule) -> None:
        owner, loader = self._owner, self._loader
        loader.keeps_order = True
        loader.drop()  # a batch in them may count as unreadable only because the node was busy
        keys = KeyReader(self.group, self.partition, self._context, loader)
        services = Services(keys, loader, partial(owner.write, self.group), owner.waiters.wake, self._admit_for_order)
        self._order = KeyOrder(self.group, rule, self.partition, self._context, self.ledger, services)

    def _admit_for_order(self, is_needed: bool) -> int | None:
        """See `Services.admit`."""
        settings = self._context.settings(self.group)
        has_unread = self.ledger.end_offset < self._readable_end(settings)
        if not has_unread or not (is_needed or self._owner.room(self) > 0):
            return None
        return self._admit(settings)

    def _end_order(self) -> None:
        if self._order is not None:
            self._order.close()
            self._order = None
            self._loader.keeps_order = False
            self.ledger.end_order()

    def holders(self, keys: Sequence[bytes]) -> list[int]:
        """See `Lines.holders`."""
        return self._lines.holders(keys)

    # Delivery

    def take(self, demand: Demand) -> Delivery:
        """Lock records for a member. If there are none, the owner's waiters or the partition's are woken when there may be. Raises KafkaError."""
        context, ledger = self._context, self.ledger
        settings = context.settings(self.group)
        if settings.pauses(self.partition.topic):
            return Delivery()
        self._asked_ms = context.clock.now_ms()
        self._check_last_read()
        if context.node.journal_full():
            return Delivery()  # they could not be acknowledged, and would use up their deliveries
        if demand.prefetches and self._awaits_holders():
            return Delivery()
        self._follow(settings.limits.of(self.partition.topic))
        self._looked_ms = context.wall_time_ms()
        ledger.end_delays(self._looked_ms)
        self.trim()
        delivery = Delivery()
        effort = 0
        may_retry = True
        if self._is_turn_of_new(demand):
            try:
                effort = self._fill(demand, delivery, settings, only_new=True)
            finally:
                ledger.show_retries()
            may_retry = not delivery.acquired and not self._loader.busy and effort < RUNS_PER_TURN
        if may_retry:
            effort += self._fill(demand, delivery, settings, only_new=False)
        if delivery.acquired:
            self._has_retried = ledger.runs[delivery.acquired[0].first].was_delivered
        if self._order is not None and delivery.acquired:
            delivery.is_urgent = self._order.is_urgent(demand.taken, len(delivery.acquired))
        if self._pace is not None and effort < RUNS_PER_TURN:
            self._maybe_ask_for_credit(self._pace, demand)
        if effort:
            self._used_ms = context.clock.now_ms()
        self._arm()
        return delivery

    def _is_turn_of_new(self, demand: Demand) -> bool:
        """Retries have the lower offsets, and could take all places of a handler for good. So they get at most half while new records wait."""
        ledger = self.ledger
        if not demand.calls.are_counted or ledger.ready_count > PASSED_RUNS_MAX:
            return False
        run = ledger.next_ready()
        may_have_retries = (run is not None and run.was_delivered) or ledger.waiting.earliest_ms <= self._looked_ms
        return may_have_retries and (self._has_retried or ledger.surplus_of_retries(demand.member) >= demand.records)

    def _fill(self, demand: Demand, delivery: Delivery, settings: ShareSettings, only_new: bool) -> int:
        """Returns its cost."""
        effort = 0
        while demand.records > 0 and (cost := self._step(demand, delivery, settings, only_new)):
            effort += cost
            if effort >= RUNS_PER_TURN:
                self._context.clock.call_soon(self._owner.waiters.wake)
                break
        return effort

    def _check_last_read(self) -> None:
        loader = self._loader
        if loader.error:
            error, loader.error = loader.error, ErrorCode.NONE
            raise KafkaError(error)

    def _step(self, demand: Demand, delivery: Delivery, settings: ShareSettings, only_new: bool) -> int:
        """Returns its cost, 0 if nothing more can be done now."""
        ledger, loader = self.ledger, self._loader
        if ledger.locked_records >= settings.locks_max or (ledger.waiting.dead and self._overfull()):
            self._blocked = True
            return 0
        order = self._order
        if order is not None and (cost := order.step(self._looked_ms, self._allowed(demand), bool(delivery.acquired))) is not None:
            return cost
        run = ledger.next_ready()
        if run is None and order is None and ledger.waiting.parked:
            return 0 if delivery.acquired else ledger.unpark()  # the offsets of a response must ascend
        if run is None:
            return self._admit(settings)
        if only_new and run.was_delivered:
            ledger.hide_retries()
            return 1
        window = loader.find(run.first)
        if window is not None:
            return self._hand_out(run, window, demand, delivery, settings)
        if loader.busy or loader.error:
            return 0
        loader.read_old(run)
        return READ_COST

    def _admit(self, settings: ShareSettings, parks: bool = False) -> int:
        """A step towards new records."""
        ledger, loader, partition = self.ledger, self._loader, self.partition
        if ledger.end_offset >= self._readable_end(settings):
            return 0
        room = self._owner.room(self)
        if room <= 0:
            self._blocked = True
            text = "share group %r gets no new records of %s-%d: too many are delayed or wait for the dead-letter topic (docs/operations/queues.md)"
            self._context.report(BLOCKED, text, self.group, partition.topic, partition.index)
            return 0
        window = loader.new
        if window is None or not window.covers(ledger.end_offset):
            if loader.busy or loader.error:
                return 0
            loader.read_new(ledger.end_offset, settings.read_committed)
            return READ_COST
        count = min(room, len(window.runs))
        parked_before = ledger.waiting.parked
        for _ in range(count):
            for run in self._kept_parts(self._take_run(window)):
                ledger.admit(run, parks, settings.stores_endings)
        if not window.runs:
            ledger.end_offset = window.stop
        has_parked_few = ledger.waiting.parked > parked_before and ledger.change_count < RUNS_PER_STEP
        if self._count_unreadable(window) or parks or not (ledger.ready_count or has_parked_few):
            self._write()  # no acknowledgement will carry this progress
        return count + 1

    def _take_run(self, window: Window) -> Iterable[Run]:
        """Return the jobs in the window's next run. A ticket is stored by the same command as its job."""
        run = window.runs.popleft()
        return self.ledger.memos.jobs_in(run, window.copies, self.group) if window.copies else (run,)

    def _readable_end(self, settings: ShareSettings) -> int:
        return self.partition.last_stable_offset if settings.read_committed else self.partition.high_watermark

    def _kept_parts(self, runs: Iterable[Run]) -> Iterable[Run]:
        """Records that thinning has deleted are no jobs, even if this replica still has them."""
        kept = self.partition.kept
        if self.ledger.end_offset >= kept.end_offset:
            return runs
        return [run.part(first, stop) for run in runs for first, stop in kept.ranges(run.first, run.stop)]

    def look_ahead(self) -> None:
        """A step towards knowing which of the unread records are delayed. It reads nothing from a bucket."""
        context, ledger = self._context, self.ledger
        is_idle = self.open and context.clock.now_ms() - self._asked_ms >= IDLE_MS
        is_on_disk = self.partition.local_start_offset <= ledger.end_offset < self.partition.high_watermark
        if not is_idle or not is_on_disk or context.crowded or context.node.journal_full() or self._owner.room(self) <= 0:
            return
        window = self._loader.new
        needs_read = window is None or not window.covers(ledger.end_offset)
        if needs_read and self._loader.is_lean():
            return
        knows_enough = ledger.ready_records() + ledger.waiting.parked >= LOOK_AHEAD_RECORDS
        if not knows_enough and self._admit(context.settings(self.group)):
            self._used_ms = context.clock.now_ms()
            self._arm()

    def _count_unreadable(self, window: Window) -> bool:
        """Count the unreadable times among the records that were just admitted. Returns whether there are any."""
        count, offset, why = 0, 0, ""
        while window.unreadable and window.unreadable[0][0] < self.ledger.end_offset:
            offset, why = window.unreadable.popleft()
            count += 1
        if count:
            self.ledger.totals.unreadable_times += count
            self._context.counts["unreadable_time"] += count
            text = "share group %r gets offset %d of %s-%d at once, because its %s cannot be read: %s"
            self._context.report(UNREADABLE, text, self.group, offset, self.partition.topic, self.partition.index, DELIVER_AT, why, count=count)
        return bool(count)

    def _hand_out(self, run: Run, window: Window, demand: Demand, delivery: Delivery, settings: ShareSettings) -> int:
        """A step towards locking the beginning of `run`."""
        ledger, first = self.ledger, run.first
        if (existing := window.next_offset(first)) > first:
            ledger.skip(existing)
            self._write()
            return 1
        counts_calls = demand.calls.are_counted
        portion = demand.asked if counts_calls else settings.portion(demand.asked, run.deliveries)
        room = min(demand.records, portion - demand.taken)
        count = min(room, self._allowed(demand), settings.locks_max - ledger.locked_records, run.stop - first)
        if count <= 0:
            return 0
        place = window.place_of(first)
        last = window.last_whole(place, first, first + count, demand.size_bytes)
        if last < place and not demand.exact and demand.taken > room and first == window.firsts[place] and count < run.stop - first:
            demand.records = 0  # the response is more than half full, and the next one may take this batch whole
            return 0
        if last < place and place not in window.opened:
            return self._loader.open(window, place)
        if last < place and (batch := window.opened[place]) is not None:
            records, count = batch.take(first, count, demand.size_bytes)
            if not demand.spend(len(records)):
                return 0
            delivery.add_records(batch, records, first, count)
        elif first >= delivery.stop:  # a batch that cannot be opened is sent as it is, and only once
            last = max(last, place)
            if not demand.spend(len(batches := window.batches(place, last))):
                return 0
            delivery.add_batches(batches, window.stops[last])
        stop = min(delivery.stop, first + count)
        now_ms = self._context.clock.now_ms()
        ledger.lock(demand.member, stop, now_ms + settings.lock_ms, demand.prefetches, counts_calls, now_ms)
        delivery.acquired.append(Acquired(first, stop, run.deliveries + 1, run.ending if counts_calls else Ending.UNKNOWN.value))
        demand.records = room - (stop - first)
        demand.taken += stop - first
        if self._pace is not None:
            self._pace.spend(stop - first)
        return 1

    # Locks from an earlier leader or connection

    def _awaits_holders(self) -> bool:
        """Whether other workers may still come to reclaim their locks. The time runs from the first worker that has found this leader."""
        context = self._context
        if self.inherited:
            self.inherited = False
            if self.jobs().due:
                self._reclaim_until_ms = context.clock.now_ms() + RECLAIM_MS
                context.wheel.add(RECLAIM_MS, self._owner.waiters.wake)
        return context.clock.now_ms() < self._reclaim_until_ms

    def reclaim(self, member: str, acknowledgements: Sequence[Acknowledgement], calls: CallRules) -> None:
        """Lock the named records that nobody holds, so that `member` can acknowledge them. Raises KafkaError."""
        context, ledger = self._context, self.ledger
        self._reporter.call_timeout_ms = calls.timeout_ms
        missing = [one for one in acknowledgements if ledger.first_not_held(member, one.first, one.stop) is not None]
        if not missing or not self.open or missing[-1].stop > self.partition.high_watermark:
            return
        settings = self._settings()
        if sum(one.stop - one.first for one in missing) > settings.locks_max:
            return
        self._awaits_holders()
        if not self.admit_below(missing[-1].stop):  # the earlier leader may have delivered records without a command that says so
            raise KafkaError(ErrorCode.OFFSET_NOT_AVAILABLE, "The new leader is still reading these records; try again.")
        reclaimed: list[Run] = []
        now_ms = context.clock.now_ms()
        for one in missing:
            reclaimed += ledger.reclaim(member, one.first, one.stop, now_ms + settings.lock_ms, now_ms, context.wall_time_ms(), calls.are_counted)
        if self._order is not None:
            self._order.notice_locks(reclaimed)
        self._arm()

    def admit_below(self, stop: int) -> bool:
        """A step towards knowing all records below `stop` that the group may read. Returns whether it does. Raises KafkaError.

        A book without room is content with its oldest letters, because only closing them makes room.
        """
        self._check_last_read()
        self._used_ms = self._context.clock.now_ms()
        settings = self._settings()
        effort = 0
        while self.ledger.end_offset < min(stop, self._readable_end(settings)):
            if is_book(self.group) and self._owner.room(self) <= 0:
                break
            cost = self._admit(settings, parks=True)
            effort += cost
            if not cost or effort >= RUNS_PER_TURN:
                self._arm()
                return False
        return True

    # Changes that are replicated

    def acknowledge(self, member: str, acknowledgements: Sequence[Acknowledgement], done: Callable[[ErrorCode], None]) -> None:
        """Raises KafkaError, or calls `done` once: with NONE when the result is committed."""
        context = self._context
        if context.node.journal_full():
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "The disk is full; nothing was acknowledged.")
        only_renews = all(one.verdict.keeps_lock for one in acknowledgements)
        acknowledgements = self._revoked.filtered(acknowledgements, context.clock.now_ms())
        if self._overfull():
            acknowledgements = [one._replace(delay_ms=NO_DELAY) for one in acknowledgements]
        try:
            self.ledger.acknowledge(member, acknowledgements, self._settings(), context.clock.now_ms(), context.wall_time_ms())
        except KafkaError as error:
            self._maybe_report_late(error)
            raise
        if only_renews:
            done(ErrorCode.NONE)
        else:
            self._keep_reasons(acknowledgements)
            self._changed(done)

    def _keep_reasons(self, acknowledgements: Sequence[Acknowledgement]) -> None:
        context = self._context
        for one in acknowledgements:
            if not one.reason:
                continue
            text = shortened(one.reason).encode()
            dead = [run for run in self.ledger.waiting.between(one.first, one.stop) if run.cause]
            for run in dead:
                context.reasons.add(self.token, range(run.first, run.stop), text)
            if not dead:
                context.tracebacks.add(self.token, range(one.first, one.stop), text)

    def _maybe_report_late(self, refusal: KafkaError) -> None:
        """A member whose lock has expired still lives, so its work was too slow. The job is done again, and its worker may never notice."""
        if self._has_expired_locks and refusal.code == ErrorCode.INVALID_RECORD_STATE:
            text = "share group %r finishes jobs of %s-%d after their locks of %d ms have expired; they are delivered again, and at last given up"
            self._context.report(EXPIRED, text, self.group, self.partition.topic, self.partition.index, self._settings().lock_ms)

    def touch(self, action: JobAction, spans: Sequence[tuple[int, int]]) -> ActionResult:
        """Act on those of the records that the ledger knows."""
        if action == JobAction.CANCEL:
            touched = self._cancel(spans)
        else:
            wall_ms = self._context.wall_time_ms()
            touched = ActionResult(sum(self.ledger.hasten(first, stop, wall_ms) for first, stop in spans))
        self._changed()
        self._owner.waiters.wake()
        return touched

    def _cancel(self, spans: Sequence[tuple[int, int]]) -> ActionResult:
        results = [self.ledger.cancel(first, stop) for first, stop in spans]
        if self._order is not None:
            self._order.notice_cancellation(spans)
        held = [offset for _, offsets in results for offset in offsets]
        if held:
            self._revoked.add(held, self._context.clock.now_ms() + self._settings().lock_ms)
        return ActionResult(sum(count for count, _ in results), len(held))

    def abandon(self, member: str) -> None:
        if self.ledger.abandon(member, self._settings(), self._context.wall_time_ms()):
            self._changed()

    def bury(self, spans: Sequence[tuple[int, int]]) -> None:
        """See `Ledger.bury`."""
        if self.open:
            for first, stop in spans:
                self._context.reasons.remove(self.token, range(first, stop))
                self.ledger.bury(first, stop)
            self._changed()

    def trim(self, offset: int = 0) -> bool:
        """Count deleted records, and those below `offset`, as lost. Returns whether there were any; more may follow."""
        partition, ledger = self.partition, self.ledger
        unread = max(ledger.end_offset, partition.log_start_offset)
        if offset > unread:
            ledger.end_offset += offset - unread - partition.kept.count(unread, offset)  # these were deleted before the group began
        offset = max(offset, partition.log_start_offset)
        lost = ledger.trim(offset)
        if lost and is_book(self.group):
            self._context.warn("%s-%d: %d open dead letters were deleted", partition.topic, partition.index, lost)
            self._write()
        elif lost:
            self._context.counts["lost"] += lost
            text = "share group %r has lost unfinished records of %s-%d, %d so far: offsets below %d were deleted"
            facts = partition.topic, partition.index, ledger.totals.lost, offset
            if self._context.settings(self.group).holds_retention:
                self._context.warn(text, self.group, *facts)  # somebody has deleted them on purpose, as `celery purge` does
            else:
                self._context.report(LOST, text, self.group, *facts, count=lost)
            if self._order is not None:
                self._order.lines.remove(0, offset)
            self._write()
        return bool(lost)

    def _write(self, done: Callable[[ErrorCode], None] | None = None) -> None:
        if self._order is not None:
            self._order.free_places()
        self._owner.write(self.group, done)

    def _has_work(self) -> bool:
        """Whether a fetch that waits should look again."""
        return self.ledger.ready_count > 0 or (self._order is not None and self._order.has_work(self._context.wall_time_ms()))

    def _changed(self, done: Callable[[ErrorCode], None] | None = None) -> None:
        self._write(done)
        self._arm()
        if self._blocked or self._has_work():
            self._blocked = False
            self._owner.waiters.wake()

    # Time

    def _arm(self) -> None:
        """An idle queue has no timer."""
        context, loader = self._context, self._loader
        delays = [TICK_MS] if self.ledger.locks or loader.busy or loader.new or loader.old else []
        if (due_ms := self._next_due_ms()) is not None:
            delays.append(due_ms - context.wall_time_ms())
        if not delays:
            return
        tick_ms = context.clock.now_ms() + min(delays)
        if self._timer is not None:
            if self._tick_ms <= tick_ms:
                return
            self._timer.pop(self._tick, None)
        self._tick_ms, self._timer = tick_ms, context.wheel.add(min(delays), self._tick)

    def _next_due_ms(self) -> int | None:
        """With an order, only a fetch takes a due record out of the waiting ones. So one that was due at the last look needs no timer."""
        if self._order is None:
            return self.ledger.next_due_ms()
        due_ms = self.ledger.waiting.earliest_ms
        return due_ms if self._looked_ms < due_ms < NEVER else None

    def _tick(self) -> None:
        self._timer = None
        context, ledger = self._context, self.ledger
        now_ms, wall_ms = context.clock.now_ms(), context.wall_time_ms()
        if ledger.expire(self._settings(), now_ms, wall_ms):
            self._has_expired_locks = True
            self._changed()
        self._looked_ms = wall_ms
        ledger.end_delays(wall_ms)
        self.look_ahead()
        if now_ms - self._used_ms >= IDLE_MS and not self._loader.busy:
            self._loader.drop()
        if self._has_work():
            self._owner.waiters.wake()
        self._arm()
