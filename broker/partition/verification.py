"""Verifies transactional writes (KIP-890): before the first record of a transaction is appended, its coordinator must confirm that the partition
belongs to it. Otherwise no marker would ever end the transaction here.

Leader only. A producer's requests wait in order while the coordinator is asked. Afterwards, and while the transaction is open, they pass at once. A
marker invalidates an earlier confirmation if it may have ended the confirmed transaction: always if its epoch is newer; with the same epoch only if
the producer keeps its epoch across transactions. With the epoch bump, a marker carries the epoch of the next transaction, whose first batches may
already be here; they are confirmed after the previous transaction is complete.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from broker.partition.producers import ProducerTable
from chronik._kafka.errors import ErrorCode

MAX_WAITING = 1_000
"""Limit of one producer's requests that wait for the coordinator. A client has five in flight."""
MAX_VERIFICATIONS = 10_000


class TransactionQuestion(NamedTuple):
    """Does the partition belong to the producer's ongoing transaction? `add`: add it if not (Produce v12, TxnOffsetCommit v5).

    `topic_id` tells the topic from deleted and replaced ones of the same name. It is empty until the upgrade to 0.9 is finalized.
    """

    transactional_id: str
    producer_id: int
    producer_epoch: int
    topic: str
    partition: int
    add: bool
    topic_id: bytes = b""


Verify = Callable[[TransactionQuestion, Callable[[ErrorCode, str], None]], None]
"""Ask the coordinator. The callback is called exactly once, with the coordinator's error."""

Then = Callable[[ErrorCode, str, "Verification | None"], None]
"""Called after verification with (error, message, confirmation for `append`). The confirmation is None if the transaction is already open here."""


class Verification:
    """A question to the coordinator, or its confirmation. `valid` until a marker ends the transaction or leadership is lost. `bumped`: each
    transaction has a new epoch."""

    __slots__ = ("bumped", "epoch", "producer_id", "valid", "waiting")

    def __init__(self, producer_id: int, epoch: int, bumped: bool) -> None:
        self.producer_id = producer_id
        self.epoch = epoch
        self.bumped = bumped
        self.valid = True
        self.waiting: list[Then] | None = []  # None after the response


class TransactionGate:
    """Invariant: at most one verification per producer. Every waiting request is answered exactly once."""

    __slots__ = ("_index", "_known", "_producers", "_topic", "_topic_id", "_verify")

    def __init__(self, producers: ProducerTable, verify: Verify | None, topic: str, topic_id: bytes, index: int) -> None:
        self._producers = producers
        self._verify = verify
        self._topic = topic
        self._topic_id = topic_id
        self._index = index
        self._known: dict[int, Verification] = {}

    def rename(self, topic: str) -> None:
        self._topic = topic

    def enter(self, transactional_id: str, producer: tuple[int, int], add: bool, then: Then) -> None:
        """Call `then` when it is known whether the partition belongs to the transaction of `producer` = (id, epoch)."""
        producer_id, epoch = producer
        known = self._known.get(producer_id)
        if known is not None and known.epoch == epoch:
            if known.waiting is None:
                then(ErrorCode.NONE, "", known)
            elif len(known.waiting) < MAX_WAITING:
                known.waiting.append(then)
            else:
                then(ErrorCode.NOT_ENOUGH_REPLICAS, "too many requests are waiting for the transaction coordinator; nothing was appended", None)
            return
        if self._producers.is_open(producer_id, epoch):
            then(ErrorCode.NONE, "", None)
        elif known is not None and known.epoch > epoch:
            then(ErrorCode.INVALID_PRODUCER_EPOCH, f"producer {producer_id} has epoch {known.epoch}; {epoch} is fenced", None)
        elif self._verify is None:
            then(ErrorCode.INVALID_TXN_STATE, "the batch belongs to a transaction that is not open on this partition", None)
        else:
            self._drop(producer_id)
            verification = self._known[producer_id] = Verification(producer_id, epoch, add)
            if verification.waiting is not None:
                verification.waiting.append(then)
            while len(self._known) > MAX_VERIFICATIONS:
                self._drop(next(iter(self._known)))
            question = TransactionQuestion(transactional_id, producer_id, epoch, self._topic, self._index, add, self._topic_id)
            self._verify(question, partial(self._answered, verification))

    def _answered(self, verification: Verification, error: ErrorCode, message: str) -> None:
        if verification.waiting is None:
            return
        if not error and not verification.valid:
            error = ErrorCode.INVALID_PRODUCER_EPOCH if self._is_fenced(verification) else ErrorCode.INVALID_TXN_STATE
            message = "the transaction ended before the batch arrived"
        waiting, verification.waiting = verification.waiting, None
        if error and self._known.get(verification.producer_id) is verification:
            del self._known[verification.producer_id]
        for then in waiting:
            then(error, message, None if error else verification)

    def _is_fenced(self, verification: Verification) -> bool:
        """Whether a newer epoch of the producer has reached this partition. Clients recover from that, but not all from INVALID_TXN_STATE."""
        in_log = self._producers.find(verification.producer_id)
        if in_log is not None and in_log.epoch > verification.epoch:
            return True
        successor = self._known.get(verification.producer_id)
        return successor is not None and successor.epoch > verification.epoch

    def is_verified(self, producer_id: int, epoch: int) -> bool:
        """Whether the coordinator has confirmed the transaction, and no marker has ended it since."""
        known = self._known.get(producer_id)
        return known is not None and known.epoch == epoch and known.waiting is None

    def ended(self, producer_id: int, marker_epoch: int) -> None:
        """Handle the append of a marker of the producer."""
        verification = self._known.get(producer_id)
        if verification is not None and (marker_epoch > verification.epoch or not verification.bumped):
            self._drop(producer_id)

    def _drop(self, producer_id: int) -> None:
        verification = self._known.pop(producer_id, None)
        if verification is not None:
            verification.valid = False

    def clear(self) -> None:
        """Fail all waiting requests when leadership is lost."""
        known, self._known = self._known, {}
        for verification in known.values():
            verification.valid = False
            waiting, verification.waiting = verification.waiting, None
            for then in waiting or ():
                then(ErrorCode.NOT_LEADER_OR_FOLLOWER, "leadership was lost before anything was appended", None)


_TRY_AGAIN = frozenset(
    {
        ErrorCode.NETWORK_EXCEPTION,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.REQUEST_TIMED_OUT,
    }
)


def produce_error(error: ErrorCode, add: bool) -> ErrorCode:
    """Map an error of the coordinator to one that producers accept from a partition, as Kafka does."""
    if error in _TRY_AGAIN or (error == ErrorCode.CONCURRENT_TRANSACTIONS and not add):
        return ErrorCode.NOT_ENOUGH_REPLICAS
    return ErrorCode.INVALID_PRODUCER_EPOCH if error == ErrorCode.PRODUCER_FENCED else error
