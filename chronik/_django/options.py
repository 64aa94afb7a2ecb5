"""Reads and checks one entry of the setting `TASKS`."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from datetime import timedelta
from functools import lru_cache
from typing import Any

from django.conf import settings

from chronik._django import api
from chronik._formats.tasks import DjangoCall
from chronik._topics.handlers import Decorator
from chronik._topics.times import seconds_of
from chronik._topics.topic import Topic

SEND_TIMEOUT_S = 20
"""It is below the 30 s after which gunicorn kills a request, so a task that was not stored is still logged."""
_OF_ENTRY = ("BACKEND", "QUEUES", "OPTIONS")
_OF_HANDLER = ("attempts", "backoff", "max_backoff", "timeout", "rate", "burst", "concurrency")
_OF_BACKEND = ("queues", "outbox", "url", "prefix", "send_timeout")
_HANDLER_DEFAULTS = {"attempts": 1}
"""Django repeats no task, so tasks that are written for it do not expect that."""


class Options:
    """The options of one backend say where its tasks go, and how its workers run them. Raises TypeError or ValueError."""

    def __init__(self, alias: str, entry: Mapping[str, Any]) -> None:
        _check_keys(entry)
        given = entry.get("OPTIONS", {})
        _check_names(given, "OPTIONS", (*_OF_HANDLER, *_OF_BACKEND))
        self._given = given
        self._prefix = given.get("prefix", "django" if alias == "default" else f"django-{alias}")
        self._by_queue = given.get("queues", {})
        self.send_timeout_s = seconds_of(given.get("send_timeout", SEND_TIMEOUT_S), "send_timeout")
        self.outbox: str | None = given.get("outbox")
        """The alias of the database through whose outbox the tasks leave."""
        if self.outbox is not None and self.outbox not in settings.DATABASES:
            raise ValueError(f"outbox is {self.outbox!r}, but must be the alias of a database, such as 'default'")
        self._check_queues(entry.get("QUEUES", [api.tasks.DEFAULT_TASK_QUEUE_NAME]))

    def topic(self, queue: str) -> Topic[DjangoCall]:
        return _topic(f"{self._prefix}.{queue}", self._given.get("url"), self.send_timeout_s)

    def decorator(self, queue: str) -> Decorator[DjangoCall]:
        """Return what declares the queue's handler. Each queue has its own group, and so its own rate, pause and dead letters."""
        topic = self.topic(queue)
        return topic.handler(group=topic.name, **self._of_handler(queue))

    def timeout_s(self, queue: str) -> float | None:
        timeout: float | timedelta | None = self._of_handler(queue).get("timeout")
        return None if timeout is None else seconds_of(timeout, "timeout")

    def _of_handler(self, queue: str) -> dict[str, Any]:
        of_all_queues = {name: self._given[name] for name in _OF_HANDLER if name in self._given}
        return {**_HANDLER_DEFAULTS, **of_all_queues, **self._by_queue.get(queue, {})}

    def _check_queues(self, queues: object) -> None:
        if isinstance(queues, str) or not isinstance(queues, Collection):  # Django takes a text for a list of letters
            raise TypeError(f"QUEUES must be a list, as in ['default', 'mail'], but is {queues!r}")
        if not queues:
            raise ValueError("QUEUES is empty, so no worker would know where to find the tasks; name each queue")
        _check_names(self._by_queue, "the option queues", sorted(queues))
        for queue in queues:
            _check_names(self._by_queue.get(queue, {}), f"queue {queue}", _OF_HANDLER)
            self.decorator(queue)  # checks the values


def _check_keys(entry: Mapping[str, Any]) -> None:
    """Django ignores the keys that it does not know."""
    for name in entry:
        is_meant_for_us = name.lower() in ("options", *_OF_HANDLER, *_OF_BACKEND)  # a later Django may have further keys
        if is_meant_for_us and name not in _OF_ENTRY:
            raise ValueError(f"the key {name!r} has no effect; use {', '.join(_OF_ENTRY)}, and put options into OPTIONS")


def _check_names(given: object, place: str, known: Collection[str]) -> None:
    if not isinstance(given, Mapping):
        raise TypeError(f"{place} must be a dict with some of these keys: {', '.join(known)}")
    for name in given:
        if name not in known:
            raise ValueError(f"{place} has the unknown key {name!r}; use {', '.join(known)}")


@lru_cache(maxsize=1000)
def _topic(name: str, url: str | None, timeout_s: float) -> Topic[DjangoCall]:
    """Django makes a backend for each thread, and under ASGI for each request. They share their topics."""
    return Topic(name, DjangoCall, url=url, timeout=timeout_s)
