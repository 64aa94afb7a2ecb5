"""Admits the new records of a log to the ledger of one queue, as far as the node has room for their runs.

Each method takes a bounded step, so that a backlog does not hold the event loop. The cost of a step is measured in runs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from broker.partition.runs import Run
from broker.shares.base.context import BLOCKED, UNREADABLE
from broker.shares.reading.loader import Loader
from broker.shares.reading.window import Window
from broker.shares.state.ledger import RUNS_PER_STEP, Ledger
from chronik._jobs.delays import DELIVER_AT

COST_PER_TURN = 1_000
"""A queue takes steps up to this cost in one turn of the event loop."""
LOOK_AHEAD_RECORDS = 1_000
"""While no member fetches, the leader reads on until it knows so many due jobs."""


class Intake:
    """Moves the end offset of a ledger forward."""

    def __init__(self, group: str, ledger: Ledger, loader: Loader, room: Callable[[], int], write: Callable[[], None]) -> None:
        self.room = room
        """This function returns how many runs the queue may add now."""
        self.is_blocked = False
        """A step has found no room, so the next change of the ledger wakes the fetches."""
        self._group = group
        self._ledger = ledger
        self._loader = loader
        self._write = write
        self._partition = loader.partition
        self._context = loader.context

    def readable_end(self) -> int:
        return self._context.settings(self._group).readable_end(self._partition)

    def step(self, parks: bool = False) -> int:
        """Take a step towards new jobs. Return its cost, or 0 if nothing can be done now. With `parks`, the jobs do not become ready."""
        ledger, loader, partition = self._ledger, self._loader, self._partition
        settings = self._context.settings(self._group)
        loader.maybe_set_isolation(settings.read_committed)
        if ledger.end_offset >= settings.readable_end(partition):
            return 0
        room = self.room()
        if room <= 0:
            self.is_blocked = True
            text = "share group %r gets no new records of %s-%d: too many are delayed or wait for the dead-letter topic (docs/operations/queues.md)"
            self._context.report(BLOCKED, text, self._group, partition.topic, partition.index)
            return 0
        window = loader.new
        if window is None or not window.covers(ledger.end_offset):
            return loader.maybe_read_new(ledger.end_offset)
        count = min(room, len(window.runs))
        parked_before = ledger.waiting.parked
        for _ in range(count):
            for run in self._kept_parts(self._take_run(window)):
                ledger.admit(run, parks, settings.stores_endings)
        if not window.runs:
            ledger.end_offset = window.stop
        self._count_overdue_retries(window)
        has_parked_few = ledger.waiting.parked > parked_before and ledger.change_count < RUNS_PER_STEP
        if self._count_unreadable(window) or parks or not (ledger.ready_count or has_parked_few):
            self._write()  # no acknowledgement will carry this progress
        return count + 1

    def admit_below(self, stop: int, until_full: bool) -> bool:
        """Take steps towards knowing all readable records below `stop`, and return whether the ledger does.

        With `until_full`, a ledger without room counts as done. A dead-letter index needs that, because only closing its oldest letters makes room.
        """
        spent = 0
        while self._ledger.end_offset < min(stop, self.readable_end()):
            if until_full and self.room() <= 0:
                break
            cost = self.step(parks=True)
            spent += cost
            if not cost or spent >= COST_PER_TURN:
                return False
        return True

    def look_ahead(self) -> bool:
        """Take a step that no member waits for, unless it needs a bucket or scarce memory. Return whether it did."""
        context, ledger = self._context, self._ledger
        is_on_disk = self._partition.local_start_offset <= ledger.end_offset < self._partition.high_watermark
        if not is_on_disk or context.crowded or context.node.journal_full() or self.room() <= 0:
            return False
        window = self._loader.new
        needs_read = window is None or not window.covers(ledger.end_offset)
        if needs_read and self._loader.is_lean():
            return False
        knows_enough = ledger.ready_records() + ledger.waiting.parked >= LOOK_AHEAD_RECORDS
        return not knows_enough and self.step() > 0

    def _take_run(self, window: Window) -> Iterable[Run]:
        """Return the jobs in the window's next run. One command stores both a resent job and its deduplication id."""
        run = window.runs.popleft()
        return self._ledger.history.jobs_in(run, window.copies, self._group) if window.copies else (run,)

    def _kept_parts(self, runs: Iterable[Run]) -> Iterable[Run]:
        """Leave out the records that thinning has deleted, even if this replica still has them."""
        kept = self._partition.kept
        if self._ledger.end_offset >= kept.end_offset:
            return runs
        return [run.part(first, stop) for run in runs for first, stop in kept.ranges(run.first, run.stop)]

    def _count_overdue_retries(self, window: Window) -> None:
        """The ledger counts the other retries itself, by the failure of their runs."""
        while window.overdue_retries and window.overdue_retries[0] < self._ledger.end_offset:
            window.overdue_retries.popleft()
            self._ledger.repeated += 1

    def _count_unreadable(self, window: Window) -> bool:
        """Count the unreadable due times among the records that were just admitted. Return whether there are any."""
        count, offset, why = 0, 0, ""
        while window.unreadable and window.unreadable[0][0] < self._ledger.end_offset:
            offset, why = window.unreadable.popleft()
            count += 1
        if count:
            self._ledger.totals.unreadable_times += count
            self._context.counts["unreadable_time"] += count
            text = "share group %r gets offset %d of %s-%d at once, because its %s cannot be read: %s"
            arguments = offset, self._partition.topic, self._partition.index, DELIVER_AT, why
            self._context.report(UNREADABLE, text, self._group, *arguments, count=count, topic_id=self._partition.topic_id)
        return bool(count)
