"""Hooks in Celery's worker.

They tell the broker when a redelivered task starts, so that a task that was only prefetched uses up no attempt. And they report dead tasks,
and connect the modules that drop lost tasks (`starts`), report failed ones (`endings`) and cancel revoked ones (`revoked_tasks`).
Those import Celery's worker, which callers do not need.
"""

from __future__ import annotations

from functools import partial
from typing import Any
from weakref import WeakValueDictionary

from celery import bootsteps, signals

from chronik._celery import dead_tasks
from chronik._celery.channel import Channel, Message
from chronik._kafka.client.settings.url import SCHEME

_received: WeakValueDictionary[str, Message] = WeakValueDictionary()
"""Redelivered messages whose tasks will run in this process, by the id of the task."""


def install() -> None:
    signals.worker_init.connect(_on_init)


class DeadTasks(bootsteps.StartStopStep):  # type: ignore[misc]
    """A step of the worker's consumer. It runs for each new connection, before the first task is delivered."""

    requires = ("celery.worker.consumer.tasks:Tasks",)
    _watches_pool = False
    _revoked_tasks: Any = None

    def start(self, consumer: Any) -> None:
        from chronik._celery.endings import watch_pool
        from chronik._celery.revoked_tasks import RevokedTasks

        channel = consumer.task_consumer.channel
        if not isinstance(channel, Channel):
            return
        channel.on_last_delivery = partial(dead_tasks.give_up, consumer)
        consumer.on_unknown_task = partial(dead_tasks.reject_unknown, consumer)
        consumer.on_invalid_task = partial(dead_tasks.reject_invalid, consumer)
        consumer.on_unknown_message = partial(dead_tasks.reject_foreign, consumer)
        consumer.on_decode_error = partial(dead_tasks.reject_undecodable, consumer)
        consumer.task_consumer.on_decode_error = consumer.on_decode_error
        if not self._watches_pool:
            self._watches_pool = True
            watch_pool(consumer)
        self.stop(consumer)
        self._revoked_tasks = RevokedTasks(consumer, channel)

    def stop(self, consumer: Any) -> None:
        if self._revoked_tasks is not None:
            self._revoked_tasks.stop()
            self._revoked_tasks = None


def _on_init(sender: Any, **_: Any) -> None:
    """Mingle gives a new worker the revoked tasks of the others. Like Gossip, it runs only with brokers that it knows to broadcast."""
    from celery.worker.consumer import Gossip, Mingle

    from chronik._celery.starts import watch_start  # before the pool forks

    Mingle.compatible_transports.add(SCHEME)
    Gossip.compatible_transports.add(SCHEME)
    signals.task_received.connect(watch_start)
    signals.task_received.connect(_on_received)
    signals.task_prerun.connect(_on_start)
    sender.app.steps["consumer"].add(DeadTasks)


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
