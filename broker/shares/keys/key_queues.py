"""The per-key queues of one queue: which jobs hold a slot of their key, and which wait for one. Pure; derived from the log, and never stored.

Each due job waits in the first-in, first-out queue of its key. When the round robin gives it its turn, it holds one of the key's slots.

A *foreign lock* is one that the scheduler has not granted: it comes from an earlier leader, or from before the limit was set. Its job holds a slot,
too, but goes into the key queue when it has failed.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from broker.shares.keys.round_robin import KeyQueue, RoundRobin
from broker.shares.reading.open_batch import NO_KEY

RECORD_BYTES, KEY_BYTES = 8, 400
"""A job in a key queue, and a key queue, take this much memory."""


class Longest(NamedTuple):
    """Describes the longest of some key queues."""

    records: int = 0
    offset: int = -1
    """Its first job has this offset. It is -1 if there is no key queue."""

    @staticmethod
    def of(queues: Iterable[KeyQueue]) -> Longest:
        queue = max(queues, key=len, default=None)
        return Longest() if queue is None else Longest(len(queue), queue.first)


class KeyQueues:
    """Holds the due jobs of a queue by key. Jobs without a key share one key queue, which always has a free slot.

    Invariants: a key queue with a job and a free slot is in `round_robin`. It exists while it has a job or a taken slot, or is in `round_robin`.
    """

    def __init__(self, slots: int = 1) -> None:
        self.waiting = 0
        """All key queues together have so many jobs."""
        self.round_robin = RoundRobin()
        self.replaced: set[int] = set()
        """Newer jobs have replaced these, and the scheduler has yet to finish them. Only `LatestKeyQueues` adds any."""
        self._slots = slots
        self._held: dict[int, KeyQueue] = {}
        """This maps each job that holds a slot to its key queue."""
        self._foreign_locks: set[int] = set()
        self._queues: dict[bytes, KeyQueue] = {}

    @property
    def size_bytes(self) -> int:
        return RECORD_BYTES * self.waiting + KEY_BYTES * len(self._queues)

    @property
    def key_count(self) -> int:
        return len(self._queues)

    def holds_key(self, offset: int) -> bool:
        return offset in self._held

    def holders(self, keys: Sequence[bytes]) -> list[int]:
        """Return for each key the offset of a job that holds one of its slots, or -1 if it has a free slot."""
        full = {key for key in self._queues.keys() & keys if self._queues[key].free_slots <= 0}
        found = {queue.key: offset for offset, queue in self._held.items() if queue.key in full} if full else {}
        return [found.get(key, -1) for key in keys]

    def blocked(self) -> list[KeyQueue]:
        """Return the key queues whose jobs wait for a slot, not only for a turn."""
        return [queue for queue in dict.fromkeys(self._held.values()) if queue.free_slots <= 0 and queue]

    def blocking_offset(self) -> int:
        """Return an offset that changes when the oldest `blocked` key queue moves, or -1 if there is none."""
        return min((queue.first for queue in self.blocked()), default=-1)

    def offered(self, wanted: int) -> int:
        """Return how many jobs could have their turn now, up to `wanted`."""
        count = 0
        for queue in self.round_robin:
            count += max(min(len(queue), queue.free_slots), 1)
            if count >= wanted:
                return wanted
        return count

    # Records come

    def enter(self, first: int, keys: Iterable[bytes | None]) -> list[int]:
        """Enqueue consecutive jobs that no member has. Return those that need no turn, because they still hold their slot."""
        held = self._held
        holding: list[int] = []
        for offset, key in enumerate(keys, first):
            if key is None:
                continue
            if offset in held:
                if offset not in self._foreign_locks:
                    holding.append(offset)
                    continue
                self._release(offset)
            queue = self._queue_of(key)
            self._enqueue(queue, offset)
            if not queue.is_listed and queue.free_slots > 0:
                self.round_robin.add(queue)
        return holding

    def announce(self, first: int, keys: Iterable[bytes | None]) -> None:
        """Take note of consecutive jobs that will enter when their delay ends."""

    def add_foreign_lock(self, offset: int, key: bytes | None) -> None:
        """Give a slot to a job that a member has, whether it is its turn or not."""
        if key is None or offset in self._held:
            return
        queue = self._queue_of(key)
        self.waiting -= len(queue.remove(offset, offset + 1))
        if key != NO_KEY:
            queue.free_slots -= 1
            self._held[offset] = queue
            self._foreign_locks.add(offset)
        self._relist(queue)

    def _queue_of(self, key: bytes) -> KeyQueue:
        queue = self._queues.get(key)
        if queue is None:
            queue = self._queues[key] = KeyQueue(key, sys.maxsize if key == NO_KEY else self._slots)
        return queue

    def _enqueue(self, queue: KeyQueue, offset: int) -> None:
        self.waiting += queue.add(offset)

    def _relist(self, queue: KeyQueue) -> None:
        """Restore the invariants for a key queue that has changed."""
        if queue.is_listed:
            return
        if queue.offsets:
            if queue.free_slots > 0:
                self.round_robin.add(queue)
        elif queue.free_slots >= self._slots:
            del self._queues[queue.key]

    # Records go

    def take_turns(self, wanted: int) -> list[int]:
        """Give a slot to each of the next jobs, and return their offsets in ascending order."""
        going: list[int] = []
        while len(going) < wanted and (queue := self.round_robin.pop(wanted, self._slots)) is not None:
            if queue.offsets and queue.free_slots > 0:  # either may have changed since it was listed
                offset = queue.pop()
                going.append(offset)
                if queue.key != NO_KEY:
                    queue.free_slots -= 1
                    self._held[offset] = queue
            self._relist(queue)
        self.waiting -= len(going)
        return sorted(going)

    def release(self, offsets: range) -> None:
        """Free the slots of these jobs."""
        held = self._held
        candidates = offsets if len(offsets) <= len(held) else [offset for offset in held if offset in offsets]
        for offset in candidates:
            if offset in held:
                self._release(offset)

    def take_back(self, offsets: range) -> None:
        """Free the slots of jobs that have failed. They enter again after their backoff."""
        self.release(offsets)

    def _release(self, offset: int) -> None:
        queue = self._held.pop(offset)
        self._foreign_locks.discard(offset)
        queue.free_slots += 1
        self._relist(queue)

    def remove(self, first: int, stop: int, selects: Callable[[int], bool] | None = None) -> None:
        """Take deleted or cancelled jobs out of the key queues. The arguments are those of `KeyQueue.remove`."""
        for queue in [one for one in self._queues.values() if one.offsets and one.offsets[-1] >= first and one.first < stop]:
            self.waiting -= len(queue)
            queue.remove(first, stop, selects)
            self.waiting += len(queue)
            self._relist(queue)


class LatestKeyQueues(KeyQueues):
    """Keeps only the newest due job of each key.

    That job replaces all older ones that no member has, also those that are delayed or have failed. Otherwise they would run after it.
    """

    def __init__(self) -> None:
        super().__init__()
        self._later: dict[bytes, KeyQueue] = {}
        """These jobs are not due yet, by key."""
        self._later_records = 0

    @property
    def size_bytes(self) -> int:
        return super().size_bytes + RECORD_BYTES * self._later_records + KEY_BYTES * len(self._later)

    def blocking_offset(self) -> int:
        """Return the job that holds the slot. The one that waits changes with each new value, also while its key hangs."""
        return min((offset for offset, queue in self._held.items() if queue), default=-1)

    def announce(self, first: int, keys: Iterable[bytes | None]) -> None:
        for offset, key in enumerate(keys, first):
            if key is not None and key != NO_KEY:
                self._keep_for_later(offset, key)

    def take_back(self, offsets: range) -> None:
        for offset in offsets:
            if offset in self._held:
                self._keep_for_later(offset, self._held[offset].key)
                self._release(offset)

    def remove(self, first: int, stop: int, selects: Callable[[int], bool] | None = None) -> None:
        super().remove(first, stop, selects)
        for key in [key for key, later in self._later.items() if later.offsets[-1] >= first and later.first < stop]:
            self._take_later(key, first, stop, selects)

    def _keep_for_later(self, offset: int, key: bytes) -> None:
        queue = self._queues.get(key)
        if queue and queue.first > offset:
            self.replaced.add(offset)
            return
        if key not in self._later:
            self._later[key] = KeyQueue(key, 0)
        self._later_records += self._later[key].add(offset)

    def _take_later(self, key: bytes, first: int, stop: int, selects: Callable[[int], bool] | None = None) -> Sequence[int]:
        later = self._later[key]
        self._later_records -= len(later)
        taken = later.remove(first, stop, selects)
        self._later_records += len(later)
        if not later:
            del self._later[key]
        return taken

    def _enqueue(self, queue: KeyQueue, offset: int) -> None:
        if queue.key in self._later:
            self.replaced.update(older for older in self._take_later(queue.key, 0, offset + 1) if older < offset)
        if queue.key == NO_KEY or not queue.offsets:
            super()._enqueue(queue, offset)
        elif queue.first != offset:
            self.replaced.add(min(queue.first, offset))
            queue.offsets[queue.start] = max(queue.first, offset)
