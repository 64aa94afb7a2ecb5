"""Faults in share groups, for `tests.simulation.mutants`."""

from __future__ import annotations

from broker.partition.shares import Change
from broker.shares.ledger import Ledger
from broker.shares.queues import PartitionQueues
from chronik._kafka.errors import ErrorCode
from tests.simulation.mutation import Mutant


def _confirmed_without_a_write():
    original = PartitionQueues._propose

    def write(queues, done):
        original(queues, None) if done is None else done(ErrorCode.NONE)

    return [(PartitionQueues, "_propose", write)]


def _holes_count_as_finished():
    return [(Ledger, "take_change", lambda ledger, whole, paged: Change(ledger.end_offset, []))]


def _locks_end_early():
    original = Ledger.lock
    return [(Ledger, "lock", lambda ledger, member, stop, *_: original(ledger, member, stop, 0))]


QUEUE_MUTANTS = {
    "queues: an acknowledgement is confirmed before it is written": Mutant(_confirmed_without_a_write, "DeliveredAfterAcknowledgement"),
    "queues: unfinished records are not stored": Mutant(_holes_count_as_finished),
    "queues: locks end early": Mutant(_locks_end_early, "LockedTwice"),
}
