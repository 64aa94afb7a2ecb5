"""Faults that only clients which do not wait can see, for `tests.simulation.mutants`."""

from __future__ import annotations

from broker.coordinator.runtime.machine import Outcome
from broker.coordinator.transactions.leader import Leader
from broker.coordinator.transactions.machine import Answer, TransactionMachine
from broker.coordinator.transactions.state import VERSION_EPOCH_BUMP, TransactionState
from broker.partition.appending import Appender
from broker.partition.resends import Resends
from chronik._kafka.errors import ErrorCode
from tests.simulation.mutation import Mutant, Patch

GRACE_MS = 5_000


def _refusals_are_forgotten() -> list[Patch]:
    """A batch may overtake a refused one once the leader has refused nothing for five seconds."""
    append = Appender.append
    lead = Appender.lead
    refused_ms = {}

    def note_refusal(appender):
        refused_ms[appender] = appender._context.clock.now_ms()

    def lead_after_refusals(appender):
        note_refusal(appender)
        lead(appender)

    def append_after_grace(appender, records, acks, done, verification=None, prepared=False, is_resend=False):
        if appender._refusal(len(records), acks) is not None:
            note_refusal(appender)
        is_forgotten = appender._context.clock.now_ms() - refused_ms.get(appender, 0) >= GRACE_MS
        append(appender, records, acks, done, verification, prepared, is_resend or is_forgotten)

    return [(Appender, "lead", lead_after_refusals), (Appender, "append", append_after_grace)]


def _earlier_batches_do_not_count() -> list[Patch]:
    """The second arrival of a batch is taken for proof, although an earlier batch has come in between."""
    seen = set()

    def note_out_of_sequence(resends, sender, sequence):
        is_resend = (resends, sender, sequence) in seen
        seen.add((resends, sender, sequence))
        return is_resend

    return [(Resends, "note_out_of_sequence", note_out_of_sequence)]


def _timeouts_start_again() -> list[Patch]:
    return [(Leader, "_lead", Leader._clear)]


def _late_commit_is_a_state_error() -> list[Patch]:
    end = TransactionMachine.end

    def end_with_state_error(machine, transactional_id, producer, commit, client_version, *others):
        known = machine.transactions.get(transactional_id)
        was_aborted = known is not None and known.state is TransactionState.COMPLETE_ABORT and (known.producer_id, known.epoch - 1) == producer
        if was_aborted and commit and client_version >= VERSION_EPOCH_BUMP:
            return Outcome(Answer(ErrorCode.INVALID_TXN_STATE))
        return end(machine, transactional_id, producer, commit, client_version, *others)

    return [(TransactionMachine, "end", end_with_state_error)]


PIPELINING_MUTANTS = {
    "pipelining: a refusal is forgotten after five seconds": Mutant(_refusals_are_forgotten, "^lost:", seed=6),
    "pipelining: a batch is a resend although an earlier one came in between": Mutant(_earlier_batches_do_not_count, "^lost:", seed=10),
    "pipelining: each coordinator starts the timeout of a transaction again": Mutant(_timeouts_start_again, "^hanging:"),
    "pipelining: a commit after the timeout gets a fatal error": Mutant(_late_commit_is_a_state_error, "INVALID_TXN_STATE from EndTxn", seed=5),
}
