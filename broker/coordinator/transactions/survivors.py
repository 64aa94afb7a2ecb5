"""Finds the producers whose current transaction may have lost a part in an outage of all nodes (docs/adr/0157). Pure.

No request says that a transaction begins, so a coordinator whose disk has gone back would take the rest of a transaction for all of it. A *survivor*
can therefore neither write nor commit. Its abort or its InitProducerId proves that it begins anew, and *settles* its transactional id.
"""

from __future__ import annotations

from broker.coordinator.transactions.state import EPOCH_EXHAUSTED, VERSION_EPOCH_BUMP, Producer, Transaction, TransactionState
from broker.metadata.records import OutageNoted
from chronik._kafka.errors import ErrorCode

MUST_ABORT = ErrorCode.UNKNOWN_PRODUCER_ID
"""The coordinator's answer to a survivor. Each handler turns it into the code after which clients of its API abort and go on."""
MUST_ABORT_TEXT = "the cluster was restored or all its nodes were down, so a part of this transaction may be lost; abort it, and begin it again"


def is_survivor(known: Transaction | None, producer: Producer, outage: OutageNoted, now_ms: int) -> bool:
    """Whether `producer` has outlived `outage`, and must abort. `known`: the state of its transactional id."""
    producer_id, epoch = producer
    is_from_before = 0 <= producer_id < outage.number and 0 <= epoch <= EPOCH_EXHAUSTED
    if not is_from_before:
        return False
    if known is None:
        return True
    if known.settled >= outage.number:
        return False
    current = (known.producer_id, known.epoch)
    if producer > current:  # only a forgotten history can have issued it
        return True
    has_abort_bumped = known.state is TransactionState.COMPLETE_ABORT and known.client_version >= VERSION_EPOCH_BUMP
    has_missed_bump = has_abort_bumped and producer == (known.producer_id, known.last_epoch)
    return (producer == current or has_missed_bump) and is_in_doubt(known, outage, now_ms)


def is_in_doubt(known: Transaction, outage: OutageNoted, now_ms: int) -> bool:
    """Whether the producer that `known` names must abort.

    Without evidence of a loss, two kinds are spared, because a refusal would do certain harm: a client that cannot recover from it, and an open
    transaction within its timeout, whose records the application may have dropped already, as in a two-phase commit.
    """
    if has_lost(known, outage):
        return True
    is_running = known.state is TransactionState.ONGOING and now_ms < known.started_ms + known.timeout_ms
    return known.settled < outage.number and known.can_recover and not is_running


def has_lost(known: Transaction, outage: OutageNoted) -> bool:
    """Whether there is evidence that the disks have gone back since the transactional id was settled."""
    return known.settled < outage.loss_number
