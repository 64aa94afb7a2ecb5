"""Keeps a task from beginning when its worker has lost it: an operator has cancelled it, or another worker has it now.

Celery looks at a task for the last time when it gives it to the pool, where it can still wait for long. So the pool checks again before the call.
A cancelled task becomes REVOKED. Any other lost task is dropped without a result, which is left to its next worker.
A task without `acks_late` is also given back while its leader cannot be reached, which could not learn of its start.
"""

from __future__ import annotations

import mmap
import tempfile
import threading
import weakref
from collections.abc import Callable
from enum import Enum, auto
from functools import cache, partial
from itertools import count
from typing import IO, Any

from celery.exceptions import TaskRevokedError
from celery.worker import state

from chronik._celery import log
from chronik._celery.channel import Message
from chronik._kafka.client.sharing.holdings import Job

NOT_BEGUN = "not begun"
"""The pool returns this in place of the result of a task that was dropped."""
_MARKS = 4096
_forked_marks = memoryview(mmap.mmap(-1, 2 * 8 * _MARKS)).cast("Q")
"""The numbers of lost tasks, and then of those that have returned. The pool shares them, because the worker imports this before it forks."""
_numbers = count(1)
_lock = threading.RLock()


class _Stage(Enum):
    WAITING = auto()
    SENT = auto()
    """A pool of processes has it, and only its result will show whether it has begun."""
    BEGUN = auto()
    DROPPED = auto()


class Start:
    """Decides whether one task begins. It is the `drop` of the task's message, and so does not keep the request alive."""

    def __init__(self, request: Any) -> None:
        self.number = next(_numbers)
        self._request = weakref.ref(request)
        self._job: Job | None = request.message.job
        self._stage = _Stage.WAITING
        self._marks_path: str | None = None

    def __call__(self) -> None:
        """Drop the task, because its job is lost or its id is revoked."""
        _marks(self._marks_path)[self.number % _MARKS] = self.number
        if self._advance(_Stage.WAITING, _Stage.DROPPED):
            self._drop()

    def may_wait(self) -> bool:
        """Return whether the task is still wanted. Otherwise it is dropped."""
        if self._job is not None and self._job.is_unconfirmed:
            self._maybe_give_back(self._job)
        if self._job is not None and self._job.is_lost:
            self()
        return self._stage is not _Stage.DROPPED

    def _maybe_give_back(self, job: Job) -> None:
        request = self._request()
        if request is not None and job.may_start and not request.task.acks_late and not job.is_lost:
            request.message.channel.give_back(request.message)
            job.is_lost = True

    def send(self) -> bool:
        """Return whether the task may go to another process."""
        return self.may_wait() and self._advance(_Stage.WAITING, _Stage.SENT)

    @property
    def has_returned(self) -> bool:
        """Whether it has returned in another process. A pool that is stopping can drop the result."""
        return _marks(self._marks_path)[_MARKS + self.number % _MARKS] == self.number

    def notice_return(self) -> None:
        """The pool has returned `NOT_BEGUN`."""
        if self._advance(_Stage.SENT, _Stage.DROPPED):
            self._drop()

    def on_accepted(self, accept: Callable[..., None], *arguments: Any) -> None:
        """A pool without processes calls this on the thread of the task, just before `run_if_begun`."""
        if self.may_wait() and self._advance(_Stage.WAITING, _Stage.BEGUN):
            accept(*arguments)

    def run_if_begun(self, target: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
        return NOT_BEGUN if self._stage is _Stage.DROPPED else target(*arguments, **options)

    def in_other_process(self, target: Callable[..., Any], marks_file: IO[bytes] | None) -> Callable[..., Any]:
        self._marks_path = None if marks_file is None else marks_file.name
        return partial(_run_unless_marked, self._marks_path, self.number, target)

    def _advance(self, before: _Stage, after: _Stage) -> bool:
        with _lock:
            if self._stage is not before:
                return False
            self._stage = after
            return True

    def _drop(self) -> None:
        request = self._request()
        if request is None:
            return
        is_with_another = self._job is not None and self._job.is_lost and not self._job.is_cancelled
        if is_with_another:
            log.info("%s[%s] is left to another worker, because its lock may be lost", request.name, request.id)
        else:
            _revoke(request)
        request.execute_using_pool = partial(_refuse, self._request)
        state.task_ready(request)
        request.acknowledge()  # it only frees the task's place


def watch_start(request: Any, **_: Any) -> None:
    """Receives the signal `task_received`."""
    if isinstance(request.message, Message):
        start = request.message.drop = Start(request)
        start.may_wait()


def _refuse(request: weakref.ref[Any], *_: Any, **__: Any) -> None:
    """Celery still has the dropped task in a queue or a timer, and reserves it again when its time comes."""
    dropped = request()
    assert dropped is not None
    state.task_ready(dropped)
    raise TaskRevokedError(dropped.id)


def new_marks_file() -> IO[bytes] | None:
    """Return a file for the marks of a pool that spawns its processes, which inherit no memory."""
    try:
        file = tempfile.NamedTemporaryFile(prefix="chronik-marks-")  # noqa: SIM115 - it lasts as long as the pool
        file.write(bytes(_forked_marks.nbytes))
        file.flush()
    except OSError as error:
        log.warning("A cancelled task that waits in the pool will still begin: %s. Set TMPDIR to a writable folder", error)
        return None
    return file


@cache
def _marks(path: str | None) -> memoryview:
    if path is None:
        return _forked_marks
    try:
        with open(path, "r+b") as file:
            return memoryview(mmap.mmap(file.fileno(), _forked_marks.nbytes)).cast("Q")
    except OSError as error:
        log.warning("A cancelled task that waits in the pool may still begin: %s. Restart the worker", error)
        return _forked_marks


def _run_unless_marked(path: str | None, number: int, target: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
    marks = _marks(path)
    result = NOT_BEGUN if marks[number % _MARKS] == number else target(*arguments, **options)
    marks[_MARKS + number % _MARKS] = number
    return result


def _revoke(request: Any) -> None:
    """Let Celery store the state, and tell chords and monitors. The id does not stay revoked, because it may be sent again."""
    was_revoked = request.id in state.revoked
    state.revoked.add(request.id)
    try:
        request.revoked()
    except Exception:  # noqa: BLE001 - each backend has errors of its own
        log.exception("%s[%s] is cancelled, but that was not passed on", request.name, request.id)
    finally:
        if not was_revoked:
            state.revoked.discard(request.id)
