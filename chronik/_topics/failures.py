"""Decides what becomes of a job whose call has raised, and reports that to the log and to Sentry."""

from __future__ import annotations

import logging
import sys
from contextlib import AbstractContextManager
from enum import StrEnum
from typing import NamedTuple

from chronik._jobs.client.tracebacks import described, users_traceback
from chronik._kafka.client.sharing.holdings import Job
from chronik._topics.errors import Reject, Retry
from chronik._topics.handlers import Handler

log = logging.getLogger("chronik")


class _NoScope:
    """This context manager does nothing. Unlike `nullcontext`, it leaves no bound method for the garbage collector to scan while a call waits."""

    @staticmethod
    def __enter__() -> None:
        pass

    @staticmethod
    def __exit__(*_failure: object) -> None:
        pass


NO_SCOPE = _NoScope()


class Outcome(StrEnum):
    """How a call has ended. The metrics show these values."""

    DONE = "done"
    FAILED = "failed"
    POSTPONED = "postponed"
    DEAD = "dead"


class Decision(NamedTuple):
    """The end of a failed call. `wait_s`: until the next one. `reason`: for the list of jobs, or the dead letter."""

    outcome: Outcome
    error: BaseException
    wait_s: float = 0.0
    reason: str = ""


def decide(handler: Handler, job: Job, raised: BaseException) -> Decision:
    """Call it in the context of the failure, because it also reports."""
    error = unwrapped(raised)
    if isinstance(error, Retry):
        report(logging.DEBUG, handler, job, "asks for another try in %g s", error.after)
        return Decision(Outcome.POSTPONED, error, error.after)
    if isinstance(error, Reject):
        report(logging.ERROR, handler, job, "has made a dead letter: %r", error, error=error)
        return Decision(Outcome.DEAD, error, reason=described(error))
    if job.delivery >= handler.last_attempt:
        report(logging.ERROR, handler, job, "has failed in its last attempt, and made a dead letter", error=error)
        return Decision(Outcome.DEAD, error, reason=described(error))
    wait_s = handler.wait_s(job.delivery)
    attempt = job.delivery if handler.group.attempts is None else f"{job.delivery} of {handler.group.attempts}"
    report(logging.WARNING, handler, job, "has failed in attempt %s; the next is in %.1f s", attempt, wait_s, error=error)
    return Decision(Outcome.FAILED, error, wait_s, described(error))


def unwrapped(error: BaseException) -> BaseException:
    """A task group raises Retry and Reject inside a group of exceptions. Reject wins; Retry counts only if nothing else has failed."""
    if not isinstance(error, BaseExceptionGroup):
        return error
    parts = [unwrapped(one) for one in error.exceptions]
    retries = [one for one in parts if isinstance(one, Retry)]
    if len(retries) == len(parts):
        return max(retries, key=lambda one: one.after)
    return next((one for one in parts if isinstance(one, Reject)), error)


def place_of(handler: Handler, job: Job) -> str:
    return f"{handler.name} at offset {job.record.offset} of {handler.topic}-{job.source.number}"


def report(level: int, handler: Handler, job: Job, text: str, *arguments: object, error: BaseException | None = None) -> None:
    """Log a line that begins with the handler and the job. Structured logs also get them as the field `chronik`.

    Sentry gets errors, and the first failure of a job, because its last attempt may be days away.
    """
    enable_log()
    facts = {
        "topic": handler.topic,
        "group": handler.group.name,
        "partition": job.source.number,
        "offset": job.record.offset,
        "attempt": job.delivery,
    }
    sentry = sys.modules.get("sentry_sdk")
    if sentry is not None and error is not None and (level >= logging.ERROR or job.delivery == 1):
        sentry.capture_exception(error, contexts={"chronik": facts})
    exc_info = None if error is None else (type(error), error, users_traceback(error) or error.__traceback__)
    log.log(level, f"%s {text}", place_of(handler, job), *arguments, exc_info=exc_info, extra={"chronik": facts})


def report_death(description: str) -> None:
    """Report for another process, which could not. It is an exception, because Sentry may ignore the log."""
    error = ChildProcessError(description)
    if "sentry_sdk" in sys.modules:
        sys.modules["sentry_sdk"].capture_exception(error)
    log.error("Another worker process has ended", exc_info=error)


def enable_log() -> None:
    """By default, `dictConfig` disables each logger that it does not name."""
    log.disabled = False


def own_sentry_scope() -> AbstractContextManager[object]:
    """Sentry keeps tags and breadcrumbs in an object that copies of a context share."""
    isolation_scope = getattr(sys.modules.get("sentry_sdk"), "isolation_scope", None)
    return NO_SCOPE if isolation_scope is None else isolation_scope()
