"""Describes the failure of a task of Celery for the broker."""

from __future__ import annotations

import billiard
import celery
from celery.exceptions import Reject

from chronik._jobs.client.labels import reason_of
from chronik._jobs.client.task_reasons import from_own_code, task_reason


def failure_of(task: object, error: BaseException, trace: str = "") -> str:
    """Return the reason with the task's name, if that is known. The text of Celery's `Reject` is a tuple, so its reason takes that place."""
    message = _text_of(error.reason) if isinstance(error, Reject) else None
    return task_reason(task, error, from_own_code(trace, (celery, billiard)), message)


def _text_of(reason: object) -> str:
    if isinstance(reason, BaseException):
        return reason_of(reason)
    return "" if reason is None else str(reason)
