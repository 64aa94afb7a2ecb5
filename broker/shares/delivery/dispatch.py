"""Fills the response to one ShareFetch from one queue: it locks ready jobs for the member, within the rate and the limit of locks."""

from __future__ import annotations

from broker.partition.runs import Run
from broker.shares.delivery.fetch import Acquired, Delivery, Demand
from broker.shares.delivery.queue import Queue
from broker.shares.rates.lease import TokenLease
from broker.shares.reading.intake import COST_PER_TURN
from broker.shares.reading.window import Window
from chronik._kafka.sharing import Ending

PASSED_RUNS_MAX = 20_000
"""New jobs pass at most so many ready retries. Only a queue with key order can have as many."""
_UNKNOWN_ENDING = Ending.UNKNOWN.value


class Dispatch:
    """One look of a fetch at a queue. It takes steps until the response is full, or has to wait."""

    def __init__(self, queue: Queue, demand: Demand) -> None:
        self._queue = queue
        self._ledger = queue.ledger
        self._demand = demand
        self._settings = queue.context.settings(queue.group)
        self._delivery = Delivery()

    def run(self) -> Delivery:
        """Lock jobs for the member. If there are none, the queue or its partition wakes the fetch when there may be. Raises KafkaError."""
        queue, delivery = self._queue, self._delivery
        if not self._may_deliver():
            return delivery
        queue.apply_limits(self._settings.limits.of(queue.partition.topic))
        queue.loader.maybe_set_isolation(self._settings.read_committed)
        queue.looked_ms = queue.context.wall_time_ms()
        self._ledger.end_delays(queue.looked_ms)
        queue.trim()
        cost = self._fill_fairly()
        if delivery.acquired:
            queue.has_retried = self._ledger.runs[delivery.acquired[0].first].was_delivered
            delivery.is_urgent = queue.scheduler.is_urgent(self._demand.taken, len(delivery.acquired))
            delivery.is_quiet = self._is_quiet()
            delivery.takes_starts = self._settings.takes_starts and self._demand.calls.are_reported
        if queue.lease is not None and cost < COST_PER_TURN:
            self._maybe_ask_for_tokens(queue.lease)
        if cost:
            queue.used_ms = queue.context.clock.now_ms()
        queue.arm_timer()
        return delivery

    def _may_deliver(self) -> bool:
        queue = self._queue
        if self._settings.pauses(queue.partition.topic):
            return False
        queue.asked_ms = queue.context.clock.now_ms()
        queue.loader.check_last_read()
        if queue.context.node.journal_full():
            return False  # the jobs could not be acknowledged, and would use up their deliveries
        if self._demand.prefetches and queue.awaits_reclaims():
            return False
        may_be_replacement = queue.may_overtake or queue.partition.config.replaced
        return not (may_be_replacement and queue.holds_back(queue))

    def _is_quiet(self) -> bool:
        """Return whether the fetch has emptied the queue, and the next jobs need neither a slot nor a lock that these jobs have."""
        queue, ledger = self._queue, self._ledger
        is_emptied = not ledger.ready_count and ledger.end_offset >= self._settings.readable_end(queue.partition)
        has_spare_locks = self._free_locks() > ledger.locked_records
        return is_emptied and has_spare_locks and queue.scheduler.rule is None

    def _fill_fairly(self) -> int:
        """Fill the response, with new jobs if it is their turn and there are any. Return the cost."""
        if not self._is_turn_of_new():
            return self._fill(only_new=False)
        try:
            cost = self._fill(only_new=True)
        finally:
            self._ledger.show_retries()
        may_retry = not self._delivery.acquired and not self._queue.loader.busy and cost < COST_PER_TURN
        return cost + self._fill(only_new=False) if may_retry else cost

    def _is_turn_of_new(self) -> bool:
        """Retries have the lower offsets, and could keep a handler busy for good. So they get at most half of it while new jobs wait."""
        ledger, demand = self._ledger, self._demand
        if not demand.calls.are_counted or ledger.ready_count > PASSED_RUNS_MAX:
            return False
        run = ledger.next_ready()
        may_have_retries = (run is not None and run.was_delivered) or ledger.waiting.earliest_ms <= self._queue.looked_ms
        return may_have_retries and (self._queue.has_retried or ledger.surplus_of_retries(demand.member) >= demand.records)

    def _fill(self, only_new: bool) -> int:
        spent = 0
        while self._demand.records > 0 and (cost := self._step(only_new)):
            spent += cost
            if spent >= COST_PER_TURN:
                self._queue.context.clock.call_soon(self._queue.waiters.wake)
                break
        return spent

    def _step(self, only_new: bool) -> int:
        """Take one step, and return its cost. It is 0 if nothing more can be done now."""
        queue, ledger = self._queue, self._ledger
        if self._free_locks() <= 0 or (ledger.waiting.dead and queue.is_overfull()):
            queue.is_blocked = True
            return 0
        cost = queue.scheduler.step(queue.looked_ms, self._allowed(), bool(self._delivery.acquired))
        if cost is not None:
            return cost
        run = ledger.next_ready()
        if run is None:
            return queue.intake.step()
        if only_new and run.was_delivered:
            ledger.hide_retries()
            return 1
        window = queue.loader.find(run.first)
        return queue.loader.maybe_read_old(run) if window is None else self._hand_out(run, window)

    def _hand_out(self, run: Run, window: Window) -> int:
        """Take a step towards locking the beginning of `run`."""
        demand, delivery, first = self._demand, self._delivery, run.first
        if (existing := window.next_offset(first)) > first:
            self._ledger.skip(existing)
            self._queue.write()
            return 1
        portion = demand.asked if demand.calls.are_counted else self._settings.portion(demand.asked, run.deliveries)
        room = min(demand.records, portion - demand.taken)
        count = min(room, self._allowed(), self._free_locks(), run.stop - first)
        if count <= 0:
            return 0
        place = window.place_of(first)
        last = window.last_whole(place, first, first + count, demand.size_bytes)
        if last < place and not demand.exact and demand.taken > room and first == window.firsts[place] and count < run.stop - first:
            demand.records = 0  # the response is more than half full, and the next one may take this batch whole
            return 0
        if last < place and place not in window.opened:
            return self._queue.loader.open(window, place)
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
        self._lock(run, min(delivery.stop, first + count), room)
        return 1

    def _lock(self, run: Run, stop: int, room: int) -> None:
        """Lock the jobs of `run` below `stop`. The response had `room` for so many before."""
        demand, count = self._demand, stop - run.first
        counts_calls = demand.calls.are_counted
        now_ms = self._queue.context.clock.now_ms()
        self._ledger.lock(demand.member, stop, now_ms + self._settings.lock_ms, demand.prefetches, counts_calls, now_ms, demand.calls.are_reported)
        self._delivery.acquired.append(Acquired(run.first, stop, run.deliveries + 1, run.ending if counts_calls else _UNKNOWN_ENDING))
        demand.records = room - count
        demand.taken += count
        if self._queue.lease is not None:
            self._queue.lease.spend(count)

    def _free_locks(self) -> int:
        return self._settings.locks_max - self._ledger.locked_records

    def _allowed(self) -> int:
        """Return how many more jobs the response may get now."""
        lease = self._queue.lease
        return self._demand.records if lease is None else min(self._demand.records, lease.tokens())

    def _maybe_ask_for_tokens(self, lease: TokenLease) -> None:
        """Ask only for jobs that would begin at once. Tokens that are not used are lost to the other partitions."""
        queue, demand = self._queue, self._demand
        if demand.taken or lease.tokens() or queue.loader.busy or self._free_locks() <= 0:
            return
        jobs = min(self._ledger.ready_records() or queue.scheduler.key_queues.offered(demand.records), demand.records)
        if jobs:
            queue.used_ms = queue.asked_ms
            lease.maybe_ask(jobs)
