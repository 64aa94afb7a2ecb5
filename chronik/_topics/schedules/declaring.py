"""`every`: checks the user's arguments, and declares a schedule as a handler with a rule."""

from __future__ import annotations

import logging
import re
import sys
from datetime import datetime, timedelta
from pathlib import Path
from typing import cast
from weakref import WeakKeyDictionary
from zoneinfo import ZoneInfo

from chronik._topics import handlers
from chronik._topics.handlers import Decorator, Function, Handler, name_of
from chronik._topics.schedules.rules import Rule, rule_of
from chronik._topics.schedules.store import PREFIX
from chronik._topics.topic import Topic

log = logging.getLogger("chronik")

NAME_LENGTH_MAX = 200
_NAME = re.compile(rf"[A-Za-z0-9._-]{{1,{NAME_LENGTH_MAX}}}")

rules: WeakKeyDictionary[Handler, Rule] = WeakKeyDictionary()
"""Of the handlers that are schedules."""


def every(
    when: str | timedelta,
    *,
    zone: str | ZoneInfo | None = None,
    name: str | None = None,
    attempts: int | None = 10,
    backoff: float | timedelta = 1,
    max_backoff: float | timedelta | None = None,
    timeout: float | timedelta | None = None,
    url: str | None = None,
) -> Decorator[datetime]:
    """A decorator that runs a function once for each tick of a schedule, in one of the processes that `chronik run` or `running` has started.

    The function takes the time of the tick, and optionally its `Record`. Runs do not overlap. Of the ticks that an outage or a long run
    has missed, only the newest runs.

    Args:
        when: a cron expression with five fields, a macro such as `"@daily"`, or a timedelta of whole seconds.
        zone: that of a cron expression, as in `"Europe/Berlin"`. By default UTC.
        name: identifies the schedule in the cluster. By default `MODULE.FUNCTION`.
        attempts: how many calls of one run may fail. This, `backoff`, `max_backoff` and `timeout` are those of `Topic.handler`.
        url: the cluster, as for `Topic`.
    """
    rule = rule_of(when, zone)

    def declare(function: Function) -> Function:
        queue = PREFIX + _checked_name(function, name)
        _check_function(function, queue, url)
        topic = Topic(queue, datetime, url=url)
        topic.handler(group=queue, concurrency=1, ordered=True, attempts=attempts, backoff=backoff, max_backoff=max_backoff, timeout=timeout)(
            function
        )
        rules[handlers.declared[-1]] = rule
        level = "" if log.hasHandlers() else "warning: "  # imports run before the log is set up, and Python then prints the bare text
        for doubt in rule.doubts:
            log.warning("%scheck the rule %s of schedule %s: %s", level, rule.text, queue.removeprefix(PREFIX), doubt)
        return function

    return cast("Decorator[datetime]", declare)


def _checked_name(function: Function, given: str | None) -> str:
    name = _default_name(function) if given is None else given
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise ValueError(f"{name!r} is not the name of a schedule; give name= with 1 to {NAME_LENGTH_MAX} ASCII letters, digits, '.', '_' and '-'")
    return name


def _default_name(function: Function) -> str:
    """A script has the name with which `chronik run` imports it, or the two would be different schedules."""
    module = getattr(function, "__module__", "")
    if module in ("__main__", "__mp_main__"):
        main = sys.modules[module]
        module = getattr(main.__spec__, "name", None) or Path(getattr(main, "__file__", module)).stem
    return f"{module}.{getattr(function, '__name__', function)}"


def _check_function(function: Function, queue: str, url: str | None) -> None:
    """A module that is imported again may declare its schedules again."""
    try:
        handlers.takes_record(function)
    except TypeError as error:
        raise TypeError(f"{error}. The value of a schedule is the time of its tick, as in `def report(due: datetime)`") from None
    for other in handlers.declared:
        if other.topic != queue:
            continue
        is_reloaded = other.function is not function and other.name == name_of(function)
        if other.queue == (url, queue, queue) and not is_reloaded:
            raise ValueError(f"{other.name} has the schedule {queue.removeprefix(PREFIX)} already; give this one another name=")
