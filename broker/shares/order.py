"""Lets the keys of one queue take turns: a record becomes ready only when its key has room and it is that key's turn (docs/adr/0126).

The ledger parks all records. A scan reads their keys in the order of their offsets, far ahead of the demand, so that it finds a quiet key behind
a backlog. A new leader scans again, so nothing is stored. A record leaves its key only when its end is committed: otherwise the next leader could
deliver it again, after its successor. No asyncio.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import chain
from typing import NamedTuple

from broker.partition.partition import Partition
from broker.partition.runs import NEVER, Run
from broker.shares.context import KEY_LIMIT, ShareContext
from broker.shares.keys import KEYS_PER_COST, KEYS_PER_STEP, KeyReader
from broker.shares.ledger import RUNS_PER_STEP, Ledger, spans_of
from broker.shares.limits import KeyRule
from broker.shares.lines import Lines, Longest, NewestLines
from broker.shares.loading import Loader
from chronik._kafka.errors import ErrorCode

WAITING_MAX = 2_000_000
"""The scan of a queue stops when so many records wait for their keys."""
NODE_BYTES, FREE_BYTES = 128 << 20, 1 << 20
"""When the lines of a node take the first amount, the queues stop whose own take the second. Scans ahead of the demand stop at half of it."""
KEYS_AHEAD = 50_000
"""The scan rests while so many keys wait for their turn."""
LOOK_COST = 100_000 // KEYS_PER_COST
"""The most work on new records before keys that wait get their turns. Ten times as much if newer records may replace theirs."""
REPLACED_MAX = 20_000
"""So many replaced records gather before they are finished, because neighbours are finished in one step."""
SCATTERED_RUNS = 4
"""A response with so many runs has passed over keys that are held. Each run costs all replicas a step."""
REPORT_EVERY_MS = 2_000


class Services(NamedTuple):
    """What the order needs of its queue.

    `write` replicates the changes of the ledger, and calls its argument with the result. `wake` wakes the fetches that wait.
    `admit(is_needed)` is a step towards new records. It returns its cost, 0 if it has to wait, or None if there is nothing to do.
    """

    keys: KeyReader
    loader: Loader
    write: Callable[[Callable[[ErrorCode], None] | None], None]
    wake: Callable[[], None]
    admit: Callable[[bool], int | None]


class KeyOrder:
    """Chooses the records of a queue that become ready, by the turns and places of their keys.

    It *gathers* for a response only when the records of the last one are gone, so that no lower offset overtakes them.

    `_scanned`: below it, each record that takes part in the turns is known to the lines.
    `_intruders`: locked records whose keys are not read yet, in ascending order. Nothing is delivered before they are.
    `_turns`: records that have got their place and are not ready yet. `_replaced`: spans of records that are to be finished before.
    `_unloaded`: spans of ready records that may not be in memory. The response would end at the first that is not.
    `_barriers`: commits that must end before anything becomes ready.
    """

    def __init__(self, group: str, rule: KeyRule, partition: Partition, context: ShareContext, ledger: Ledger, queue: Services) -> None:
        self.rule = rule
        self.lines = NewestLines() if rule.keeps_latest else Lines(rule.places)
        self._group = group
        self._partition = partition
        self._context = context
        self._ledger = ledger
        self._queue = queue
        self._scanned = 0
        self._intruders: list[int] = []
        self._turns: list[int] = []
        self._replaced: list[tuple[int, int]] = []
        self._unloaded: list[tuple[int, int]] = []
        self._barriers = 0
        self._is_gathering = False
        self._look_cost = 0
        self._is_closed = False
        self._counted_bytes = 0
        self._report_at_ms = 0
        ledger.begin_order()
        self.notice_locks(ledger.runs.values())
        self._await_commit()

    def close(self) -> None:
        self._is_closed = True
        self.lines = Lines()
        self._count()

    @property
    def is_full(self) -> bool:
        """No key has a turn, and the scan may not go on."""
        return not self.lines.rounds and not self._has_room(NODE_BYTES)

    def has_work(self, wall_ms: int) -> bool:
        """Whether a fetch may find a record that was not ready at its last look."""
        return bool(self.lines.rounds or self._turns) or self._ledger.waiting.earliest_ms <= wall_ms

    def is_urgent(self, taken: int, runs: int) -> bool:
        """Whether the records that were just locked should free their keys soon: too few others can follow, or held keys scatter them."""
        is_scattered = self.rule.places == 1 and runs >= SCATTERED_RUNS
        return is_scattered or (not self._ledger.ready_count and self.lines.offered(taken) < taken)

    def _has_room(self, node_bytes: int) -> bool:
        context = self._context
        has_memory = context.lines_bytes < context.budget.part(node_bytes) or self.lines.size_bytes < FREE_BYTES
        return has_memory and self.lines.waiting < WAITING_MAX

    def _count(self) -> None:
        size = self.lines.size_bytes
        self._context.lines_bytes += size - self._counted_bytes
        self._counted_bytes = size

    def _await_commit(self) -> None:
        """Make nothing ready until all changes of the ledger so far are committed."""
        self._barriers += 1
        self._queue.write(self._pass_barrier)

    def _pass_barrier(self, error: ErrorCode) -> None:
        if not error:  # otherwise this replica no longer leads
            self._barriers -= 1
        self._queue.wake()

    # News from the ledger

    def notice_locks(self, runs: Iterable[Run]) -> None:
        """Members have got these records without a fetch under this order."""
        locked = {offset for run in runs for offset in range(run.first, run.stop)}
        self._turns = [offset for offset in self._turns if offset not in locked]
        self._intruders = sorted({*self._intruders, *(offset for offset in locked if not self.lines.holds_key(offset))})

    def notice_cancellation(self, spans: Sequence[tuple[int, int]]) -> None:
        cancelled = set(chain.from_iterable(range(*span) for span in spans))
        self.lines.remove(min(cancelled), max(cancelled) + 1, cancelled.__contains__)
        self._await_commit()

    def free_places(self) -> None:
        """Free the places of the records that have failed, and of those that have ended once that is committed."""
        returned = self._ledger.take_returned()
        if not self.rule.keeps_order:
            for offsets in returned:
                self.lines.take_back(offsets)
        ended = self._ledger.take_ended()
        if ended:
            self._queue.write(partial(self._free, ended))

    def _free(self, ended: list[range], error: ErrorCode) -> None:
        if error or self._is_closed:
            return  # after an error, this replica no longer leads
        intruders = self._intruders
        for offsets in ended:
            self.lines.let_go(offsets)
            if intruders:
                del intruders[bisect_left(intruders, offsets.start) : bisect_left(intruders, offsets.stop)]
        self._count()
        if self.lines.rounds:
            self._queue.wake()

    # Steps of a fetch

    def step(self, wall_ms: int, wanted: int, has_records: bool) -> int | None:
        """A step towards ready records. Returns its cost, 0 if the fetch gets no more now, or None if the queue may hand out a ready one.

        `wanted`: records that the response may get. `has_records`: it has some. Its offsets must ascend, so it gets no further turns.
        """
        is_any_ready = self._ledger.ready_count > 0
        if has_records:
            return None if is_any_ready else 0
        self._is_gathering |= not is_any_ready
        cost = self._step(wall_ms, wanted)
        self._count()
        return cost

    def _step(self, wall_ms: int, wanted: int) -> int | None:
        if self._intruders:
            return self._read_intruders()
        if self._unloaded:
            return self._queue.loader.prepare(self._unloaded, self.lines.key_count)
        if not self._is_gathering:
            return None
        if self._replaced:
            return self._finish_replaced()
        if self._barriers:
            return 0
        if self._turns:
            return self._wake_turns()
        if len(self.lines.replaced) >= REPLACED_MAX:
            return self._take_replaced()
        cost = self._look(wall_ms)
        if cost is None:
            return self._pass_turns(wanted)
        self._look_cost += cost
        return cost

    def _read_intruders(self) -> int:
        intruders = self._intruders
        del intruders[: bisect_left(intruders, self._partition.log_start_offset)]
        if not intruders:
            return 1
        first = intruders[0]
        last = intruders[bisect_left(intruders, first + KEYS_PER_STEP) - 1]
        keys, cost = self._queue.keys.read(first, last + 1)
        count = bisect_left(intruders, first + len(keys))
        for offset in intruders[:count]:
            self.lines.intrude(offset, keys[offset - first])
        del intruders[:count]
        return cost

    # Finding the keys

    def _look(self, wall_ms: int) -> int | None:
        """A step towards knowing the keys of all due records. None if that is done, or has to wait until keys have had their turns."""
        ledger = self._ledger
        is_needed = not self.lines.rounds and not ledger.ready_count
        look_cost_max = 10 * LOOK_COST if self.rule.keeps_latest else LOOK_COST
        if not is_needed and self._look_cost >= look_cost_max:
            return None
        if ledger.waiting.earliest_ms <= wall_ms and ledger.ready_count < RUNS_PER_STEP:
            return self._sort_due(ledger.waiting.earliest())  # they come first, because they may belong at the head of a line
        may_look_ahead = len(self.lines.rounds) < KEYS_AHEAD and self._has_room(NODE_BYTES // 2)
        if not is_needed and not may_look_ahead:
            return None
        if self.is_full:
            self._report_limit()
            return None
        first = self._first_unscanned()
        if first != NEVER:
            return self._scan(first)
        self._scanned = ledger.end_offset
        return self._queue.admit(is_needed)

    def _first_unscanned(self) -> int:
        offset = max(self._scanned, self._partition.log_start_offset)
        if offset >= self._ledger.end_offset:
            return NEVER
        return self._ledger.waiting.first_in_turn(offset, with_delayed=self.rule.keeps_latest)

    def _scan(self, first: int) -> int:
        runs = [run for run in self._ledger.waiting.between(first, first + KEYS_PER_STEP) if not run.cause]
        if not self.rule.keeps_latest:
            runs = [run for run in runs if run.takes_turn]
        keys, cost = self._queue.keys.read(first, runs[-1].stop)
        self._scanned = first + len(keys)
        for run in runs:
            start = max(run.first, first)
            own = keys[start - first : run.stop - first]
            if run.due_ms and not self.rule.keeps_order:
                self.lines.announce(start, own)
            else:
                self.lines.enter(start, own)
            self._finish_missing(start, own)
        return cost

    def _sort_due(self, run: Run) -> int:
        """Line up the first records of a run whose delay has ended, or wake them if they have kept their places."""
        ledger = self._ledger
        if run.first >= self._scanned:
            self.lines.let_go(range(run.first, run.stop))  # intruders that have failed
            ledger.park(run.first, run.stop)
            self._queue.write(None)
            return 1
        keys, cost = self._queue.keys.read(run.first, min(run.stop, self._scanned))
        holding = self.lines.enter(run.first, keys)
        ledger.wake(run, holding)
        if len(holding) < len(keys):
            ledger.park(run.first, run.first + len(keys))
            self._finish_missing(run.first, keys)
            self._queue.write(None)
        return cost

    def _finish_missing(self, first: int, keys: list[bytes | None]) -> None:
        """Offsets without a record, as compaction leaves them, would only take the turns of others."""
        if None in keys:
            for span in spans_of([offset for offset, key in enumerate(keys, first) if key is None]):
                self._ledger.skip_waiting(*span)
            self.free_places()

    # Turns

    def _pass_turns(self, wanted: int) -> int | None:
        if wanted:
            self._turns = self.lines.take_turns(wanted)
            self._look_cost = 0
        if self.lines.replaced:
            return self._take_replaced()
        if self._turns:
            return self._wake_turns()
        self._is_gathering = False
        return None if self._ledger.ready_count else 0

    def _take_replaced(self) -> int:
        self._replaced = list(spans_of(sorted(self.lines.replaced)))
        self.lines.replaced = set()
        return RUNS_PER_STEP

    def _finish_replaced(self) -> int:
        """The newer record waits for the commit. Otherwise the next leader could deliver an older one after it."""
        spans = self._replaced[-RUNS_PER_STEP:]
        del self._replaced[-RUNS_PER_STEP:]
        for span in spans:
            self._ledger.replace(*span)
        self.free_places()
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
                self.lines.let_go(range(offset, offset + 1))  # it has ended without a turn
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
        longest = Longest.of(self.lines.blocked())
        why = "too many keys have a failed or delayed record"
        if longest.records:
            why = f"{self.lines.waiting} wait for their keys, {longest.records} of them for the key of the record at offset {longest.offset}"
        text = "share group %r gets no new records of %s-%d: %s"
        self._context.report(KEY_LIMIT, text, self._group, self._partition.topic, self._partition.index, why)
