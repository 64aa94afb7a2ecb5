"""Watches how each task with `acks_late` ends in the worker's pool. It notes the failure, and requeues a task that Celery would never settle.

Celery forgets a task if an exception escapes from its own code: for example while the result backend is down, or after `sys.exit` on a thread.
The worker would renew that task's lock for ever.
"""

from __future__ import annotations

import traceback
from collections.abc import Callable
from functools import partial
from typing import Any

import celery
from billiard.einfo import ExceptionWithTraceback
from celery.exceptions import Reject, TimeLimitExceeded
from celery.worker import state

from chronik._celery import dead_tasks, log
from chronik._celery.channel import Message
from chronik._jobs.client.labels import reason_of

_CELERY_REPORTS_REJECTS = celery.VERSION[:2] >= (5, 7)


def watch_pool(consumer: Any) -> None:
    """Call it once. `consumer`: that of Celery's worker."""
    pool = consumer.pool
    apply = pool.on_apply
    runs_here = not pool.uses_semaphore and type(pool).__module__.startswith("celery.")

    def apply_watched(target: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        request: Any = getattr(options.get("callback"), "__self__", None)
        if isinstance(getattr(request, "message", None), Message) and request.task.acks_late:
            watch = _Watch(consumer, request)
            options |= {"callback": watch.on_return, "error_callback": watch.on_failure, "timeout_callback": watch.on_timeout}
            if runs_here:
                target = partial(watch.guarded, target)
        return apply(target, *arguments, **options)

    pool.on_apply = apply_watched


class _Watch:
    """The pool's callbacks for one task, in front of those of Celery's request."""

    def __init__(self, consumer: Any, request: Any) -> None:
        self._consumer = consumer
        self._request = request

    def on_return(self, result: Any, **options: Any) -> Any:
        if hasattr(result, "exception"):  # after a BaseException in a pool without processes; `on_success` cannot read it
            return self._requeue(_error_of(result), result.traceback)
        has_failed, info, _ = result
        if has_failed:
            self._note_info(info)
        return self.guarded(self._request.on_success, result, **options)

    def on_failure(self, info: Any, **options: Any) -> Any:
        self._note_info(info)
        return self.guarded(self._request.on_failure, info, **options)

    def on_timeout(self, soft: bool, timeout: float) -> Any:
        if not soft:
            self._note(TimeLimitExceeded(timeout), "")
        return self.guarded(self._request.on_timeout, soft, timeout)

    def guarded(self, function: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
        try:
            return function(*arguments, **options)
        except Exception as error:
            self._requeue(error, traceback.format_exc())
            raise

    def _requeue(self, error: BaseException, trace: str) -> None:
        request = self._request
        if request.acknowledged or _is_cold_shutdown():
            return
        log.error("%s[%s] is requeued, because Celery could not finish it: %r", request.name, request.id, error)
        self._note(error, trace)
        state.task_ready(request)
        request.reject(requeue=True)

    def _note_info(self, info: Any) -> None:
        error = _error_of(info)
        self._note(error, info.traceback)
        if isinstance(error, Reject) and not error.requeue and not _CELERY_REPORTS_REJECTS:
            dead_tasks.report(self._consumer, self._request.message, error)

    def _note(self, error: BaseException, trace: str) -> None:
        if not _is_cold_shutdown():
            self._request.message.failure = reason_of(error, trace)


def _error_of(info: Any) -> Any:
    """billiard wraps it, until it has come from another process."""
    return info.exception.exc if isinstance(info.exception, ExceptionWithTraceback) else info.exception


def _is_cold_shutdown() -> bool:
    """It kills the tasks that run, which is no failure of theirs."""
    return state.should_terminate is not None
