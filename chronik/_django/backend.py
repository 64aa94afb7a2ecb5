"""Stores the tasks that an application enqueues: after its transactions have committed, or inside one, in the outbox."""

from __future__ import annotations

import json
import logging
import threading
import time
from collections.abc import Callable, Mapping
from functools import partial
from math import inf
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections
from django.utils import timezone

from chronik._clock import monotonic, wall_time
from chronik._django import api, results
from chronik._django.finding import UnknownTaskError, find_task
from chronik._django.options import Options
from chronik._formats.tasks import TASK_HEADER, DjangoCall
from chronik._topics.errors import SendError, TopicError
from chronik._topics.ids import new_id

log = logging.getLogger("chronik")
RECONNECT_S = 0.25
ARGUMENTS_BYTES_MAX = 1_000_000
"""A topic accepts 1 MiB by default. The rest is room for the headers, and for the traceback of a dead letter."""


class _Outage(threading.local):
    """Each thread notes when it has last waited for the cluster in vain."""

    gave_up_s = -inf
    """The tasks that it has enqueued before, and not sent, belong to the same commit."""


_outage = _Outage()


class Backend(api.BaseTaskBackend):  # type: ignore[misc]
    """The backend of `django.tasks` sends each task to the topic of its queue."""

    __module__ = "chronik.django"
    supports_defer = True
    supports_async_task = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        try:
            self.checked = Options(alias, params)
        except (TypeError, ValueError) as error:
            raise ImproperlyConfigured(f"TASKS[{alias!r}]: {error}") from None
        super().__init__(alias, params)

    def enqueue(self, task: Any, args: object, kwargs: object) -> Any:
        """Whatever is wrong with the task or its arguments is raised here, while the caller can still roll back."""
        self.validate_task(task)
        result = results.enqueued(task, new_id(int(1000 * wall_time())).decode(), timezone.now(), args, kwargs)
        send = self._sender(result)
        if self.checked.outbox is not None:
            self._insert(send, result, connections[self.checked.outbox])
        elif in_transaction := _in_transaction():
            _after_commits(in_transaction, partial(self._send_committed, send, result, monotonic()))
        else:
            send()
            self._announce(result)
        return result

    def _sender(self, result: Any) -> Callable[..., None]:
        """The id is also the key, by which operators find a job."""
        task = result.task
        call = _call_of(result)
        try:
            find_task(call)
        except UnknownTaskError as error:
            raise api.InvalidTask(str(error)) from None
        due = task.run_after
        if due is not None and timezone.is_naive(due):
            due = timezone.make_aware(due)
        headers = {TASK_HEADER: call.task, results.ENQUEUED_AT: result.enqueued_at.isoformat()}
        return partial(self.checked.topic(task.queue_name).send, call, key=result.id, id=result.id, headers=headers, at=due)

    def _insert(self, send: Callable[..., None], result: Any, connection: Any) -> None:
        send(using=connection)
        if connection.in_atomic_block:
            connection.on_commit(partial(self._announce, result))
        else:
            self._announce(result)

    def _send_committed(self, send: Callable[..., None], result: Any, enqueued_s: float) -> None:
        """It reports a failure, and does not raise it: Django would drop the commit's other callbacks, and fail a request that has taken effect."""
        try:
            self._send_unless_given_up(send, enqueued_s)
        except TopicError as error:
            fate = "may be lost" if isinstance(error, SendError) and error.may_be_stored else "is lost"
            text = "The task %s with the id %s %s, although its transaction has committed: %s. The option outbox prevents that"
            log.error(text, result.task.module_path, result.id, fate, error)
            api.signals.task_finished.send_robust(type(self), task_result=results.after_error(result, error, is_final=True))
        else:
            self._announce(result)

    def _send_unless_given_up(self, send: Callable[..., None], enqueued_s: float) -> None:
        """A commit waits through an outage once, and not once for each of its tasks. A quick refusal concerns only its own task."""
        if enqueued_s < _outage.gave_up_s:
            raise SendError("the cluster has not answered for an earlier task of this commit")
        began_s = monotonic()
        try:
            _send_when_reachable(send, began_s + self.checked.send_timeout_s)
        except SendError:
            if monotonic() - began_s > self.checked.send_timeout_s / 2:
                _outage.gave_up_s = monotonic()
            raise

    def _announce(self, result: Any) -> None:
        api.signals.task_enqueued.send_robust(type(self), task_result=result)


def _send_when_reachable(send: Callable[..., None], deadline_s: float) -> None:
    """A process that has never reached the cluster fails at once, to show a wrong URL. But web servers start processes during an outage, too."""
    while True:
        try:
            return send()
        except SendError as error:
            can_repeat = error._found_no_broker and not error.may_be_stored
            if not can_repeat or monotonic() + RECONNECT_S >= deadline_s:
                raise
        time.sleep(RECONNECT_S)


def _call_of(result: Any) -> DjangoCall:
    """Return the call with a copy of the arguments, as the task will get them. Raises ValueError for NaN, and for a text that is not Unicode."""
    name = result.task.module_path
    encoded = json.dumps([result.args, result.kwargs], allow_nan=False, ensure_ascii=False, separators=(",", ":")).encode()
    if len(encoded) > ARGUMENTS_BYTES_MAX:
        advice = "store the data in a model or a file, and pass its id"
        raise api.InvalidTask(f"the arguments of {name} take {len(encoded):,} bytes, but may take {ARGUMENTS_BYTES_MAX:,}; {advice}")
    args, kwargs = json.loads(encoded)
    return DjangoCall(name, args, kwargs)


def _in_transaction() -> list[Any]:
    """Return the connections that have yet to commit. Django's `on_commit` refuses one that the application commits by hand."""

    def is_manual(one: Any) -> bool:
        return one.alias == DEFAULT_DB_ALIAS and one.connection is not None and not one.get_autocommit()

    return [one for one in connections.all(initialized_only=True) if one.in_atomic_block or is_manual(one)]


def _after_commits(in_transaction: list[Any], action: Callable[[], None]) -> None:
    """Call it after the last of them has committed, and never if one rolls back."""
    waiting = {connection.alias for connection in in_transaction}

    def note_commit(alias: str) -> None:
        waiting.discard(alias)
        if not waiting:
            action()

    for connection in in_transaction:
        connection.on_commit(partial(note_commit, connection.alias))
