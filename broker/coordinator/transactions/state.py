"""State of one transactional id, and the allowed transitions.

The numbers are Kafka's (TransactionState), because they are stored in `__transaction_state`. Pure.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple

NO_PRODUCER_ID = -1
NO_EPOCH = -1
EPOCH_MAX = 32_767
EPOCH_EXHAUSTED = EPOCH_MAX - 1
"""The last epoch that a client may use. The next one is reserved for fencing."""
VERSION_EPOCH_BUMP = 2
"""From this transaction.version on, the end of every transaction bumps the epoch (KIP-890 part 2)."""

TopicPartition = tuple[str, int]
Producer = tuple[int, int]
"""(id, epoch)"""


class TransactionState(IntEnum):
    """ONGOING begins with the first partition. PREPARE_* is the decision, which is final. COMPLETE_* means that every partition has its marker.
    `NEXT` has the allowed transitions. Fencing is decided and written in one step, so PREPARE_EPOCH_FENCE is never stored."""

    EMPTY = 0
    ONGOING = 1
    PREPARE_COMMIT = 2
    PREPARE_ABORT = 3
    COMPLETE_COMMIT = 4
    COMPLETE_ABORT = 5
    DEAD = 6
    PREPARE_EPOCH_FENCE = 7

    @property
    def text(self) -> str:
        """The name that Kafka's tools show."""
        return "".join(word.capitalize() for word in self.name.split("_"))


_S = TransactionState
IDLE = frozenset({_S.EMPTY, _S.COMPLETE_COMMIT, _S.COMPLETE_ABORT})
DECIDED = frozenset({_S.PREPARE_COMMIT, _S.PREPARE_ABORT})
NEXT: dict[TransactionState, frozenset[TransactionState]] = {
    # KIP-890 allows aborting an empty transaction, hence the transitions from IDLE states to PREPARE_ABORT.
    _S.EMPTY: frozenset({_S.EMPTY, _S.ONGOING, _S.PREPARE_ABORT}),
    _S.ONGOING: frozenset({_S.ONGOING, _S.PREPARE_COMMIT, _S.PREPARE_ABORT}),
    _S.PREPARE_COMMIT: frozenset({_S.COMPLETE_COMMIT}),
    _S.PREPARE_ABORT: frozenset({_S.COMPLETE_ABORT}),
    _S.COMPLETE_COMMIT: frozenset({_S.EMPTY, _S.ONGOING, _S.PREPARE_ABORT}),
    _S.COMPLETE_ABORT: frozenset({_S.EMPTY, _S.ONGOING, _S.PREPARE_ABORT}),
    _S.DEAD: frozenset(),
    _S.PREPARE_EPOCH_FENCE: frozenset({_S.PREPARE_ABORT}),
}


class Transaction(NamedTuple):
    """A transactional id and the current or last transaction of its producer.

    `last_epoch`: the previous epoch, if its producer was given the current one; a retry with it is recognised. `previous_producer_id` and
    `next_producer_id` are set while a producer id is replaced. Times are the cluster's wall clock. Invariant: `partitions` is
    empty unless the state is ONGOING or in DECIDED.

    For `survivors.py`: `settled` is the number of the last outage since which the producer has ended a transaction or was initialized.
    `can_recover`: the client knows abortable errors (KIP-360). `is_inherited`: another coordinator has completed the decision than the one that made
    it, so the producer may lack the response.
    """

    transactional_id: str
    producer_id: int
    epoch: int
    state: TransactionState
    timeout_ms: int
    partitions: frozenset[TopicPartition] = frozenset()
    last_epoch: int = NO_EPOCH
    previous_producer_id: int = NO_PRODUCER_ID
    next_producer_id: int = NO_PRODUCER_ID
    client_version: int = 0
    started_ms: int = -1
    updated_ms: int = -1
    settled: int = 0
    can_recover: bool = False
    is_inherited: bool = False

    @property
    def exhausted(self) -> bool:
        return self.epoch >= EPOCH_EXHAUSTED
