"""Requests that wait for a partition: produce requests until their records are committed, fetches until there are new records.

Invariant: each callback is called exactly once, and only when the partition's state is consistent: the partition removes the completed ones first.
The number of waiting appends is limited by the bytes in flight, because their records are not applied yet.

Queues of a partition are lists, also in other modules: an empty deque takes 760 bytes, and a node may have tens of thousands of partitions.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush

from broker.partition.api import AppendResult


class WaitingAppend:
    """A produce request. `next_offset`: after its last record. `base_offset` and `log_append_time_ms` are sent in the response.

    `needs_isr`: `min.insync.replicas` applies to it.
    """

    __slots__ = ("base_offset", "done", "log_append_time_ms", "needs_isr", "next_offset")

    def __init__(
        self,
        next_offset: int,
        base_offset: int,
        log_append_time_ms: int,
        done: Callable[[AppendResult], None],
        needs_isr: bool = True,
    ) -> None:
        self.next_offset = next_offset
        self.base_offset = base_offset
        self.log_append_time_ms = log_append_time_ms
        self.done = done
        self.needs_isr = needs_isr


class AppendQueue:
    """Requests in the order of their offsets. Retried batches, whose originals have any earlier offset, are in a separate heap."""

    __slots__ = ("_number", "_ordered", "_retries")

    def __init__(self) -> None:
        self._ordered: list[WaitingAppend] = []
        self._retries: list[tuple[int, int, WaitingAppend]] = []
        self._number = 0

    def __len__(self) -> int:
        return len(self._ordered) + len(self._retries)

    def __bool__(self) -> bool:
        return bool(self._ordered or self._retries)

    def add(self, waiting: WaitingAppend) -> None:
        """Offsets must increase from call to call."""
        self._ordered.append(waiting)

    def add_retry(self, waiting: WaitingAppend) -> None:
        self._number += 1
        heappush(self._retries, (waiting.next_offset, self._number, waiting))

    def take(self, next_offset: int) -> list[WaitingAppend]:
        """Remove and return the requests that end at or below `next_offset`, in order."""
        ordered, count = self._ordered, 0
        for waiting in ordered:
            if waiting.next_offset > next_offset:
                break
            count += 1
        taken = ordered[:count]
        del ordered[:count]
        while self._retries and self._retries[0][0] <= next_offset:
            taken.append(heappop(self._retries)[2])
        return taken

    def take_above(self, next_offset: int) -> list[WaitingAppend]:
        """Remove and return the requests that end above `next_offset`."""
        taken: list[WaitingAppend] = []
        while self._ordered and self._ordered[-1].next_offset > next_offset:
            taken.append(self._ordered.pop())
        taken.reverse()
        taken.extend(item[2] for item in self._retries if item[0] > next_offset)
        self._retries = sorted(item for item in self._retries if item[0] <= next_offset)
        return taken

    def take_all(self) -> list[WaitingAppend]:
        taken = [*self._ordered, *(item[2] for item in sorted(self._retries))]
        self._ordered.clear()
        self._retries.clear()
        return taken


class FetchWaiters:
    """Fetches that wait for the high watermark. Each is woken once, and never after its removal. Removal is O(1)."""

    __slots__ = ("_waiters", "_woken")

    def __init__(self) -> None:
        self._waiters: dict[Callable[[], None], None] = {}
        self._woken: dict[Callable[[], None], None] = {}

    def __len__(self) -> int:
        return len(self._waiters)

    def __bool__(self) -> bool:
        return bool(self._waiters)

    def add(self, waiter: Callable[[], None]) -> None:
        self._waiters[waiter] = None

    def remove(self, waiter: Callable[[], None]) -> None:
        self._waiters.pop(waiter, None)
        self._woken.pop(waiter, None)

    def wake(self) -> None:
        """Call all current waiters. Waiters that are added meanwhile wait for the next call."""
        if not self._waiters:
            return
        woken = list(self._waiters)
        self._woken.update(self._waiters)
        self._waiters.clear()
        for waiter in woken:
            if waiter in self._woken:
                del self._woken[waiter]
                waiter()
