"""Makes the `TaskResult` that each signal carries, with the fields that Django's own backends give it."""

from __future__ import annotations

import dataclasses
import os
import socket
import traceback
from datetime import datetime
from typing import Any

from django.conf import settings
from django.utils import timezone

from chronik._django import api
from chronik._formats.tasks import DjangoCall
from chronik._jobs.delays import DELIVER_AT
from chronik._topics.record import Record

ENQUEUED_AT = "enqueued_at"
"""The header with the time of `enqueue`. The record's timestamp is that of the send, which waits for the commit."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class SuccessfulResult(api.base.TaskResult):  # type: ignore[misc,name-defined]
    """The result of a task that has returned. Django has no public way to set the return value of its own class."""

    returned: object = dataclasses.field(default=None, repr=False)

    @property
    def return_value(self) -> object:
        """The value as JSON has it, or None if JSON cannot hold it. No result is stored, so such a value does not fail the task."""
        try:
            return enqueued(self.task, self.id, self.enqueued_at, [self.returned], {}).args[0]  # Django converts both in the same way
        except TypeError, ValueError, RecursionError:
            return None


def enqueued(task: Any, id: str, enqueued_at: datetime, args: object, kwargs: object) -> Any:
    """Return the result of a task that has not begun. Raises TypeError or ValueError for arguments that Django does not allow."""
    return api.base.TaskResult(
        task=task,
        id=id,
        status=api.Status.READY,
        enqueued_at=enqueued_at,
        started_at=None,
        finished_at=None,
        last_attempted_at=None,
        args=args,
        kwargs=kwargs,
        backend=task.backend,
        errors=[],
        worker_ids=[],
    )


def run_after(record: Record[DjangoCall]) -> datetime | None:
    if record.due_at is None:
        return None
    return _time_in_header(record, DELIVER_AT, record.due_at)  # the header also has the microseconds


def started(task: Any, record: Record[DjangoCall]) -> Any:
    """Return the result of a task that begins. Django counts the attempts by the ids of their workers, of which only the present one is known."""
    enqueued_at = _time_in_header(record, ENQUEUED_AT, record.timestamp)
    result = enqueued(task, record.id, enqueued_at, record.value.args, record.value.kwargs)
    worker_ids = ["unknown"] * (record.attempt - 1) + [f"{socket.gethostname()}:{os.getpid()}"]
    now = timezone.now()
    return _changed(result, status=api.Status.RUNNING, started_at=now, last_attempted_at=now, worker_ids=worker_ids)


def succeeded(result: Any, returned: object) -> Any:
    return _changed(result, SuccessfulResult, status=api.Status.SUCCESSFUL, finished_at=timezone.now(), returned=returned)


def after_error(result: Any, error: BaseException, is_final: bool) -> Any:
    """Return the result with this error. A task that will run again is ready, and has not finished."""
    kind = type(error)
    entry = api.base.TaskError(exception_class_path=f"{kind.__module__}.{kind.__qualname__}", traceback="".join(traceback.format_exception(error)))
    if is_final:
        return _changed(result, status=api.Status.FAILED, finished_at=timezone.now(), errors=[entry])
    return _changed(result, status=api.Status.READY, errors=[entry])


def _changed(result: Any, kind: type[Any] = api.base.TaskResult, **changes: object) -> Any:
    """Return a changed copy, without the constructor. That would check the arguments again, into which the task may have put any object."""
    fields = {field.name: getattr(result, field.name) for field in dataclasses.fields(result)}
    changed = object.__new__(kind)
    for name, value in (fields | changes).items():
        object.__setattr__(changed, name, value)
    return changed


def _time_in_header(record: Record[DjangoCall], header: str, default: datetime) -> datetime:
    """Return the time as `USE_TZ` wants it. `default` is for the records of earlier releases and of other senders."""
    try:
        return _as_in_project(datetime.fromisoformat(record.headers[header]))
    except KeyError, ValueError, OverflowError:
        return _as_in_project(default)


def _as_in_project(time: datetime) -> datetime:
    if timezone.is_aware(time) == settings.USE_TZ:
        return time
    convert = timezone.make_aware if settings.USE_TZ else timezone.make_naive
    converted: datetime = convert(time)
    return converted
