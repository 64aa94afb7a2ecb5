"""Names the transactions that hold read_committed consumers up. Only reports; it ends none. Loop thread only.

A coordinator knows the name, age and timeout of its transactions. A partition knows only that one is open, but also notices one that no coordinator
will ever end. Every replica watches for that, so that a change of leader does not start the count again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from heapq import nsmallest
from typing import NamedTuple

from broker.coordinator.transactions.state import Transaction
from broker.node.health.differences import NOTICE
from broker.node.health.problems import DEGRADED, Problem
from broker.partition.partition import Partition
from broker.settings import int_setting
from chronik._values.count import NAMES_MAX, named
from wal.entry import GroupId

CHECK_MS = 2_000
NOTICED_MS = 20_000
"""Age from which an open transaction is a notice. Applications may keep one open up to their timeout, so it is no problem yet."""
LATE_MS = 30_000
"""Time after its timeout by which a transaction has ended, also through an election."""


class _Oldest(NamedTuple):
    """The oldest open transaction of a partition. `seen_ms`: when this replica first saw it."""

    producer_id: int
    first_offset: int
    seen_ms: int


class TransactionWatch:
    """The problems and notices of one node's transactions, as of the last check."""

    def __init__(self, node: int, wall_time_ms: Callable[[], int], settings: Mapping[str, object]) -> None:
        self._node = node
        self._wall_time_ms = wall_time_ms
        self._settings = settings
        self._due_ms = 0
        self._oldest: dict[GroupId, _Oldest] = {}
        self.problems: list[Problem] = []
        self.notices: list[Problem] = []

    def run(self, now_ms: int, unfinished: Callable[[], Iterable[Transaction]], partitions: Iterable[Partition]) -> None:
        """Check again if that is due. `unfinished` returns the transactions that this node coordinates; `partitions` are all its replicas."""
        if now_ms < self._due_ms:
            return
        self._due_ms = now_ms + CHECK_MS
        wall_ms = self._wall_time_ms()
        old = [one for one in unfinished() if one.partitions and 0 <= one.started_ms <= wall_ms - NOTICED_MS]
        late = [one for one in old if _is_late(one, wall_ms)]
        in_time = [one for one in old if not _is_late(one, wall_ms)]
        self.notices = [self._open(one, wall_ms) for one in _oldest_of(in_time)]
        self.problems = [self._late(one, wall_ms) for one in _oldest_of(late)]
        self.problems += self._hanging(now_ms, partitions)[:NAMES_MAX]

    def _open(self, transaction: Transaction, wall_ms: int) -> Problem:
        reason = f"{_describe(transaction, wall_ms)}; it is aborted at that timeout, or when its producer is restarted"
        return Problem("transaction_open", NOTICE, reason, "wait, or restart the producer with that transactional.id", self._node)

    def _late(self, transaction: Transaction, wall_ms: int) -> Problem:
        action = "it ends when these partitions and those of __transaction_state take writes; start missing nodes, or free their disks"
        return Problem("transaction_late", DEGRADED, _describe(transaction, wall_ms), action, self._node)

    def _hanging(self, now_ms: int, partitions: Iterable[Partition]) -> list[Problem]:
        """Find the partitions that this node leads, and whose oldest transaction has outlived the longest possible timeout."""
        limit_ms = int_setting(self._settings, "transaction.max.timeout.ms") + LATE_MS
        before = self._oldest
        self._oldest = {}
        found = []
        for partition in partitions:
            opened = partition.producers.transactions.open
            if not opened or partition.config.is_copy:
                continue  # the source of a copy ends its transactions
            producer_id, first_offset = next(iter(opened.items()))
            oldest = before.get(partition.group_id)
            if oldest is None or oldest.first_offset != first_offset:
                oldest = _Oldest(producer_id, first_offset, now_ms)
            self._oldest[partition.group_id] = oldest
            if partition.group.serving and now_ms - oldest.seen_ms > limit_ms:
                found.append(self._hangs(partition, oldest, now_ms))
        return found

    def _hangs(self, partition: Partition, oldest: _Oldest, now_ms: int) -> Problem:
        reason = (
            f"read_committed consumers of {partition.topic}-{partition.index} wait at offset {oldest.first_offset}: a transaction of producer "
            f"{oldest.producer_id} has been open for {(now_ms - oldest.seen_ms) // 1000} s or more, which exceeds transaction.max.timeout.ms"
        )
        command = f"kafka-transactions abort --topic {partition.topic} --partition {partition.index} --start-offset {oldest.first_offset}"
        action = f"solve the other problems first; if it stays, no coordinator knows it, so run {command}"
        return Problem("transaction_hanging", DEGRADED, reason, action, self._node)


def _is_late(transaction: Transaction, wall_ms: int) -> bool:
    return wall_ms - transaction.started_ms > transaction.timeout_ms + LATE_MS


def _oldest_of(transactions: list[Transaction]) -> list[Transaction]:
    return nsmallest(NAMES_MAX, transactions, key=lambda one: one.started_ms)


def _describe(transaction: Transaction, wall_ms: int) -> str:
    partitions = named([f"{topic}-{index}" for topic, index in sorted(transaction.partitions)])
    age_s = (wall_ms - transaction.started_ms) // 1000
    return (
        f"read_committed consumers of {partitions} wait for transaction {transaction.transactional_id[:200]!r}, "
        f"which began {age_s} s ago and has a timeout of {transaction.timeout_ms / 1000:g} s"
    )
