"""The records that wait for one partition, and the rules that write each of them once. No I/O; the sender's lock protects it.

- A partition has one batch at a time. After a retriable error the same bytes are sent again, and the broker drops a repetition.
- A batch that is dropped may still arrive. So the partition then begins a new epoch, whose first batch makes the broker refuse the old one.
- A batch that may have been stored is rebuilt only if the broker lacks it. Its records are acknowledged, or fail with UnknownResultError.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from chronik._kafka.client.errors import TOO_LARGE, Cause, RefusedError, UnknownResultError
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.client.producing.delivery import Delivery, Written
from chronik._kafka.client.producing.identity import NO_IDENTITY, Identity
from chronik._kafka.client.retries import is_retriable, may_have_happened
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.builder import Packed
from chronik._kafka.records.reader import Record

BATCH_BYTES = 512 * 1024
"""Brokers accept batches of 1 MiB by default. A larger record has a batch of its own."""
_FORGOTTEN = frozenset({ErrorCode.UNKNOWN_PRODUCER_ID, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER})
"""The broker has forgotten the producer. It does not have the batch, or it would have recognised the repetition."""


@dataclass(eq=False, slots=True)
class Chunk:
    """The records of one delivery that this partition has yet to get. `is_suspect`: it was in a batch with others that was refused."""

    delivery: Delivery
    records: list[Record]
    is_suspect: bool = False


class Span(NamedTuple):
    """The first `length` records of a chunk, which begin at `start` in a batch."""

    start: int
    length: int


@dataclass(eq=False, slots=True)
class Batch:
    """`spans` lacks the chunks that were given up. `node`: the broker that is asked now. `data`: None until it is encoded."""

    identity: Identity
    records: list[Record] = field(default_factory=list)
    spans: dict[Chunk, Span] = field(default_factory=dict)
    size_bytes: int = 0
    data: bytes | None = None
    node: int | None = None
    may_be_stored: bool = False

    @property
    def packed(self) -> Packed | None:
        """It is alone in its batch."""
        first = self.records[0]
        return first if isinstance(first, Packed) else None


class PartitionQueue:
    """The records that wait for one partition, and its one batch in flight.

    `failure`: the last retriable error. While `is_resting`, the queue waits for newer metadata. `sent_s`: the last attempt.
    """

    def __init__(self, tp: TopicPartition, topic_id: bytes) -> None:
        self.tp = tp
        self.topic_id = topic_id
        self.chunks: deque[Chunk] = deque()
        self.batch: Batch | None = None
        self.failure: Exception | None = None
        self.is_resting = False
        self.sent_s = 0.0
        self._identity: Identity | None = None
        """That of the next batch. None: a new epoch is due."""
        self._batch_bytes = BATCH_BYTES

    def is_due(self, leader: int | None) -> bool:
        """Whether `leader` should get a batch. An earlier leader may hang with the same one."""
        if leader is None or not self.chunks or self.is_resting:
            return False
        if self.batch is None or self.batch.node is None:
            return True
        return self.batch.node != leader and self.batch.identity != NO_IDENTITY

    def take(self, node: int, new_epoch: Callable[[], Identity | None], now_s: float) -> Batch | None:
        """The batch to send to `node`. None if the producer needs an id first."""
        if self.batch is None:
            self._identity = self._identity or new_epoch()
            if self._identity is None:
                self.is_resting = True
                return None
            self.batch = self._collect(self._identity)
        elif self.batch.node is not None:
            self.batch.may_be_stored = True
        self.batch.node = node
        self.sent_s = now_s
        return self.batch

    def _collect(self, identity: Identity) -> Batch:
        """The first records that fit into a batch before compression, and at least one."""
        batch = Batch(identity)
        for chunk in self.chunks:
            start = len(batch.records)
            if isinstance(chunk.records[0], Packed):
                return batch if start else Batch(identity, chunk.records[:1], {chunk: Span(0, 1)}, size_of(chunk.records[0]))
            for record in chunk.records:
                size_bytes = size_of(record)
                if batch.records and batch.size_bytes + size_bytes > self._batch_bytes:
                    break
                batch.records.append(record)
                batch.size_bytes += size_bytes
            length = len(batch.records) - start
            if length:
                batch.spans[chunk] = Span(start, length)
            if length < len(chunk.records) or chunk.is_suspect:
                break
        return batch

    def acknowledge(self, batch: Batch, base_offset: int, now_s: float) -> None:
        """`base_offset` is -1 if the broker only says that it has the batch already."""
        if batch is not self.batch:
            return
        self.batch = None
        self.failure = None
        self.is_resting = False
        self._identity = batch.identity.after(len(batch.records) if batch.packed is None else batch.packed.length)
        for chunk, (start, length) in batch.spans.items():
            del chunk.records[:length]
            if not chunk.records:
                self.chunks.remove(chunk)
            chunk.delivery.succeed(Written(self.tp[1], length, base_offset + start if base_offset >= 0 else -1), now_s)

    def refuse(self, batch: Batch, node: int, error: Exception) -> None:
        """The attempt at `node` has failed."""
        if batch is not self.batch or batch.node != node:
            return
        batch.node = None
        batch.may_be_stored |= may_have_happened(error)
        code = error.code if isinstance(error, RefusedError) else None
        would_be_doubled = batch.may_be_stored and batch.identity == NO_IDENTITY
        if code in _FORGOTTEN:
            self._drop_batch()
            self._rest(error)
        elif is_retriable(error) and not would_be_doubled:
            self._rest(error)
        elif batch.may_be_stored:
            self._give_up_batch(batch, error)
        elif len(batch.records) > 1 and code in TOO_LARGE:
            self._batch_bytes = batch.size_bytes // 2  # found by trying: a user who may write need not have the right to read the limit
            self._drop_batch()
        elif self._is_mixed(batch):
            for chunk in batch.spans:
                chunk.is_suspect = True
            self._drop_batch()
        else:
            self._give_up_batch(batch, error)

    def give_up(self, chunk: Chunk, error: Exception) -> None:
        """Fail the remaining records of a chunk. Its batch goes on unchanged for the other chunks."""
        self.chunks.remove(chunk)
        batch = self.batch
        if batch is not None and batch.spans.pop(chunk, None) is not None:
            if batch.spans or batch.may_be_stored or batch.node is not None:
                error = _unknown_result(error)
            if not batch.spans:
                self._drop_batch()
        if not self.chunks:
            self.failure = None
            self.is_resting = False
        chunk.delivery.fail(self.tp[1], len(chunk.records), error)

    def clear(self) -> None:
        """Forget all records, without a result for them."""
        self.chunks.clear()
        self._drop_batch()

    def _is_mixed(self, batch: Batch) -> bool:
        """Whether it has records of several deliveries, including those that were given up."""
        return next(iter(batch.spans.values())).length < len(batch.records)

    def _rest(self, error: Exception) -> None:
        self.failure = error
        self.is_resting = True

    def _give_up_batch(self, batch: Batch, error: Exception) -> None:
        for chunk in list(batch.spans):
            self.give_up(chunk, error)

    def _drop_batch(self) -> None:
        self.batch = None
        self._identity = None


def _unknown_result(error: Exception) -> UnknownResultError:
    if isinstance(error, UnknownResultError):
        return error
    cause: Cause | None = getattr(error, "cause", None)
    return UnknownResultError(f"{error}; the records may have been written", cause)


def size_of(record: Record) -> int:
    """At least its bytes in a batch."""
    size = 32 + len(record.key or b"") + len(record.value or b"")
    for name, value in record.headers:
        size += len(name) + len(value or b"") + 8
    return size
