"""Hooks in Celery's worker.

They tell the broker when a redelivered task starts, so that a task that was only prefetched uses up no attempt. And they report dead tasks.
"""

from __future__ import annotations

from functools import partial
from typing import Any
from weakref import WeakValueDictionary, ref

import celery
from celery import bootsteps, signals
from celery.exceptions import InvalidTaskError, NotRegistered, Reject

from chronik._celery import dead_tasks
from chronik._celery.channel import Channel, Message
from chronik._kafka.client.settings.url import SCHEME

_CELERY_REPORTS_REJECTS = celery.VERSION[:2] >= (5, 7)

_received: WeakValueDictionary[str, Message] = WeakValueDictionary()
"""Redelivered messages whose tasks will run in this process, by the id of the task."""


def install() -> None:
    signals.worker_init.connect(_on_init)


class DeadTasks(bootsteps.StartStopStep):  # type: ignore[misc]
    """A step of the worker's consumer. It runs for each new connection, before the first task is delivered."""

    requires = ("celery.worker.consumer.tasks:Tasks",)

    def start(self, consumer: Any) -> None:
        channel = consumer.task_consumer.channel
        if isinstance(channel, Channel):
            channel.on_last_delivery = partial(dead_tasks.give_up, consumer)
            consumer.on_decode_error = partial(dead_tasks.reject_undecodable, consumer)
            consumer.task_consumer.on_decode_error = consumer.on_decode_error


def _on_init(sender: Any, **_: Any) -> None:
    """Mingle gives a new worker the revoked tasks of the others. Like Gossip, it runs only with brokers that it knows to broadcast."""
    from celery.worker.consumer import Gossip, Mingle

    Mingle.compatible_transports.add(SCHEME)
    Gossip.compatible_transports.add(SCHEME)
    signals.task_received.connect(_on_received)
    signals.task_prerun.connect(_on_start)
    sender.app.steps["consumer"].add(DeadTasks)
    signals.task_unknown.connect(_on_unknown)
    signals.task_rejected.connect(_on_unreadable)
    if not _CELERY_REPORTS_REJECTS:
        signals.task_received.connect(_watch_for_reject)


def _on_received(sender: Any, request: Any, **_: Any) -> None:
    """A pool of processes gets a task when one of them is free. The other pools get it at once, but send `task_prerun` in this process."""
    message = request.message
    if not isinstance(message, Message) or message.begin is None:
        return
    if not sender.pool.uses_semaphore:
        _received[request.id] = message
        return
    begin, execute = message.begin, request.execute_using_pool

    def begin_and_execute(pool: Any, **options: Any) -> Any:
        del request.execute_using_pool
        begin()
        return execute(pool, **options)

    request.execute_using_pool = begin_and_execute


def _on_start(task_id: str, **_: Any) -> None:
    message = _received.pop(task_id, None)
    if message is not None and message.begin is not None:
        message.begin()


def _on_unknown(sender: Any, message: Any, name: str, **_: Any) -> None:
    if isinstance(message, Message):
        dead_tasks.fail_dependents(sender, message, NotRegistered(name))


def _on_unreadable(sender: Any, message: Any, exc: Exception | None, **_: Any) -> None:
    if isinstance(message, Message):
        dead_tasks.report(sender, message, exc or InvalidTaskError("the message is not a task"))


def _watch_for_reject(sender: Any, request: Any, **_: Any) -> None:
    if not isinstance(request.message, Message) or not request.task.acks_late:
        return
    message, on_failure, watched = request.message, type(request).on_failure, ref(request)

    def report_reject(info: Any, *arguments: Any, **options: Any) -> Any:
        error = getattr(info.exception, "exc", info.exception)  # billiard wraps it
        if isinstance(error, Reject) and not error.requeue:
            dead_tasks.report(sender, message, error)
        return on_failure(watched(), info, *arguments, **options)

    request.on_failure = report_reject
