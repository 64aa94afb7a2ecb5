"""Writes the reason for a failed task of Celery or Taskiq. It names the task, because one queue has many kinds of them."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from functools import partial
from types import ModuleType

from chronik._jobs.client.labels import reason_of

NAME_CHARACTERS_MAX = 70
"""A longer name loses its beginning, so that the leader's limit cuts off nothing that tells tasks apart."""
_FRAME = re.compile(r'^  File "(.*)", line .*\n(?:    .*\n)*', re.MULTILINE)
_STACK = re.compile(rf"(?<=Traceback \(most recent call last\):\n)(?:{_FRAME.pattern})+", re.MULTILINE)


def task_reason(task: object, error: BaseException, trace: str = "", message: str | None = None) -> str:
    """Return `Type in task: message` in the first line, and then the traceback. `message` replaces that of the exception."""
    summary = reason_of(error)
    kind = summary.partition("\n")[0].partition(":")[0]
    rest = summary.removeprefix(kind) if message is None else f": {message}".rstrip(": ")
    place = f" in {task_name(task)}" if task else ""
    return f"{kind}{place}{rest}\n\n{trace}".rstrip()


def task_name(task: object) -> str:
    """Return the name as leaders know it. A colon would end the name by which failures are grouped."""
    name = " ".join(str(task).encode(errors="backslashreplace").decode().replace(":", ".").split())
    return name if len(name) <= NAME_CHARACTERS_MAX else "..." + name[3 - NAME_CHARACTERS_MAX :]


def from_own_code(trace: str, libraries: Iterable[ModuleType]) -> str:
    """Return the traceback without the frames by which these packages have called the task. Celery passes it on only as text."""
    folders = tuple(os.path.dirname(library.__file__ or "") + os.sep for library in libraries)
    return _STACK.sub(partial(_from_own_frame, folders), trace)


def _from_own_frame(folders: tuple[str, ...], stack: re.Match[str]) -> str:
    """A stack without a frame of the user stays whole."""
    starts = (frame.start() for frame in _FRAME.finditer(stack[0]) if not frame[1].startswith(folders))
    return stack[0][next(starts, 0) :]
