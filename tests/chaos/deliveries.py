"""Compares what producers and consumers were told with the logs of all partitions. The simulator and `make chaos` share this checker.

Values are unique. The logs are read at the end, with both isolation levels. All times are seconds on one clock. `tests.chaos.history` checks
the offsets and watermarks of a single partition without transactions.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import Enum
from itertools import pairwise
from typing import NamedTuple

Partition = tuple[str, int]
Log = dict[int, bytes]
"""Values by offset, in the order in which they were read."""


class Report(Enum):
    """The delivery report of a record. Only a delivered one must be in the log; the others may be."""

    NONE = "none"
    DELIVERED = "delivered"
    FAILED = "failed"


@dataclass(eq=False)
class Transaction:
    """A transaction as its producer knows it. `commit_s`: the time just before it asked to commit. `committed`, `aborted`: the confirmed end."""

    name: str
    timeout_s: float
    commit_s: float | None = None
    committed: bool = False
    aborted: bool = False

    @property
    def may_be_committed(self) -> bool:
        return self.commit_s is not None and not self.aborted


@dataclass
class Sent:
    """A record that a producer has sent. `offset`: from its report, or -1."""

    producer: str
    partition: Partition
    value: bytes
    transaction: Transaction | None = None
    report: Report = Report.NONE
    offset: int = -1


class Read(NamedTuple):
    """A record that the consumer with `read_committed` has received."""

    offset: int
    value: bytes
    time_s: float


class Hold(NamedTuple):
    """A last stable offset below the high watermark, which a broker has seen between the two times."""

    partition: Partition
    offset: int
    asked_s: float
    answered_s: float


@dataclass
class Deliveries:
    """The history of one run.

    `margin_s`: how long a transaction may outlive its timeout. `outages`: periods in which the cluster may be unable to end one.
    `sent`: by value, in the order of sending. `reads`: of one consumer, which has followed each partition from its start.
    `stored`, `visible`: the logs with `read_uncommitted` and with `read_committed`. `errors`: those that no correct client may get.
    """

    margin_s: float
    outages: list[tuple[float, float]] = field(default_factory=list)
    sent: dict[bytes, Sent] = field(default_factory=dict)
    reads: dict[Partition, list[Read]] = field(default_factory=lambda: defaultdict(list))
    holds: list[Hold] = field(default_factory=list)
    stored: dict[Partition, Log] = field(default_factory=lambda: defaultdict(dict))
    visible: dict[Partition, Log] = field(default_factory=lambda: defaultdict(dict))
    errors: list[str] = field(default_factory=list)


def check(history: Deliveries) -> list[str]:
    """Return all anomalies, each in a line that begins with its name."""
    places = {value: offset for log in history.stored.values() for offset, value in log.items()}
    shown = {value for log in history.visible.values() for value in log.values()}
    return [
        *_reports(history, places),
        *_logs(history, places),
        *_order(history, places),
        *_hanging(history),
        *_transactions(history, shown),
        *_visible_logs(history),
        *_reads(history),
        *(f"client-error: {text}" for text in history.errors),
    ]


def _name(sent: Sent) -> str:
    topic, index = sent.partition
    return f"{sent.value[:40]!r} in {topic}-{index}"


def _reports(history: Deliveries, places: dict[bytes, int]) -> Iterator[str]:
    for sent in history.sent.values():
        if sent.report is not Report.DELIVERED:
            continue
        if sent.value not in places:
            yield f"lost: {_name(sent)} was reported as delivered, and is not in the log"
        elif sent.offset >= 0 and history.stored[sent.partition].get(sent.offset) != sent.value:
            yield f"wrong-offset: {_name(sent)} was reported at {sent.offset}, and is at {places[sent.value]}"


def _logs(history: Deliveries, places: dict[bytes, int]) -> Iterator[str]:
    for partition, log in history.stored.items():
        for offset, value in log.items():
            sent = history.sent.get(value)
            if sent is None or sent.partition != partition:
                yield f"never-sent: {value[:40]!r} is at offset {offset} of {partition}"
            elif offset != places[value]:
                yield f"duplicate: {_name(sent)} is at {offset} and at {places[value]}"


def _order(history: Deliveries, places: dict[bytes, int]) -> Iterator[str]:
    streams: dict[tuple[str, Partition], list[Sent]] = defaultdict(list)
    for sent in history.sent.values():
        streams[sent.producer, sent.partition].append(sent)
    for stream in streams.values():
        for earlier, later in pairwise(sent for sent in stream if sent.value in places):
            if places[earlier.value] > places[later.value]:
                yield f"reordered: {_name(earlier)} was sent before {_name(later)}, and is behind it"
        for earlier, later in pairwise(stream):
            is_awaited = earlier.report is Report.NONE and earlier.transaction is later.transaction
            if is_awaited and earlier.value not in places and later.value in places:
                yield f"hole: {_name(later)} is stored, and the earlier {_name(earlier)} is not"


def _transactions(history: Deliveries, shown: set[bytes]) -> Iterator[str]:
    records: dict[Transaction, list[Sent]] = defaultdict(list)
    for sent in history.sent.values():
        if sent.transaction is not None:
            records[sent.transaction].append(sent)
    for transaction, members in records.items():
        present = [sent for sent in members if sent.value in shown]
        absent = [sent for sent in members if sent.value not in shown]
        if present and not transaction.may_be_committed:
            yield f"aborted-read: {_name(present[0])} is visible, but {transaction.name} was not committed"
        elif present and absent:
            yield f"torn: of {transaction.name}, {_name(present[0])} is visible and {_name(absent[0])} is not"
        elif absent and transaction.committed:
            yield f"lost-transaction: {transaction.name} was committed, and none of its records is visible"


def _visible_logs(history: Deliveries) -> Iterator[str]:
    for partition in sorted(history.stored.keys() | history.visible.keys()):
        stored = history.stored[partition]
        visible = history.visible[partition]
        for offset, value in visible.items():
            if stored.get(offset) != value:
                yield f"inconsistent-read: offset {offset} of {partition} depends on the isolation level"
        for offset, value in stored.items():
            sent = history.sent.get(value)
            if sent is not None and sent.transaction is None and offset not in visible:
                yield f"hidden: {_name(sent)} belongs to no transaction, and is not visible"


def _reads(history: Deliveries) -> Iterator[str]:
    for partition, reads in history.reads.items():
        for read in reads:
            yield from _one_read(history, partition, read)
        for earlier, later in pairwise(reads):
            if later.offset <= earlier.offset:
                yield f"reordered-read: offset {later.offset} of {partition} came after {earlier.offset}"
        offsets = {read.offset for read in reads}
        end = max(offsets, default=0)
        for offset in history.visible[partition]:
            if offset < end and offset not in offsets:
                yield f"skipped-read: the consumer has passed offset {offset} of {partition} without its record"


def _one_read(history: Deliveries, partition: Partition, read: Read) -> Iterator[str]:
    sent = history.sent.get(read.value)
    if sent is None or history.stored[partition].get(read.offset) != read.value:
        yield f"inconsistent-read: {read.value[:40]!r} was read at offset {read.offset} of {partition}, and is not there"
        return
    transaction = sent.transaction
    if transaction is None:
        return
    if not transaction.may_be_committed or read.offset not in history.visible[partition]:
        yield f"aborted-read: {_name(sent)} was read, but {transaction.name} was not committed"
    elif transaction.commit_s is not None and read.time_s < transaction.commit_s:
        yield f"uncommitted-read: {_name(sent)} was read {transaction.commit_s - read.time_s:.3f} s before the commit of {transaction.name}"


def _hanging(history: Deliveries) -> Iterator[str]:
    """A transaction hangs if it holds readers up for the margin after its timeout, without an outage in that time.

    Its age counts from the first hold, so it is never overestimated.
    """
    first_seen_s: dict[Transaction, float] = {}
    reported: set[Transaction] = set()
    for hold in sorted(history.holds, key=lambda hold: hold.answered_s):
        sent = history.sent.get(history.stored[hold.partition].get(hold.offset, b""))
        if sent is None or sent.transaction is None:
            yield f"false-hold: no transaction begins at the last stable offset {hold.offset} of {hold.partition}"
            continue
        transaction = sent.transaction
        age_s = hold.asked_s - first_seen_s.setdefault(transaction, hold.answered_s)
        is_overdue = age_s > transaction.timeout_s + history.margin_s
        is_excused = any(start_s < hold.asked_s and hold.asked_s - history.margin_s < end_s for start_s, end_s in history.outages)
        if is_overdue and not is_excused and transaction not in reported:
            reported.add(transaction)
            yield f"hanging: {transaction.name} is open after {age_s:.1f} s, and its timeout is {transaction.timeout_s:g} s"
