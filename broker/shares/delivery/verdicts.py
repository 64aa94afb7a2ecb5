"""Applies the verdicts of a member to a queue. A member that prefetches first reclaims the locks that it had from an earlier leader or connection."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from broker.partition.runs import Run
from broker.shares.base.context import EXPIRED
from broker.shares.base.reasons import LAST_FAILURE
from broker.shares.delivery.queue import Queue
from broker.shares.state.acknowledgements import Acknowledgement
from chronik._jobs.queries import exception_of, headline_of
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.sharing import CANCELLED, NO_DELAY, NO_LEADER_EPOCH, CallRules, Verdict, shortened

_OF_STARTED_JOBS = (Verdict.START, Verdict.ACCEPT, Verdict.REJECT)
"""Verdicts that take a started job back. Any other comes from a member that had only fetched it."""


def check_same_records(queue: Queue, acknowledgements: Sequence[Acknowledgement]) -> None:
    """Raise KafkaError for a verdict on a job that a restore has taken away: a new job may have its offset."""
    for one in acknowledgements:
        if one.leader_epoch != NO_LEADER_EPOCH and queue.partition.epoch_at(one.stop - 1) > one.leader_epoch:
            text = f"The record that this member has of offset {one.stop - 1} is gone: the cluster was restored to an earlier state."
            raise KafkaError(ErrorCode.INVALID_RECORD_STATE, text)


def reclaim(queue: Queue, member: str, acknowledgements: Sequence[Acknowledgement], calls: CallRules) -> None:
    """Lock the named jobs that nobody holds, so that `member` can acknowledge them. Raises KafkaError."""
    context, ledger = queue.context, queue.ledger
    queue.call_timeout_ms = calls.timeout_ms
    missing = [one for one in acknowledgements if ledger.first_not_held(member, one.first, one.stop) is not None]
    if not missing or not queue.open or missing[-1].stop > queue.partition.high_watermark:
        return
    settings = queue.settings()
    if sum(one.stop - one.first for one in missing) > settings.locks_max:
        return
    queue.awaits_reclaims()  # starts the time in which the other members can come
    if not queue.admit_below(missing[-1].stop):  # the earlier leader may have delivered records without a command that says so
        raise KafkaError(ErrorCode.OFFSET_NOT_AVAILABLE, "The new leader is still reading these records; try again.")
    reclaimed: list[Run] = []
    now_ms = context.clock.now_ms()
    for one in missing:
        if one.has_begun and one.verdict in _OF_STARTED_JOBS:
            ledger.adopt(member, one.first, one.stop, now_ms + settings.lock_ms)
        has_returned = one.verdict == Verdict.ACCEPT and not one.reason
        if calls.are_counted and (has_returned or one.verdict == Verdict.START):
            ledger.note_return(member, one.first, one.stop)
        reclaimed += ledger.reclaim(member, one.first, one.stop, now_ms + settings.lock_ms, now_ms, context.wall_time_ms(), calls)
    queue.scheduler.notice_locks(reclaimed)
    queue.arm_timer()


def acknowledge(queue: Queue, member: str, acknowledgements: Sequence[Acknowledgement], done: Callable[[ErrorCode], None]) -> None:
    """Apply the verdicts, or raise KafkaError. `done` gets NONE when they are committed, and at once if they only renew locks."""
    context = queue.context
    if context.node.journal_full():
        raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "The disk is full; nothing was acknowledged.")
    only_renews = all(one.verdict.keeps_lock for one in acknowledgements)
    acknowledgements = queue.cancelled_locks.filtered(acknowledgements, context.clock.now_ms())
    if queue.is_overfull():
        acknowledgements = [one._replace(delay_ms=NO_DELAY) for one in acknowledgements]
    settings = queue.settings()
    has_starts = any(one.verdict == Verdict.START for one in acknowledgements)
    if has_starts and not settings.takes_starts:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "A job can be started only if the upgrade to 0.8.0 is finalized, and its group can renew locks.")
    verdicts: list[Acknowledgement] = []
    of_finished: list[Acknowledgement] = []
    for one in acknowledgements:
        if one.is_late and queue.ledger.first_not_held(member, one.first, one.stop) is not None:
            of_finished.append(one)
        else:
            verdicts.append(one._replace(verdict=Verdict.REJECT) if settings.keeps_failed and one.is_failure else one)
    try:
        queue.ledger.acknowledge(member, verdicts, settings, context.clock.now_ms(), context.wall_time_ms(), queue.call_timeout_ms)
    except KafkaError as error:
        _check_not_cancelled(queue, verdicts)
        _maybe_report_late(queue, error)
        raise
    if only_renews:
        if has_starts and queue.ledger.change_count:
            queue.write()  # the member repeats START with each renewal, so the response need not wait
        done(ErrorCode.NONE)
        return
    _keep_reasons(queue, verdicts)
    for one in verdicts:
        if one.task:
            _follow_task(queue, one)
        if one.is_late:
            queue.ledger.failures.note_late(one.first)
    for one in of_finished:
        if queue.ledger.failures.note_late(one.first):
            _fail_finished(queue, one, settings.keeps_failed)
    queue.publish(done)


def _follow_task(queue: Queue, verdict: Acknowledgement) -> None:
    failures = queue.ledger.failures
    wall_ms = queue.context.wall_time_ms()
    if verdict.reason and not verdict.verdict.keeps_lock:
        is_final = verdict.verdict != Verdict.RELEASE
        failures.extend_streak(verdict.task, verdict.reason, verdict.stop - verdict.first, is_final, wall_ms)
    elif verdict.verdict == Verdict.ACCEPT:
        failures.note_success(verdict.task, wall_ms)


def _fail_finished(queue: Queue, report: Acknowledgement, keeps_failed: bool) -> None:
    has_record = queue.partition.kept.count(max(report.first, queue.partition.log_start_offset), report.stop) > 0
    queue.ledger.fail_finished(report.first, report.reason, keeps_failed and has_record, queue.context.wall_time_ms())
    _keep_reasons(queue, [report])


def _check_not_cancelled(queue: Queue, refused: Sequence[Acknowledgement]) -> None:
    """A worker repeats each refused verdict alone. It then learns that no other worker will get the job."""
    is_one_job = len(refused) == 1 and refused[0].stop == refused[0].first + 1
    if is_one_job and queue.cancelled_locks.has(refused[0].first):
        raise KafkaError(ErrorCode.INVALID_RECORD_STATE, CANCELLED)


def _keep_reasons(queue: Queue, acknowledgements: Sequence[Acknowledgement]) -> None:
    for one in acknowledgements:
        if not one.reason:
            continue
        text = shortened(one.reason).encode()
        dying = [run for run in queue.ledger.waiting.between(one.first, one.stop) if run.cause]
        for run in dying:
            queue.context.reasons.add(queue.identity, range(run.first, run.stop), text)
        if dying:
            continue
        if one.is_failure:
            queue.context.tracebacks.add((queue.identity, exception_of(headline_of(one.reason))), LAST_FAILURE, text)
        else:
            queue.context.tracebacks.add(queue.identity, range(one.first, one.stop), text)


def _maybe_report_late(queue: Queue, refusal: KafkaError) -> None:
    """A member whose lock has expired still lives, so its work was too slow. The job is done again, and its worker may never notice."""
    if queue.has_expired_locks and refusal.code == ErrorCode.INVALID_RECORD_STATE:
        text = "share group %r finishes jobs of %s-%d after their locks of %d ms have expired; they are delivered again, and at last given up"
        partition = queue.partition
        queue.context.report(EXPIRED, text, queue.group, partition.topic, partition.index, queue.settings().lock_ms, topic_id=partition.topic_id)
