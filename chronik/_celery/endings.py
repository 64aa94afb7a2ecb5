"""Watches each task in the worker's pool. It reports a failure to the broker, and requeues a task that Celery would never settle.

Celery forgets a task if an exception escapes from its own code: for example while the result backend is down, or after `sys.exit` on a thread.
With `acks_late`, the worker would renew that task's lock for ever.

A task without `acks_late` is started where Celery would acknowledge it, and ended here (`started_tasks`).
"""

from __future__ import annotations

import traceback
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any

import celery
from billiard.einfo import ExceptionWithTraceback
from celery import bootsteps, signals
from celery.exceptions import Ignore, Reject, Retry, TaskRevokedError, TimeLimitExceeded, WorkerLostError
from celery.worker import state

from chronik._celery import dead_tasks, log
from chronik._celery.channel import Message
from chronik._celery.reasons import failure_of
from chronik._celery.started_tasks import StartedTasks
from chronik._celery.starts import NOT_BEGUN, Start, new_marks_file
from chronik._jobs.client.task_reasons import task_name

_CELERY_REPORTS_REJECTS = celery.VERSION[:2] >= (5, 7)
_PROCESS_ENDS = (WorkerLostError, SystemExit, KeyboardInterrupt)
"""A pool of processes fails a task with one of these if its process has ended."""
_KILLED_GREENLET = (False, None, None)
"""The pool gevent returns this for a task that it has terminated."""
_on_announcement: ContextVar[Callable[[], None] | None] = ContextVar("on_announcement", default=None)
"""It is called if Celery sends `task_failure`, which is how it shows that it does not repeat a task whose process was lost."""


def watch_pool(consumer: Any) -> None:
    """Call it once. `consumer`: that of Celery's worker."""
    pool = consumer.pool
    apply = pool.on_apply
    runs_here = not pool.uses_semaphore and type(pool).__module__.startswith("celery.")
    marks_file = new_marks_file() if pool.uses_semaphore and not pool.forking_enable else None

    def apply_watched(target: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        request: Any = getattr(options.get("callback"), "__self__", None)
        message = getattr(request, "message", None)
        if not isinstance(message, Message):
            return apply(target, *arguments, **options)
        start = message.drop if isinstance(message.drop, Start) else Start(request)
        if not (start.may_wait() if runs_here else start.send()):
            raise TaskRevokedError(request.id)  # Celery then frees the task's place in the pool
        watch = _Watch(consumer, request, start)
        options |= {"callback": watch.on_return, "error_callback": watch.on_failure, "timeout_callback": watch.on_timeout}
        options["accept_callback"] = watch.on_accepted
        if runs_here:
            options["accept_callback"] = partial(start.on_accepted, watch.on_accepted)
            target = partial(watch.guarded, start.run_if_begun, target)
        elif pool.uses_semaphore:
            target = start.in_other_process(target, marks_file)
        return apply(target, *arguments, **options)

    pool.on_apply = apply_watched
    signals.task_failure.connect(_on_task_failure)


def _on_task_failure(**_: Any) -> None:
    notice = _on_announcement.get()
    if notice is not None:
        notice()


class _Watch:
    """The pool's callbacks for one task, in front of those of Celery's request."""

    def __init__(self, consumer: Any, request: Any, start: Start) -> None:
        self._consumer = consumer
        self._request = request
        self._start = start
        self._started: StartedTasks | None = None
        """The keeper of a task without `acks_late`, from its start to its end."""
        self._is_reported = False

    def on_accepted(self, *arguments: Any) -> None:
        request = self._request
        message = request.message
        if message.job is not None:
            message.job.has_begun = True
        if not request.task.acks_late:
            self._started = message.channel.start(message, self._end_at_close)
        request.on_accepted(*arguments)

    def on_return(self, result: Any, **options: Any) -> Any:
        try:
            return self._pass_result(result, **options)
        finally:
            if self._started is not None and _is_cold_shutdown() and self._is_interruption(result):
                self._interrupt()
            self._end()

    def _pass_result(self, result: Any, **options: Any) -> Any:
        if result == NOT_BEGUN:
            return self._start.notice_return()
        if hasattr(result, "exception"):  # after a BaseException in a pool without processes; `on_success` cannot read it
            return self._abandon(_error_of(result), result.traceback)
        has_failed, info, _ = result
        if has_failed:
            self._note_info(info)
        if has_failed and self._is_failure(info):
            self._report()
        elif not has_failed or not _has_raised(info, (Retry,)):
            self._name_task(has_failed=False)
        return self.guarded(self._request.on_success, result, **options)

    def on_failure(self, info: Any, **options: Any) -> Any:
        """The pool has failed the task, as it does when its process is lost."""
        self._note_info(info)
        token = _on_announcement.set(self._report)
        try:
            return self.guarded(self._request.on_failure, info, **options)
        finally:
            _on_announcement.reset(token)
            if _is_cold_shutdown() and not self._start.has_returned:
                self._interrupt()
            self._end(is_dead=self._is_reported and isinstance(_error_of(info), _PROCESS_ENDS))

    def on_timeout(self, soft: bool, timeout: float) -> Any:
        if not soft:
            self._note(TimeLimitExceeded(timeout), "")
            self._report()
            self._end()
        return self.guarded(self._request.on_timeout, soft, timeout)

    def guarded(self, function: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
        try:
            return function(*arguments, **options)
        except Exception as error:
            self._abandon(error, traceback.format_exc())
            self._end()
            raise

    def _end(self, is_dead: bool = False) -> None:
        """End a started task. It does nothing for any other, or a second time."""
        started = self._started
        self._started = None
        if started is not None:
            started.end(self._request.message.job, is_dead)

    def _interrupt(self) -> None:
        if self._started is not None:
            request = self._request
            request.message.failure = failure_of(request.type, WorkerLostError("its worker was shut down while it ran"))
            request.message.fail()
            self._end(is_dead=True)

    def _end_at_close(self) -> None:
        """The channel closes before the pool has given a result. A worker that only connects again lets the task go on."""
        is_worker_ending = _is_cold_shutdown() or self._consumer.controller.blueprint.state != bootsteps.RUN
        if is_worker_ending and not self._start.has_returned:
            self._interrupt()
        self._end()

    def _is_interruption(self, result: Any) -> bool:
        """Return whether a cold shutdown may have caused this result."""
        if result == NOT_BEGUN:
            return False
        if hasattr(result, "exception") or result == _KILLED_GREENLET:
            return True
        has_failed, info, _ = result
        return bool(has_failed) and self._is_failure(info)

    def _abandon(self, error: BaseException, trace: str) -> None:
        """Celery could not finish the task. Only one with `acks_late` may run again."""
        request = self._request
        if _is_cold_shutdown() or (request.acknowledged and request.task.acks_late):
            return
        self._note(error, trace)
        state.task_ready(request)
        if request.acknowledged:
            log.error("%s[%s] has failed, and Celery could not finish it: %r", request.name, request.id, error)
            self._report()
            return
        log.error("%s[%s] is requeued, because Celery could not finish it: %r", request.name, request.id, error)
        request.reject(requeue=True)

    def _is_failure(self, info: Any) -> bool:
        throws = self._request.task.throws or ()
        declared = (throws,) if isinstance(throws, type) else throws  # Celery also takes one class
        return not _has_raised(info, (Retry, Ignore, *declared))

    def _report(self) -> None:
        if not _is_cold_shutdown():
            self._name_task(has_failed=True)
            self._is_reported = True
            self._request.message.fail()

    def _name_task(self, has_failed: bool) -> None:
        name_task = self._request.message.name_task
        if name_task is not None:
            name_task(task_name(self._request.type), has_failed)

    def _note_info(self, info: Any) -> None:
        error = _error_of(info)
        self._note(error, info.traceback)
        is_dead = isinstance(error, Reject) and not error.requeue and self._request.task.acks_late
        if is_dead and not _CELERY_REPORTS_REJECTS:
            dead_tasks.report(self._consumer, self._request.message, error)

    def _note(self, error: BaseException, trace: str) -> None:
        if not _is_cold_shutdown():
            self._request.message.failure = failure_of(self._request.type, error, trace)


def _has_raised(info: Any, kinds: tuple[type, ...]) -> bool:
    """The type is asked, too, because Celery replaces an exception that it cannot pickle."""
    has_such_type = isinstance(info.type, type) and issubclass(info.type, kinds)
    return has_such_type or isinstance(_error_of(info), kinds)


def _error_of(info: Any) -> Any:
    """billiard wraps it, until it has come from another process."""
    return info.exception.exc if isinstance(info.exception, ExceptionWithTraceback) else info.exception


def _is_cold_shutdown() -> bool:
    """It kills the tasks that run, which is no failure of theirs."""
    return state.should_terminate is not None
