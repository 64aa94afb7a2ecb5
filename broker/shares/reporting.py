"""Counts the jobs of one queue for its coordinator and the metrics, and notices when they stand still."""

from __future__ import annotations

from itertools import islice

from broker.partition.partition import Partition
from broker.shares.context import ShareContext
from broker.shares.jobs import Jobs, Position
from broker.shares.ledger import Ledger
from broker.shares.lines import Lines, Longest
from broker.shares.watching import Stillness
from chronik._jobs.obstacles import Obstacle

STALLED_LOCKS = 2
"""A queue with work is stalled when it has not moved for so many times the duration of a lock."""
HANGING_LOCKS = 20
"""While other jobs end, one counts as long-running after so many times that duration."""


class Reporter:
    """Reads the ledger of a queue. `call_timeout_ms`: that of the member that has last sent an acknowledgement."""

    def __init__(self, group: str, partition: Partition, context: ShareContext, ledger: Ledger) -> None:
        self.call_timeout_ms = 0
        self._group = group
        self._partition = partition
        self._context = context
        self._ledger = ledger
        self._moves = Stillness()
        self._unlocks = Stillness()
        self._first_in_line = Stillness()

    def jobs(self, lines: Lines) -> Jobs:
        ledger, waiting, totals = self._ledger, self._ledger.waiting, self._ledger.totals
        overdue = waiting.due_records(self._context.wall_time_ms())
        blocked = lines.blocked()
        behind_key = min(sum(map(len, blocked)), waiting.parked)  # a record in a line can also be delayed
        longest = Longest.of(blocked)
        unread = self._partition.kept.count(ledger.end_offset, self._partition.high_watermark)
        return Jobs(
            due=overdue + ledger.ready_records() + waiting.parked - behind_key + unread,
            delayed=waiting.records - waiting.dead - waiting.parked - overdue,
            locked=ledger.locked_records,
            dying=waiting.dead,
            dead=totals.dead,
            lost=totals.lost,
            unreadable_times=totals.unreadable_times,
            behind_key=behind_key,
            hot_key_records=longest.records,
            hot_key_offset=longest.offset,
            retrying=waiting.failed - waiting.dead + sum(run.stop - run.first for run in ledger.ready() if run.has_failed),
            done=totals.done,
            failed=totals.failed,
            cancelled=totals.cancelled,
            replaced=totals.replaced,
        )

    def position(self, lines: Lines, obstacle: str, key_obstacle: str) -> Position:
        """The coordinator asks every few seconds, which also shows whether the queue moves."""
        context, ledger, partition = self._context, self._ledger, self._partition
        jobs, ready, end = self.jobs(lines), ledger.ready(), partition.high_watermark
        now_ms, wall_ms = context.clock.now_ms(), context.wall_time_ms()
        stalled_ms = STALLED_LOCKS * context.settings(self._group).lock_ms
        is_held_back = obstacle in (Obstacle.PAUSED, Obstacle.RATE_LIMIT)
        should_move = jobs.unfinished > jobs.resting and not is_held_back
        unmoved_ms = self._moves.measure(ledger.moves, should_move, now_ms)
        first_parked = list(islice(ledger.waiting.parked_runs(), 1))
        in_line_ms = self._first_in_line.measure(lines.blocking_offset(), jobs.behind_key > 0, now_ms)
        due_offset = min([ledger.end_offset, *(run.first for run in (*ready, *first_parked) if not run.due_ms)])
        return Position(
            start_offset=max(min(ledger.end_offset, ledger.waiting.first_offset, *ledger.runs), partition.log_start_offset),
            end_offset=end,
            lag=jobs.unfinished,
            leader_epoch=partition.leader_epoch,
            jobs=jobs,
            overdue_ms=wall_ms - min(wall_ms, ledger.waiting.earliest_ms, *(run.due_ms for run in ready if run.due_ms)),
            due_offset=due_offset if due_offset < end else -1,
            stalled=unmoved_ms > stalled_ms,
            obstacle=obstacle,
            long_running_offset=self._long_running_offset(now_ms),
            repeated=ledger.repeated,
            problems=context.problems.of(self._group, now_ms),
            has_blocked_key=in_line_ms > stalled_ms + self.call_timeout_ms,
            key_obstacle=key_obstacle,
        )

    def _long_running_offset(self, now_ms: int) -> int:
        oldest = self._ledger.oldest_lock()
        only_renewed_ms = self._unlocks.measure(self._ledger.unlocks, oldest is not None, now_ms)
        if oldest is None:
            return -1
        lock_ms = self._context.settings(self._group).lock_ms
        all_hang = only_renewed_ms > STALLED_LOCKS * lock_ms + self.call_timeout_ms
        one_hangs = now_ms - oldest.since_ms > HANGING_LOCKS * lock_ms + self.call_timeout_ms
        return oldest.first if all_hang or one_hangs else -1
