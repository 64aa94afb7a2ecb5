"""Schedules the jobs of one queue by key: a job becomes ready only when its key has a free slot and its turn (docs/adr/0126). No asyncio.

The ledger parks all jobs. A scan reads their keys in the order of their offsets, far ahead of the demand, so that it finds a quiet key behind a
backlog. A new leader scans again, so nothing is stored.

A job frees its slot only when its end or its start is committed. Otherwise the next leader could deliver it again, after its successor.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import chain

from broker.partition.runs import NEVER, Run
from broker.shares.base.context import KEY_LIMIT
from broker.shares.base.limits import KeyRule
from broker.shares.keys.key_queues import KeyQueues, LatestKeyQueues, Longest
from broker.shares.keys.key_reader import KEYS_PER_COST, KEYS_PER_STEP, read_keys
from broker.shares.keys.outdated import OutdatedFinder
from broker.shares.keys.scheduler import Scheduler
from broker.shares.reading.intake import Intake
from broker.shares.reading.loader import Loader
from broker.shares.state.ledger import RUNS_PER_STEP, Ledger, spans_of
from chronik._kafka.errors import ErrorCode

WAITING_MAX = 2_000_000
"""The scan of a queue stops when so many records wait for their keys."""
NODE_BYTES, FREE_BYTES = 128 << 20, 1 << 20
"""When the key queues of a node take the first amount, the queues stop whose own take the second. Scans ahead of the demand stop at half."""
KEYS_AHEAD = 50_000
"""The scan rests while so many keys wait for their turn."""
LOOK_COST = 100_000 // KEYS_PER_COST
"""Waiting keys get their turns after this much work on new records, or after ten times as much if newer jobs may replace theirs."""
REPLACED_MAX = 20_000
"""So many replaced records gather before they are finished, because neighbours are finished in one step."""
SCATTERED_RUNS = 4
"""A response with so many runs has passed over keys that are held. Each run costs all replicas a step."""
REPORT_EVERY_MS = 2_000


Write = Callable[[Callable[[ErrorCode], None] | None], None]
"""Such a function replicates the changes of the ledger, and calls its argument with the result."""


class KeyScheduler(Scheduler):
    """Chooses the jobs of a queue that become ready, by the turns and slots of their keys."""

    def __init__(self, group: str, rule: KeyRule, ledger: Ledger, loader: Loader, intake: Intake, write: Write, wake: Callable[[], None]) -> None:
        super().__init__(ledger)
        self.rule = self._rule = rule
        self.key_queues = LatestKeyQueues() if rule.keeps_latest else KeyQueues(rule.slots)
        self._outdated = OutdatedFinder(loader) if rule.keeps_latest else None
        self._group = group
        self._context = loader.context
        self._loader = loader
        self._intake = intake
        self._write = write
        self._wake_fetches = wake
        self._scanned = 0
        """The key queues know each job below this offset that takes part in the turns."""
        self._foreign_locks: list[int] = []
        """The keys of these locked jobs are not read yet, and nothing is delivered before they are. The offsets ascend."""
        self._turns: list[int] = []
        """These jobs have got their slot, and are not ready yet."""
        self._replaced: list[tuple[int, int]] = []
        """These spans of replaced jobs must be finished before any job becomes ready."""
        self._unloaded: list[tuple[int, int]] = []
        """These spans of ready jobs may not be in memory. The response would end at the first that is not."""
        self._barriers = 0
        """So many commits must end before any job becomes ready."""
        self._is_gathering = False
        """It chooses jobs for a response. That begins only when the ready jobs of the last one are gone, so that no lower offset overtakes them."""
        self._look_cost = 0
        self._is_closed = False
        self._counted_bytes = 0
        self._report_at_ms = 0
        loader.is_by_key = True
        loader.drop()  # a batch in its windows may count as unreadable only because the node was busy
        ledger.schedule_by_key()
        self.notice_locks(ledger.runs.values())
        self._await_commit()

    def close(self) -> None:
        self._is_closed = True
        self.key_queues = KeyQueues()
        self._outdated = None
        self._count()
        self._loader.is_by_key = False
        self._ledger.schedule_by_offset()

    def next_due_ms(self, looked_ms: int) -> int | None:
        """Only a fetch takes a due job out of the waiting ones. So one that was due at the last look needs no timer."""
        due_ms = self._ledger.waiting.earliest_ms
        return due_ms if looked_ms < due_ms < NEVER else None

    def is_full(self) -> bool:
        """Return whether no key has a turn, and the scan may not go on."""
        return not self.key_queues.round_robin and not self._has_room(NODE_BYTES)

    def has_work(self, wall_ms: int) -> bool:
        return bool(self.key_queues.round_robin or self._turns) or self._ledger.waiting.earliest_ms <= wall_ms

    def is_urgent(self, taken: int, runs: int) -> bool:
        """The jobs that were just locked should free their slots soon if too few others can follow, or if busy keys scatter them."""
        is_scattered = self._rule.slots == 1 and runs >= SCATTERED_RUNS
        return is_scattered or (not self._ledger.ready_count and self.key_queues.offered(taken) < taken)

    def _has_room(self, node_bytes: int) -> bool:
        context = self._context
        has_memory = context.key_queues_bytes < context.budget.part(node_bytes) or self.key_queues.size_bytes < FREE_BYTES
        return has_memory and self.key_queues.waiting < WAITING_MAX

    def _count(self) -> None:
        size = self.key_queues.size_bytes + (0 if self._outdated is None else self._outdated.values.size_bytes)
        self._context.key_queues_bytes += size - self._counted_bytes
        self._counted_bytes = size

    def _await_commit(self) -> None:
        """Make nothing ready until all changes of the ledger so far are committed."""
        self._barriers += 1
        self._write(self._pass_barrier)

    def _pass_barrier(self, error: ErrorCode) -> None:
        if not error:  # otherwise this replica no longer leads
            self._barriers -= 1
        self._wake_fetches()

    # News from the ledger

    def notice_locks(self, runs: Iterable[Run]) -> None:
        locked = {offset for run in runs if not run.is_started for offset in range(run.first, run.stop)}
        self._turns = [offset for offset in self._turns if offset not in locked]
        self._foreign_locks = sorted({*self._foreign_locks, *(offset for offset in locked if not self.key_queues.holds_key(offset))})

    def notice_cancellation(self, spans: Sequence[tuple[int, int]]) -> None:
        cancelled = set(chain.from_iterable(range(*span) for span in spans))
        self.key_queues.remove(min(cancelled), max(cancelled) + 1, cancelled.__contains__)
        self._await_commit()

    def free_slots(self) -> None:
        """Free the slots of the jobs that have failed, and of those that have ended once that is committed."""
        returned = self._ledger.take_returned()
        if not self._rule.keeps_order:
            for offsets in returned:
                self.key_queues.take_back(offsets)
        ended = self._ledger.take_ended()
        if ended:
            self._write(partial(self._free, ended))

    def _free(self, ended: list[range], error: ErrorCode) -> None:
        if error or self._is_closed:
            return  # after an error, this replica no longer leads
        foreign_locks = self._foreign_locks
        for offsets in ended:
            self.key_queues.release(offsets)
            if foreign_locks:
                del foreign_locks[bisect_left(foreign_locks, offsets.start) : bisect_left(foreign_locks, offsets.stop)]
        self._count()
        if self.key_queues.round_robin:
            self._wake_fetches()

    # Steps of a fetch

    def step(self, wall_ms: int, wanted: int, has_records: bool) -> int | None:
        is_any_ready = self._ledger.ready_count > 0
        if has_records:
            return None if is_any_ready else 0
        self._is_gathering |= not is_any_ready
        cost = self._step(wall_ms, wanted)
        self._count()
        return cost

    def _step(self, wall_ms: int, wanted: int) -> int | None:
        if self._foreign_locks:
            return self._read_foreign_keys()
        if self._unloaded:
            return self._loader.prepare(self._unloaded, self.key_queues.key_count)
        if not self._is_gathering:
            return None
        if self._replaced:
            return self._finish_replaced()
        if self._barriers:
            return 0
        if self._turns:
            return self._wake_turns()
        if len(self.key_queues.replaced) >= REPLACED_MAX:
            return self._take_replaced()
        cost = self._look(wall_ms)
        if cost is None:
            return self._pass_turns(wanted)
        self._look_cost += cost
        return cost

    def _read_foreign_keys(self) -> int:
        foreign_locks = self._foreign_locks
        del foreign_locks[: bisect_left(foreign_locks, self._loader.partition.log_start_offset)]
        if not foreign_locks:
            return 1
        first = foreign_locks[0]
        last = foreign_locks[bisect_left(foreign_locks, first + KEYS_PER_STEP) - 1]
        keys, cost = read_keys(self._group, self._loader, first, last + 1)
        count = bisect_left(foreign_locks, first + len(keys))
        for offset in foreign_locks[:count]:
            self.key_queues.add_foreign_lock(offset, keys[offset - first])
        del foreign_locks[:count]
        return cost

    # Finding the keys

    def _look(self, wall_ms: int) -> int | None:
        """Take a step towards knowing the keys of all due jobs. Return None if that is done, or has to wait until keys have had their turns."""
        ledger = self._ledger
        is_needed = not self.key_queues.round_robin and not ledger.ready_count
        look_cost_max = 10 * LOOK_COST if self._rule.keeps_latest else LOOK_COST
        if not is_needed and self._look_cost >= look_cost_max:
            return None
        if ledger.waiting.earliest_ms <= wall_ms and ledger.ready_count < RUNS_PER_STEP:
            return self._sort_due(ledger.waiting.earliest())  # they come first, because they may belong at the head of a key queue
        may_look_ahead = len(self.key_queues.round_robin) < KEYS_AHEAD and self._has_room(NODE_BYTES // 2)
        if not is_needed and not may_look_ahead:
            return None
        if self.is_full():
            self._report_limit()
            return None
        first = self._first_unscanned()
        if first != NEVER:
            return self._scan(first)
        self._scanned = ledger.end_offset
        has_unread = ledger.end_offset < self._intake.readable_end()
        return self._intake.step() if has_unread and (is_needed or self._intake.room() > 0) else None

    def _first_unscanned(self) -> int:
        offset = max(self._scanned, self._loader.partition.log_start_offset)
        if offset >= self._ledger.end_offset:
            return NEVER
        return self._ledger.waiting.first_in_turn(offset, with_delayed=self._rule.keeps_latest)

    def _scan(self, first: int) -> int:
        runs = [run for run in self._ledger.waiting.between(first, first + KEYS_PER_STEP) if not run.cause]
        if not self._rule.keeps_latest:
            runs = [run for run in runs if run.takes_turn]
        stop = runs[-1].stop
        if self._outdated is not None:
            if self._outdated.next_offset <= first:
                return self._outdated.step(first, stop)
            stop = min(stop, self._outdated.next_offset)
            if outdated := self._outdated.take(first, stop):
                return self._finish_outdated(outdated)
        keys, cost = read_keys(self._group, self._loader, first, stop)
        self._scanned = first + len(keys)
        for run in runs:
            start = max(run.first, first)
            own = keys[start - first : run.stop - first]
            if run.due_ms and not self._rule.keeps_order:
                self.key_queues.announce(start, own)
            else:
                self.key_queues.enter(start, own)
            self._finish_missing(start, own)
        return cost

    def _finish_outdated(self, offsets: list[int]) -> int:
        """Finish these jobs before they enter a key queue, where they would replace a newer value. The next leader would do the same."""
        for span in spans_of(offsets):
            self._ledger.replace(*span)
        self.free_slots()
        return len(offsets)

    def _sort_due(self, run: Run) -> int:
        """Enqueue the first jobs of a run whose delay has ended, or make them ready if they have kept their slots."""
        ledger = self._ledger
        if run.first >= self._scanned:
            self.key_queues.release(range(run.first, run.stop))  # foreign locks that have failed
            ledger.park(run.first, run.stop)
            self._write(None)
            return 1
        keys, cost = read_keys(self._group, self._loader, run.first, min(run.stop, self._scanned))
        holding = self.key_queues.enter(run.first, keys)
        ledger.wake(run, holding)
        if len(holding) < len(keys):
            ledger.park(run.first, run.first + len(keys))
            self._finish_missing(run.first, keys)
            self._write(None)
        return cost

    def _finish_missing(self, first: int, keys: list[bytes | None]) -> None:
        """Finish the offsets without a record, as compaction leaves them. They would only take the turns of others."""
        if None in keys:
            for span in spans_of([offset for offset, key in enumerate(keys, first) if key is None]):
                self._ledger.skip_waiting(*span)
            self.free_slots()

    # Turns

    def _pass_turns(self, wanted: int) -> int | None:
        if wanted:
            self._turns = self.key_queues.take_turns(wanted)
            self._look_cost = 0
        if self.key_queues.replaced:
            return self._take_replaced()
        if self._turns:
            return self._wake_turns()
        self._is_gathering = False
        return None if self._ledger.ready_count else 0

    def _take_replaced(self) -> int:
        self._replaced = list(spans_of(sorted(self.key_queues.replaced)))
        self.key_queues.replaced = set()
        return RUNS_PER_STEP

    def _finish_replaced(self) -> int:
        """Finish replaced jobs. The newer job waits for the commit, or the next leader could deliver an older one after it."""
        spans = self._replaced[-RUNS_PER_STEP:]
        del self._replaced[-RUNS_PER_STEP:]
        for span in spans:
            self._ledger.replace(*span)
        self.free_slots()
        self._await_commit()
        return len(spans)

    def _wake_turns(self) -> int:
        going = self._turns
        self._turns = []
        self._unloaded = list(spans_of(going))
        self._is_gathering = False
        place = 0
        while place < len(going):
            offset = going[place]
            run = self._ledger.waiting.find(offset)
            if run is None or run.cause:
                self.key_queues.release(range(offset, offset + 1))  # it has ended without a turn
                place += 1
                continue
            following = bisect_left(going, run.stop, place)
            if not run.due_ms:  # a failed record keeps its backoff
                self._ledger.wake(run, going[place:following])
            place = following
        return 1

    def _report_limit(self) -> None:
        """Anybody may read health, so it names a key only by one of its records."""
        now_ms = self._context.clock.now_ms()
        if now_ms < self._report_at_ms:
            return
        self._report_at_ms = now_ms + REPORT_EVERY_MS
        longest = Longest.of(self.key_queues.blocked())
        why = "too many keys have a failed or delayed record"
        if longest.records:
            why = f"{self.key_queues.waiting} wait for their keys, {longest.records} of them for the key of the record at offset {longest.offset}"
        text = "share group %r gets no new records of %s-%d: %s"
        partition = self._loader.partition
        self._context.report(KEY_LIMIT, text, self._group, partition.topic, partition.index, why, topic_id=partition.topic_id)
