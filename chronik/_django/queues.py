"""Declares the handlers of the queues in `TASKS`, and runs their tasks.

They are declared on request. Django imports the backend in every process, and a worker for other handlers must not take tasks.
"""

from __future__ import annotations

import asyncio
import dataclasses
import inspect
import logging
from collections.abc import Collection
from typing import Any

from asgiref.sync import async_to_sync
from django.core.exceptions import ImproperlyConfigured

from chronik._clock import wall_time
from chronik._django import api, results
from chronik._django.backend import Backend
from chronik._django.finding import UnknownTaskError, find_task
from chronik._formats.tasks import DjangoCall
from chronik._jobs.client.tracebacks import users_traceback
from chronik._topics.errors import Reject, Retry
from chronik._topics.failures import unwrapped
from chronik._topics.handlers import Function, TaskRunner, declared
from chronik._topics.record import Record
from chronik._topics.worker import ROLLOUT_PAUSE_S, ROLLOUT_S

log = logging.getLogger("chronik")


@dataclasses.dataclass(frozen=True)
class Queue(TaskRunner):
    """A queue of one backend is the function of a handler: calling it runs one task."""

    alias: str
    name: str
    backend: Backend = dataclasses.field(compare=False)

    def __repr__(self) -> str:
        return f"chronik.django:{self.name}"

    def __call__(self, call: DjangoCall, record: Record[DjangoCall]) -> None:
        task = _find_or_postpone(call, record)
        task = task.using(backend=self.alias, queue_name=self.name, priority=0, run_after=results.run_after(record))
        result = results.started(task, record)
        sender = type(self.backend)
        api.signals.task_started.send_robust(sender, task_result=result)
        try:
            returned = self._run(task, result)
        except BaseException as error:
            error.__traceback__ = users_traceback(error) or error.__traceback__  # Django logs it, too
            cause = unwrapped(error)
            is_final = isinstance(cause, Reject) or (record.is_last_attempt and not isinstance(cause, Retry))
            api.signals.task_finished.send_robust(sender, task_result=results.after_error(result, error, is_final))
            raise
        api.signals.task_finished.send_robust(sender, task_result=results.succeeded(result, returned))

    def _run(self, task: Any, result: Any) -> object:
        """A coroutine gets a loop of its own, as an async view does under WSGI. So its queries run on this thread, beside those of other tasks."""
        context = [api.base.TaskContext(task_result=result)] if task.takes_context else []
        args = [*context, *result.args]
        if inspect.iscoroutinefunction(task.func):
            return async_to_sync(self._await)(task, args, result.kwargs)
        return task.call(*args, **result.kwargs)

    async def _await(self, task: Any, args: list[object], kwargs: dict[str, object]) -> object:
        async with asyncio.timeout(self.backend.checked.timeout_s(self.name)):
            return await task.acall(*args, **kwargs)


def _find_or_postpone(call: DjangoCall, record: Record[DjangoCall]) -> Any:
    """During a deployment, newer code enqueues tasks that this worker lacks. They wait like the values of an unknown kind."""
    try:
        return find_task(call)
    except UnknownTaskError as error:
        due = max(record.timestamp, record.due_at or record.timestamp)
        age_s = abs(wall_time() - due.timestamp())
        if age_s >= ROLLOUT_S:
            raise
        log.warning("The task with the id %s is left to a newer version: %s", record.id, error)
        raise Retry(after=max(ROLLOUT_PAUSE_S, age_s / 10)) from None


def configured_queues() -> list[Queue]:
    backends = [one for one in api.tasks.task_backends.all() if isinstance(one, Backend)]
    return [Queue(backend.alias, name, backend) for backend in backends for name in sorted(backend.queues)]


def declare(queues: list[Queue]) -> None:
    """Declare their handlers. That replaces earlier declarations, because a test may have changed the settings."""
    others = set(configured_queues()).difference(queues)
    declared[:] = [one for one in declared if not isinstance(one.function, Queue) or one.function in others]
    for queue in queues:
        queue.backend.checked.decorator(queue.name)(queue)


def declare_named(names: Collection[str]) -> list[Function]:
    """Declare and return the queues with these names, or all. Raises ImproperlyConfigured."""
    queues = configured_queues()
    if not queues:
        raise ImproperlyConfigured('no entry of the setting TASKS has "BACKEND": "chronik.django.Backend", so there are no tasks to run')
    known = [queue.name for queue in queues]
    for name in names:
        if name not in known:
            raise ImproperlyConfigured(f"the setting TASKS has no queue {name!r}; choose from: {', '.join(known)}")
    chosen = [queue for queue in queues if queue.name in names or not names]
    declare(chosen)
    return list(chosen)
