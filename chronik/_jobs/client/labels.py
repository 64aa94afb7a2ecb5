"""Writes the texts with which a worker names itself and the failures of its jobs, for the lists of members and jobs."""

from __future__ import annotations

import os
import socket
import traceback
from uuid import uuid4

from chronik._jobs.queries import FAILURE_HEADER, FAILURES_HEADER

LINE_LENGTH_MAX = 300


def member_name(role: str) -> str:
    return f"{socket.gethostname()[:64]}:{os.getpid()}:{role[:100]}:{uuid4().hex[:12]}"


def reason_of(error: BaseException, trace: str = "") -> str:
    """Return `Type: message` in the first line, and then the traceback."""
    parts = traceback.format_exception_only(error)
    summary = next(part for part in parts if not part.startswith(" "))  # a SyntaxError begins with its place
    return f"{summary}\n{trace}".rstrip()


def retry_headers(reason: str, failures: int) -> dict[str, bytes]:
    """Return the headers of a new record that repeats a failed job."""
    line = reason.partition("\n")[0][:LINE_LENGTH_MAX]
    return {FAILURE_HEADER: line.encode(errors="backslashreplace"), FAILURES_HEADER: b"%d" % failures}
