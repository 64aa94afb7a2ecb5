"""Shortens the traceback of a failed job, so that it begins in the user's code."""

from __future__ import annotations

import traceback
from types import FrameType, TracebackType

from chronik._jobs.client.labels import reason_of

_RUNNERS = ("chronik.", "asyncio.", "concurrent.", "contextlib.", "asgiref.", "django.tasks.", "django_tasks.", "celery.", "taskiq.")
"""These packages call the function of a job."""
_WORKER = "chronik._topics."
"""Its frames also stand between those of the user's hooks and handler."""


def users_traceback(error: BaseException) -> TracebackType | None:
    """Return the traceback from the first frame that belongs to no runner. An error of a runner has none."""
    first = error.__traceback__
    while first is not None and _module_of(first.tb_frame).startswith(_RUNNERS):
        first = first.tb_next
    return first


def described(error: BaseException) -> str:
    """Return the reason for the broker: `Type: message` in the first line, and then the user's traceback."""
    first = users_traceback(error)
    trace = traceback.TracebackException(type(error), error, first)
    frames = zip(trace.stack, traceback.walk_tb(first), strict=False)  # `sys.tracebacklimit` may have cut the stack
    trace.stack[:] = [summary for summary, (frame, _) in frames if not _module_of(frame).startswith(_WORKER)]
    return reason_of(error, "".join(trace.format()))


def _module_of(frame: FrameType) -> str:
    return f"{frame.f_globals.get('__name__')}."
