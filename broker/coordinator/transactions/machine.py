"""State machine of one partition of `__transaction_state`.

Operations read applied state and return records; only `replay` changes it. The rules are Kafka's (KIP-98, KIP-360, KIP-890): the epoch fences old
producers; a written decision is final, and the current coordinator completes it; with transaction.version 2 the end of each transaction bumps the
epoch, so that a late write cannot enter the next transaction. `survivors.py` adds the rule for outages of all nodes. Pure: time, new producer ids
and the last outage are passed in.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple, TypeVar

import msgspec

from broker.coordinator.runtime.machine import Applied, Outcome, Write
from broker.coordinator.runtime.shard import Shard
from broker.coordinator.transactions.records import decode_key, decode_value, encode_key, encode_value
from broker.coordinator.transactions.state import (
    DECIDED,
    EPOCH_EXHAUSTED,
    EPOCH_MAX,
    IDLE,
    NEXT,
    NO_EPOCH,
    NO_PRODUCER_ID,
    VERSION_EPOCH_BUMP,
    Producer,
    TopicPartition,
    Transaction,
    TransactionState,
)
from broker.coordinator.transactions.survivors import MUST_ABORT, has_lost, is_in_doubt, is_survivor
from broker.memory import text_bytes
from broker.metadata.records import OutageNoted
from chronik._base.errors import DamageError, check
from chronik._kafka.errors import ErrorCode, KafkaError

R = TypeVar("R")


class Answer(NamedTuple):
    """The response to a client. `producer_id` and `epoch`: what the producer must use from now on, for APIs that return it."""

    error: ErrorCode = ErrorCode.NONE
    producer_id: int = NO_PRODUCER_ID
    epoch: int = NO_EPOCH


class ProducerIdNeededError(KafkaError):
    """The operation needs a new producer id. Allocate one and repeat the operation."""


STATE_BYTES_MAX = 24 * 1024 * 1024
OPEN_BYTES_MAX = 28 * 1024 * 1024
"""Sizes of a partition's state from which on it accepts no new transactional ids, and no partitions in transactions. Nodes of earlier releases
cannot install more than 32 MiB."""

Changed = Callable[[Transaction], None]
_state_decoder = msgspec.msgpack.Decoder(list[tuple[str, bytes]])
_NONE = NO_PRODUCER_ID
_TRANSACTION_BYTES, _PARTITION_BYTES = 1_000, 140
_FORGOTTEN_TIMEOUT_MS = 900_000
"""The timeout of a survivor whose transactional id was forgotten, until its next InitProducerId: the default of transaction.max.timeout.ms."""


def _ignore(transaction: Transaction) -> None:
    """Default callback, for replicas that do not lead."""


class TransactionMachine:
    """Implements `broker.coordinator.runtime.machine.Machine`. Invariants: `transactions` and `_values` (the stored bytes) have the same keys, in the
    order of their first records, so that equal states have equal bytes on all replicas. `size_bytes` = size of both in the captured state,
    `memory_bytes` = their approximate memory.

    While leading, `changed` is called with each transaction that changes; when leadership begins, with each that is not complete. `has_room`: see
    `Coordinators`. `outage` returns the cluster's last outage.

    `_completions`: only on the leader, the next state of each decided transaction whose markers are all committed. The first operation that writes
    stores it in front of its own record. So a producer that begins its next transaction at once needs one entry less.
    `_inherited`: only on the leader, the ids whose transactions an earlier leader has decided and not completed.
    """

    __slots__ = (
        "_captured",
        "_changed",
        "_completions",
        "_inherited",
        "_leading",
        "_offsets",
        "_on_depose",
        "_on_lead",
        "_values",
        "commits",
        "has_room",
        "memory_bytes",
        "outage",
        "shard",
        "size_bytes",
        "term",
        "transactions",
    )

    shard: Shard

    def __init__(self, changed: Changed = _ignore, on_lead: Callable[[], None] = lambda: None, on_depose: Callable[[], None] = lambda: None) -> None:
        self.transactions: dict[str, Transaction] = {}
        self.term = 0
        self.commits = 0  # decisions that this replica has replayed; not a part of the state
        self._values: dict[str, bytes] = {}
        self._offsets: dict[str, int] = {}  # of the records that were replayed since `restore`
        self.size_bytes = self.memory_bytes = 0
        self.has_room: Callable[[bool], bool] = lambda new: True
        self.outage: Callable[[], OutageNoted] = OutageNoted
        self._inherited: set[str] = set()
        self._captured: bytes | None = None
        self._completions: dict[str, Transaction] = {}
        self._changed = changed
        self._on_lead = on_lead
        self._on_depose = on_depose
        self._leading = False

    # broker.coordinator.runtime.machine.Machine

    def attach(self, shard: Shard) -> None:
        self.shard = shard

    def replay(self, record: Applied) -> None:
        if record.key is None:
            raise DamageError(f"record {record.offset} of __transaction_state has no key")
        transactional_id = decode_key(record.key)
        if transactional_id is None:
            return
        self._captured = None
        self._count(transactional_id, -1)
        if record.value is None:
            self.transactions.pop(transactional_id, None)
            self._values.pop(transactional_id, None)
            self._offsets.pop(transactional_id, None)
            return
        value = bytes(record.value)
        transaction = decode_value(transactional_id, value)
        self.transactions[transactional_id] = transaction
        self._values[transactional_id] = value
        self._offsets[transactional_id] = record.offset
        self._count(transactional_id, 1)
        self.commits += transaction.state is TransactionState.PREPARE_COMMIT
        if transaction.state not in DECIDED:  # a renewal repeats the decision
            self._completions.pop(transactional_id, None)
            self._inherited.discard(transactional_id)
        if self._leading:
            self._changed(transaction)

    def _count(self, transactional_id: str, change: int) -> None:
        """Add a transaction to the sizes, or with `change` -1 subtract it."""
        value = self._values.get(transactional_id)
        if value is not None:
            size = text_bytes(transactional_id) + len(value)
            self.size_bytes += change * size
            self.memory_bytes += change * (_TRANSACTION_BYTES + 2 * size + _PARTITION_BYTES * len(self.transactions[transactional_id].partitions))

    def fullness(self, memory_bytes_max: int) -> float:
        """The used share of `memory_bytes_max`, or of the size up to which new ids are accepted, whichever is higher."""
        return max(self.memory_bytes / max(memory_bytes_max, 1), self.size_bytes / STATE_BYTES_MAX)

    def replay_marker(self, producer_id: int, producer_epoch: int, committed: bool) -> None:
        """No record of this topic belongs to a transaction."""

    def stored_keys(self) -> list[str]:
        return list(self._values)

    def records_below(self, key: str, offset: int) -> Iterator[Write | None]:
        if key in self._values and self._offsets.get(key, -1) < offset:
            yield Write(encode_key(key), self._values[key])

    def capture(self) -> bytes:
        if self._captured is None:
            self._captured = msgspec.msgpack.encode(list(self._values.items()))
        return self._captured

    def restore(self, data: bytes) -> None:
        try:
            values = _state_decoder.decode(data) if data else []
        except msgspec.MsgspecError as cause:
            raise DamageError(f"the state of a transaction coordinator cannot be decoded: {cause}") from cause
        self._values = dict(values)
        self._offsets = {}
        self.transactions = {name: decode_value(name, value) for name, value in values}
        self.size_bytes = self.memory_bytes = 0
        for name in self._values:
            self._count(name, 1)
        self._captured = None

    def lead(self, term: int) -> None:
        self.term = term
        self._leading = True
        self._inherited = {name for name, transaction in self.transactions.items() if transaction.state in DECIDED}
        self._on_lead()
        for transaction in list(self.transactions.values()):
            if transaction.state not in IDLE:
                self._changed(transaction)

    def depose(self) -> None:
        self._leading = False
        self._completions.clear()
        self._on_depose()

    def _current(self, transactional_id: str) -> Transaction | None:
        """Return the state from which a producer's request continues."""
        return self._completions.get(transactional_id) or self.transactions.get(transactional_id)

    def init_producer(
        self,
        transactional_id: str,
        timeout_ms: int,
        expected: Producer | None,
        new_producer_id: int,
        now_ms: int,
        first_new_id: int = 0,
        can_recover: bool = False,
    ) -> Outcome[Answer]:
        """InitProducerId: fence older producers of the id and return a new epoch. `expected`: the producer id and epoch that the client has now
        (KIP-360).

        An open transaction is aborted first. The client gets CONCURRENT_TRANSACTIONS and retries. A producer id below `first_new_id` may come from
        a restored disk, and a running producer may have its next epoch. So a new instance gets another id.
        """
        known = self._current(transactional_id)
        outage = self.outage()
        if known is None:
            if not self._has_room_for_id():
                return _refuse(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)  # clients retry, and idle ids make room
            made = Transaction(transactional_id, _require_id(new_producer_id), 0, TransactionState.EMPTY, timeout_ms, updated_ms=now_ms)
            made = made._replace(settled=outage.number, can_recover=can_recover)
            return self._write(None, made, Answer(ErrorCode.NONE, made.producer_id, 0))
        if known.state in DECIDED:
            return _refuse(ErrorCode.CONCURRENT_TRANSACTIONS)
        if expected is not None and is_survivor(known, expected, outage, now_ms):
            if known.state is TransactionState.ONGOING:
                return self._abort_in_doubt(known, now_ms, Answer(ErrorCode.CONCURRENT_TRANSACTIONS))
            known = known._replace(producer_id=expected[0], epoch=expected[1])
        changed_id = expected is not None and expected[0] != known.producer_id
        # A client may name the old producer id only to retry the request that replaced it.
        if expected is not None and changed_id and not _was_replaced(known, expected):
            return _refuse(ErrorCode.PRODUCER_FENCED)
        if known.state is TransactionState.ONGOING:
            if expected is not None and expected != (known.producer_id, known.epoch):
                return _refuse(ErrorCode.PRODUCER_FENCED)  # a late request must not abort a newer producer's transaction
            return self._fence(known, new_producer_id, now_ms, Answer(ErrorCode.CONCURRENT_TRANSACTIONS))
        if expected is not None and (changed_id or expected[1] != known.epoch):
            if expected[1] != known.last_epoch:
                return _refuse(ErrorCode.PRODUCER_FENCED)
            return Outcome(Answer(ErrorCode.NONE, known.producer_id, known.epoch))  # a retry
        last_epoch = known.epoch if expected is not None else NO_EPOCH
        if known.exhausted or (expected is not None and self._may_repeat_epochs(known)):
            changed = known._replace(producer_id=_require_id(new_producer_id), epoch=0, previous_producer_id=known.producer_id)
        elif expected is None and known.producer_id < first_new_id:
            # The epoch still rises: Flink takes epoch 0 for a transactional id that was never used.
            changed = known._replace(producer_id=_require_id(new_producer_id), epoch=known.epoch + 1, previous_producer_id=_NONE)
        else:
            changed = known._replace(epoch=known.epoch + 1, previous_producer_id=_NONE)
        changed = changed._replace(
            state=TransactionState.EMPTY, timeout_ms=timeout_ms, last_epoch=last_epoch, next_producer_id=_NONE, started_ms=-1, updated_ms=now_ms
        )
        changed = changed._replace(settled=outage.number, can_recover=can_recover, is_inherited=False)
        return self._write(known, changed, Answer(ErrorCode.NONE, changed.producer_id, changed.epoch))

    def add_partitions(
        self, transactional_id: str, producer: Producer, partitions: Iterable[TopicPartition], client_version: int, now_ms: int
    ) -> Outcome[Answer]:
        """AddPartitionsToTxn, AddOffsetsToTxn, and the partitions that Produce v12 adds implicitly.

        A survivor's own request succeeds without an effect, and its writes are refused. Clients recover from that, and they then send their abort.
        """
        known = self._current(transactional_id)
        if is_survivor(known, producer, self.outage(), now_ms):
            return _refuse(MUST_ABORT) if client_version >= VERSION_EPOCH_BUMP else Outcome(Answer())
        refused = _check_producer(known, producer)
        if refused is not None or known is None:
            return _refuse(refused or ErrorCode.INVALID_PRODUCER_ID_MAPPING)
        added = frozenset(partitions)
        if known.state is TransactionState.ONGOING and added <= known.partitions:
            return Outcome(Answer())
        if self.size_bytes > OPEN_BYTES_MAX or not self.has_room(False):
            return _refuse(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)  # clients retry, and transactions that stay open are aborted
        changed = known._replace(
            state=TransactionState.ONGOING, partitions=known.partitions | added, client_version=client_version, updated_ms=now_ms
        )
        if known.state is not TransactionState.ONGOING:
            changed = changed._replace(started_ms=now_ms)
        return self._write(known, changed, Answer())

    def verify(self, transactional_id: str, producer: Producer, partition: TopicPartition, now_ms: int = 0) -> ErrorCode:
        """Return NONE if `partition` belongs to the ongoing transaction of `producer` (KIP-890 part 1)."""
        known = self.transactions.get(transactional_id)
        if is_survivor(known, producer, self.outage(), now_ms):
            return MUST_ABORT
        refused = _check_producer(known, producer)
        if refused is not None or known is None:
            return refused or ErrorCode.INVALID_PRODUCER_ID_MAPPING
        return ErrorCode.NONE if partition in known.partitions else ErrorCode.TRANSACTION_ABORTABLE

    def end(self, transactional_id: str, producer: Producer, commit: bool, client_version: int, new_producer_id: int, now_ms: int) -> Outcome[Answer]:
        """EndTxn: write the decision. The response does not wait for the markers."""
        known = self._current(transactional_id)
        if is_survivor(known, producer, self.outage(), now_ms):
            if known is not None and known.state in DECIDED:
                return _refuse(ErrorCode.CONCURRENT_TRANSACTIONS)
            if commit:
                return Outcome(self._answer_commit_of_survivor(known, producer, client_version))
            return self._settle(transactional_id, producer, client_version, new_producer_id, now_ms)
        if known is None:
            return _refuse(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
        state = known.state
        bumps = client_version >= VERSION_EPOCH_BUMP
        if bumps and state in DECIDED:
            # Must be the first check, as in Kafka: the client may already use the next epoch or producer id.
            return _refuse(ErrorCode.CONCURRENT_TRANSACTIONS)
        producer_id, epoch = producer
        current = producer == (known.producer_id, known.epoch)
        # A retry after a lost response still names the epoch, or the producer id, from before the first attempt.
        id_replaced = bumps and _was_replaced(known, producer) and known.epoch == 0
        retried = id_replaced or (bumps and known.epoch == epoch + 1)
        if known.producer_id != producer_id and not id_replaced:
            return _refuse(_other_id_error(known, producer_id))
        if not (current or (retried and state in (TransactionState.COMPLETE_COMMIT, TransactionState.COMPLETE_ABORT))):
            return _refuse(ErrorCode.PRODUCER_FENCED)
        if state in DECIDED:
            return _refuse(ErrorCode.CONCURRENT_TRANSACTIONS)
        if state is TransactionState.ONGOING:
            return self._decide(known, commit, client_version, new_producer_id, now_ms)
        if retried and commit and state is TransactionState.COMPLETE_ABORT:
            return _refuse(ErrorCode.PRODUCER_FENCED)  # the coordinator has aborted it, for example after its timeout (KAFKA-20785)
        if state is not TransactionState.EMPTY and (retried or not bumps):
            if state is not (TransactionState.COMPLETE_COMMIT if commit else TransactionState.COMPLETE_ABORT):
                return _refuse(ErrorCode.INVALID_TXN_STATE)
            return Outcome(Answer(ErrorCode.NONE, known.producer_id, known.epoch))
        if bumps and not commit:
            return self._decide(known, commit, client_version, new_producer_id, now_ms)  # an empty transaction; the epoch is bumped anyway
        return _refuse(ErrorCode.INVALID_TXN_STATE)

    def _answer_commit_of_survivor(self, known: Transaction | None, producer: Producer, client_version: int) -> Answer:
        """Refuse the commit, unless it may be a retry. Without the epoch bump, a retry looks like the commit of a transaction that is lost whole."""
        may_be_retry = (
            known is not None
            and client_version < VERSION_EPOCH_BUMP
            and known.state is TransactionState.COMPLETE_COMMIT
            and producer == (known.producer_id, known.epoch)
        )
        if known is None or not may_be_retry:
            return Answer(MUST_ABORT)
        if not has_lost(known, self.outage()):
            return Answer(ErrorCode.NONE, *producer)
        if known.is_inherited:  # both are likely, and only a fatal error leaves the outcome open
            return Answer(ErrorCode.INVALID_TXN_STATE)
        return Answer(MUST_ABORT)

    def _settle(self, transactional_id: str, producer: Producer, client_version: int, new_producer_id: int, now_ms: int) -> Outcome[Answer]:
        """Handle the abort of a survivor: abort what is open, then make the survivor the producer of its transactional id."""
        known = self._current(transactional_id)
        if known is None:
            if not self._has_room_for_id():
                return _refuse(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
            known = Transaction(transactional_id, *producer, TransactionState.EMPTY, _FORGOTTEN_TIMEOUT_MS)
        if known.state is TransactionState.ONGOING:
            return self._abort_in_doubt(known, now_ms, Answer(ErrorCode.CONCURRENT_TRANSACTIONS))
        adopted = known._replace(producer_id=producer[0], epoch=producer[1])
        return self._decide(adopted, False, client_version, new_producer_id, now_ms)

    def _abort_in_doubt(self, known: Transaction, now_ms: int, response: Answer) -> Outcome[Answer]:
        """Abort a transaction from before an outage without fencing its producer, which can write nothing until it has aborted, too."""
        changed = known._replace(state=TransactionState.PREPARE_ABORT, last_epoch=NO_EPOCH, updated_ms=now_ms)
        if known.client_version >= VERSION_EPOCH_BUMP:  # its partitions expect a new epoch in each marker
            changed = changed._replace(epoch=_epoch_after(known), last_epoch=known.epoch)
        return self._write(known, changed, response)

    def _may_repeat_epochs(self, known: Transaction) -> bool:
        """Whether a forgotten history may have issued the next epochs of the producer id. The producer then gets another id."""
        return known.producer_id < self.outage().number

    def _has_room_for_id(self) -> bool:
        return self.size_bytes <= STATE_BYTES_MAX and self.has_room(True)

    def markers_committed(self, transactional_id: str, now_ms: int) -> None:
        """Allow the decided transaction to be completed, by `complete` or by its producer's next request."""
        known = self.transactions[transactional_id]
        check(known.state in DECIDED, f"transactional id {transactional_id!r} has markers in the state {known.state.name}")
        state = TransactionState.COMPLETE_COMMIT if known.state is TransactionState.PREPARE_COMMIT else TransactionState.COMPLETE_ABORT
        changed = known._replace(state=state, partitions=frozenset(), updated_ms=now_ms, is_inherited=transactional_id in self._inherited)
        if known.next_producer_id != _NONE:
            changed = changed._replace(producer_id=known.next_producer_id, epoch=0, previous_producer_id=known.producer_id, next_producer_id=_NONE)
        self._completions[transactional_id] = changed

    def complete(self, transactional_id: str) -> Outcome[bool]:
        """Store that the transaction is complete. False: that is stored already, or markers are missing."""
        completion = self._completions.get(transactional_id)
        return Outcome(False) if completion is None else Outcome(True, (_record_of(completion),))

    def abort_timed_out(self, transactional_id: str, producer: Producer, new_producer_id: int, now_ms: int) -> Outcome[Answer]:
        """Abort the open transaction of `producer` after its timeout, and fence the producer."""
        known = self.transactions.get(transactional_id)
        if known is None or known.state is not TransactionState.ONGOING or (known.producer_id, known.epoch) != producer:
            return Outcome(Answer())
        if is_in_doubt(known, self.outage(), now_ms):
            return self._abort_in_doubt(known, now_ms, Answer())
        return self._fence(known, new_producer_id, now_ms, Answer())

    def expire(self, transactional_id: str, updated_ms: int) -> Outcome[bool]:
        """Delete the transactional id if its last use is still that of `updated_ms`."""
        known = self.transactions.get(transactional_id)
        if known is None or known.state not in IDLE or known.updated_ms != updated_ms:
            return Outcome(False)
        return Outcome(True, (Write(encode_key(transactional_id), None),))

    def _decide(self, known: Transaction, commit: bool, client_version: int, new_producer_id: int, now_ms: int) -> Outcome[Answer]:
        state = TransactionState.PREPARE_COMMIT if commit else TransactionState.PREPARE_ABORT
        changed = known._replace(state=state, client_version=client_version, updated_ms=now_ms, settled=self.outage().number)
        if known.started_ms < 0:
            changed = changed._replace(started_ms=now_ms)
        answer = Answer(ErrorCode.NONE, known.producer_id, known.epoch)
        if client_version >= VERSION_EPOCH_BUMP:
            # The markers carry the bumped epoch, so that partitions refuse late writes of the old one.
            changed = changed._replace(epoch=_epoch_after(known), last_epoch=known.epoch, previous_producer_id=_NONE)
            answer = Answer(ErrorCode.NONE, known.producer_id, known.epoch + 1)
            if known.exhausted or self._may_repeat_epochs(known):
                changed = changed._replace(next_producer_id=_require_id(new_producer_id))
                answer = Answer(ErrorCode.NONE, new_producer_id, 0)
        return self._write(known, changed, answer)

    def _fence(self, known: Transaction, new_producer_id: int, now_ms: int, response: Answer) -> Outcome[Answer]:
        """Abort the transaction and fence its producer: the markers carry a higher epoch. If that is the last epoch, the id then gets a new producer
        id, so that no client ever uses the last epoch."""
        next_producer_id = _require_id(new_producer_id) if known.exhausted else _NONE
        changed = known._replace(
            epoch=_epoch_after(known), state=TransactionState.PREPARE_ABORT, last_epoch=NO_EPOCH, next_producer_id=next_producer_id, updated_ms=now_ms
        )
        return self._write(known, changed, response)

    def _write(self, before: Transaction | None, after: Transaction, response: R) -> Outcome[R]:
        state = before.state if before is not None else TransactionState.EMPTY
        check(after.state in NEXT[state], f"transactional id {after.transactional_id!r} cannot go from {state.name} to {after.state.name}")
        same = before is not None and before.producer_id == after.producer_id
        check(before is None or not same or after.epoch >= before.epoch, f"the epoch of {after.transactional_id!r} must not decrease")
        completion = self._completions.get(after.transactional_id)
        if completion is None:
            return Outcome(response, (_record_of(after),))
        return Outcome(response, (_record_of(completion), _record_of(after)))


def _record_of(transaction: Transaction) -> Write:
    return Write(encode_key(transaction.transactional_id), encode_value(transaction))


def _refuse(error: ErrorCode) -> Outcome[Answer]:
    return Outcome(Answer(error))


def _check_producer(known: Transaction | None, producer: Producer) -> ErrorCode | None:
    """Return the error if `producer` may not use the transaction now. A decision in progress is checked first, because it may change id and epoch."""
    if known is None:
        return ErrorCode.INVALID_PRODUCER_ID_MAPPING
    if known.state in DECIDED:
        return ErrorCode.CONCURRENT_TRANSACTIONS
    if known.producer_id != producer[0]:
        return _other_id_error(known, producer[0])
    return ErrorCode.PRODUCER_FENCED if known.epoch != producer[1] else None


def _was_replaced(known: Transaction, producer: Producer) -> bool:
    """Whether `producer` had asked for the change that gave the transactional id its producer id."""
    producer_id, epoch = producer
    return producer_id == known.previous_producer_id and epoch in (known.last_epoch, EPOCH_EXHAUSTED)


def _other_id_error(known: Transaction, producer_id: int) -> ErrorCode:
    """Producer ids rise, so a lower one is that of an earlier instance."""
    return ErrorCode.PRODUCER_FENCED if 0 <= producer_id < known.producer_id else ErrorCode.INVALID_PRODUCER_ID_MAPPING


def _epoch_after(known: Transaction) -> int:
    return min(known.epoch + 1, EPOCH_MAX)


def _require_id(new_producer_id: int) -> int:
    if new_producer_id == NO_PRODUCER_ID:
        raise ProducerIdNeededError(ErrorCode.COORDINATOR_NOT_AVAILABLE, "a new producer id is needed")
    return new_producer_id
