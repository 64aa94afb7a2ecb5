"""Faults in share groups, for `tests.simulation.mutants`."""

from __future__ import annotations

from collections import deque

from msgspec.structs import replace

from broker.partition.runs import Run
from broker.partition.shares import Change
from broker.shares.base.settings import ShareSettings
from broker.shares.delivery.partition_queues import PartitionQueues
from broker.shares.keys.key_queues import KeyQueues
from broker.shares.keys.key_scheduler import KeyScheduler
from broker.shares.state.failure_tally import FailureTally
from broker.shares.state.ledger import Ledger
from broker.shares.state.letter_history import LetterHistory
from chronik._kafka.errors import ErrorCode
from tests.simulation.mutation import Mutant


def _confirmed_without_a_write():
    original = PartitionQueues._propose

    def write(queues, done):
        original(queues, None) if done is None else done(ErrorCode.NONE)

    return [(PartitionQueues, "_propose", write)]


def _holes_count_as_finished():
    return [(Ledger, "take_change", lambda ledger, *_: Change(ledger.end_offset, []))]


def _locks_end_early():
    original = Ledger.lock
    return [(Ledger, "lock", lambda ledger, member, stop, *_: original(ledger, member, stop, 0))]


QUEUE_MUTANTS = {
    "queues: an acknowledgement is confirmed before it is written": Mutant(_confirmed_without_a_write, "DeliveredAfterAcknowledgement"),
    "queues: unfinished records are not stored": Mutant(_holes_count_as_finished),
    "queues: locks end early": Mutant(_locks_end_early, "LockedTwice"),
    "queues: counts of failures are not stored": Mutant(lambda: [(FailureTally, "take_change", lambda *_: None)], "FailuresMiscounted"),
}


def _freed_before_the_commit():
    return [(KeyScheduler, "free_slots", lambda order: order._free(order._ledger.take_ended(), ErrorCode.NONE))]


def _scan_skips_failed_records():
    return [(Run, "takes_turn", property(lambda run: not run.cause and not run.due_ms))]


def _scan_skips_postponed_records():
    return [(Run, "was_delivered", property(lambda run: run.deliveries > 0))]


def _failure_frees_the_key():
    original = Ledger._unlock

    def unlock(ledger, lock, *arguments):
        ledger._ended.append(range(lock.first, ledger.runs[lock.first].stop))
        original(ledger, lock, *arguments)

    return [(Ledger, "_unlock", unlock)]


def _delivery_frees_the_key():
    original = Ledger.lock

    def lock(ledger, member, stop, *arguments):
        ledger._ended.append(range(ledger.next_ready().first, stop))
        original(ledger, member, stop, *arguments)

    return [(Ledger, "lock", lock)]


def _lines_never_move():
    return [(KeyQueues, "_relist", lambda *_: None)]


ORDER_MUTANTS = {
    "order: a key is free before the commit": Mutant(_freed_before_the_commit, "KeyReordered", options={"nodes": 3, "only_fault": "isolate"}),
    "order: a new leader ignores the keys of failed records": Mutant(_scan_skips_failed_records, "KeyReordered"),
    "order: a new leader ignores the keys of postponed records": Mutant(_scan_skips_postponed_records, "KeyReordered"),
    "order: a failure frees the key": Mutant(_failure_frees_the_key),
    "order: a delivery frees the key": Mutant(_delivery_frees_the_key, "KeyInUse"),
    "order: a free key is not passed on": Mutant(_lines_never_move),
}


def _cancelled_only_on_the_leader():
    original = Ledger.cancel

    def cancel(ledger, first, stop):
        result = original(ledger, first, stop)
        ledger._changed[first] = Run(first, stop)
        return result

    return [(Ledger, "cancel", cancel)]


def _neighbour_is_cancelled():
    original = Ledger.cancel
    return [(Ledger, "cancel", lambda ledger, first, stop: original(ledger, first, stop + 1))]


def _hastened_job_is_dropped():
    return [(Ledger, "run_now", lambda ledger, first, stop, _: ledger.cancel(first, stop)[0])]


_SHORT = {"nodes": 3, "event_seconds": 8}
OPERATOR_MUTANTS = {
    "operators: a cancellation is not replicated": Mutant(_cancelled_only_on_the_leader),
    "operators: the next job is cancelled, too": Mutant(_neighbour_is_cancelled, "LostFromQueue", options=_SHORT),
    "operators: a job that should run now is dropped": Mutant(_hastened_job_is_dropped, "LostFromQueue", options=_SHORT),
    "operators: a pause is ignored": Mutant(lambda: [(ShareSettings, "pauses", lambda *_: False)], "DeliveredInAPause", seed=1, options=_SHORT),
}


def _copies_are_for_all_groups():
    original = LetterHistory.jobs_in

    def jobs_in(history, run, copies, group):
        return original(history, run, deque(one._replace(group=group) for one in copies), group)

    return [(LetterHistory, "jobs_in", jobs_in)]


def _closed_only_on_the_leader():
    original = Ledger.cancel

    def cancel(ledger, first, stop):
        letter = ledger.waiting.find(first).part(first, stop)
        result = original(ledger, first, stop)
        ledger._changed[first] = letter
        return result

    return [(Ledger, "cancel", cancel)]


_SHORT = {"nodes": 3, "event_seconds": 8}
LETTER_MUTANTS = {
    "letters: a ticket can be used again": Mutant(lambda: [(LetterHistory, "_is_first_copy", lambda *_: True)], "LetterRunsTwice", options=_SHORT),
    "letters: tickets are not replicated": Mutant(lambda: [(LetterHistory, "take", lambda *_: [])], "LetterRunsTwice", 2, _SHORT),
    "letters: no ticket is valid": Mutant(lambda: [(LetterHistory, "_is_first_copy", lambda *_: False)]),
    "letters: a copy is for all groups": Mutant(_copies_are_for_all_groups, "LetterRunsInAnotherGroup", options=_SHORT),
    "letters: the next letter is closed, too": Mutant(_neighbour_is_cancelled, "LostLetter", options=_SHORT),
    "letters: closing is not replicated": Mutant(_closed_only_on_the_leader),
}


def _start_is_not_replicated():
    original = Ledger.take_change

    def take_change(ledger, *arguments):
        change = original(ledger, *arguments)
        return replace(change, runs=[Run(run.first, run.stop) if run.is_started else run for run in change.runs])

    return [(Ledger, "take_change", take_change)]


START_MUTANTS = {
    "starts: a start is not replicated": Mutant(_start_is_not_replicated, "StartedJobIsDelivered", options=_SHORT),
    "starts: a new leader gives started jobs up": Mutant(
        lambda: [(Ledger, "recall_started", lambda *_: False)], "RunningJobIsGivenUp", options=_SHORT
    ),
    "starts: orphans wait for ever": Mutant(lambda: [(Ledger, "give_up_orphans", lambda *_: False)], "QueueNotEmptied", options=_SHORT),
}
