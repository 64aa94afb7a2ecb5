"""The policy that decides which due jobs of a queue become ready. It has two forms: by offset, and by key (`key_scheduler`). Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from broker.partition.runs import Run
from broker.shares.base.limits import KeyRule
from broker.shares.keys.key_queues import KeyQueues
from broker.shares.state.ledger import Ledger


class Scheduler:
    """Makes every due job ready, the lowest offset first. It ignores keys, so most of its methods have nothing to do."""

    def __init__(self, ledger: Ledger) -> None:
        self.rule: KeyRule | None = None
        self.key_queues = KeyQueues()
        """They stay empty unless jobs are scheduled by key."""
        self._ledger = ledger

    def step(self, wall_ms: int, wanted: int, has_records: bool) -> int | None:
        """Take a step towards ready jobs. Return its cost, 0 if the fetch gets no more now, or None if the fetch may go on.

        The response may get `wanted` more jobs. If it `has_records`, no further jobs become ready, because its offsets must ascend.
        """
        if self._ledger.ready_count or not self._ledger.waiting.parked:
            return None
        return 0 if has_records else self._ledger.unpark()

    def next_due_ms(self, looked_ms: int) -> int | None:
        """Return the wall time at which the queue must look for due jobs. It has last looked at `looked_ms`."""
        return self._ledger.next_due_ms()

    def has_work(self, wall_ms: int) -> bool:
        """Return whether a step may find a job that is not ready yet."""
        return False

    def is_urgent(self, taken: int, runs: int) -> bool:
        """Return whether other jobs wait for the verdicts on those that were just locked."""
        return False

    def is_full(self) -> bool:
        """Return whether too many jobs wait for their keys."""
        return False

    def notice_locks(self, runs: Iterable[Run]) -> None:
        """Take note that members hold these jobs, which this scheduler has not made ready."""

    def notice_cancellation(self, spans: Sequence[tuple[int, int]]) -> None:
        """Take note that an operator has cancelled these jobs."""

    def free_slots(self) -> None:
        """Take note of the locks that have ended. The queue calls this before each write."""

    def close(self) -> None:
        """Give the jobs back to the ledger, for the next scheduler."""
