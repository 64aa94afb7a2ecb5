"""Counts the jobs of one queue by their state. Pure."""

from __future__ import annotations

import msgspec

from broker.partition.partition import Partition
from broker.shares.keys.key_queues import KeyQueues, Longest
from broker.shares.state.ledger import Ledger


class JobCounts(msgspec.Struct, frozen=True):
    """The jobs of one queue by their state. `dead`, `lost`, `unreadable_times` and the last four count since the group began or was reset."""

    due: int = 0
    """These could be delivered now. They include all offsets that the leader has not read yet."""
    delayed: int = 0
    """These wait for their due time, or for the end of a backoff."""
    locked: int = 0
    dying: int = 0
    """These are given up, and their dead letters are not written yet."""
    dead: int = 0
    lost: int = 0
    """These were deleted from the log before they were finished."""
    unreadable_times: int = 0
    """These were delivered at once, because their due time could not be read."""
    behind_key: int = 0
    """These wait for a slot of their key."""
    hot_key_records: int = 0
    """So many of them have the same key as the job at `hot_key_offset`."""
    hot_key_offset: int = -1
    retrying: int = 0
    """These have failed. They also count as `delayed` or `due`."""
    done: int = 0
    failed: int = 0
    """This counts attempts, not jobs."""
    cancelled: int = 0
    """Unlike the other totals, this goes on through a reset. It includes the jobs that a reset has dropped."""
    replaced: int = 0

    @property
    def unfinished(self) -> int:
        return self.due + self.delayed + self.locked + self.dying + self.behind_key

    @property
    def resting(self) -> int:
        """These jobs wait on purpose, so no member could take them."""
        return self.delayed + self.behind_key


def count_jobs(ledger: Ledger, key_queues: KeyQueues, partition: Partition, wall_ms: int) -> JobCounts:
    waiting, totals = ledger.waiting, ledger.totals
    overdue = waiting.due_records(wall_ms)
    blocked = key_queues.blocked()
    behind_key = min(sum(map(len, blocked)), waiting.parked)  # a job in a key queue can also be delayed
    longest = Longest.of(blocked)
    unread = partition.kept.count(ledger.end_offset, partition.high_watermark)
    return JobCounts(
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
