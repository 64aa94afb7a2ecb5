"""The handlers that this process has declared."""

from __future__ import annotations

import inspect
import logging
import sys
from annotationlib import Format
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from random import SystemRandom
from types import UnionType
from typing import Annotated, Any, Protocol, TypeVar, Union, get_args, get_origin, overload

from chronik._topics.errors import TopicError
from chronik._topics.link import Destination
from chronik._topics.provisioning import GroupPlan
from chronik._topics.record import Record
from chronik._topics.values import Values

log = logging.getLogger("chronik")
BACKOFF_S_MAX = 900.0
JITTER = 1.25
"""A wait is up to so many times its nominal length, so that values which have failed together do not return together."""
DOUBLINGS_MAX = 64
ATTEMPTS_MAX = 4000
RECORD_NAMES = ("record", "rec", "r", "message", "msg", "m", "metadata", "meta", "info", "context", "ctx", "job", "delivery")
"""A second parameter without an annotation is taken to expect the record if its name ends with one of these words."""
Function = Callable[..., object]
Result = TypeVar("Result")
T = TypeVar("T")


class Decorator(Protocol[T]):
    """Declares a handler, and returns the function unchanged."""

    @overload
    def __call__(self, function: Callable[[T], Result], /) -> Callable[[T], Result]: ...

    @overload
    def __call__(self, function: Callable[[T, Record[T]], Result], /) -> Callable[[T, Record[T]], Result]: ...


@dataclass(frozen=True, eq=False)
class Handler:
    """A function, and the queue that it works on."""

    function: Function
    takes_record: bool
    topic: str
    values: Values
    destination: Destination
    group: GroupPlan
    concurrency: int
    backoff_s: float
    backoff_s_max: float
    timeout_s: float | None

    @property
    def name(self) -> str:
        return name_of(self.function)

    @property
    def last_attempt(self) -> int:
        return self.group.attempts or sys.maxsize

    @property
    def queue(self) -> tuple[str | None, str, str]:
        return self.destination.url, self.topic, self.group.name

    def timeout_error(self) -> TimeoutError:
        return TimeoutError(f"the call has passed its timeout of {self.timeout_s:g} s")

    def wait_s(self, attempt: int) -> float:
        """The wait after this attempt has failed."""
        doubled_s = self.backoff_s * 2.0 ** min(attempt - 1, DOUBLINGS_MAX)
        longest_s = min(JITTER * doubled_s, self.backoff_s_max)
        shortest_s = min(max(longest_s / JITTER, self.backoff_s), longest_s)
        return SystemRandom().uniform(shortest_s, longest_s)


class TaskRunner:
    """Base class of a handler's function that runs tasks of many kinds. Its records name their task in the header `task`."""


declared: list[Handler] = []


def _signature(function: Function) -> inspect.Signature:
    """Annotations may name what is defined later, or only imported for type checkers."""
    return inspect.signature(function, follow_wrapped=False, annotation_format=Format.FORWARDREF)


def takes_record(function: Function) -> bool:
    """Whether it needs a second argument. Raises TypeError for a function that cannot be a handler."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"handler {name_of(function)} has a yield, so calling it would not run it")
    signature = _signature(function)
    for count in (1, 2):
        try:
            signature.bind(*range(count))
        except TypeError:
            continue
        return count == 2 or _may_take_record(signature) or _wraps_one_with_record(function, signature)
    raise TypeError(f"handler {name_of(function)} must take the value, or the value and a chronik.Record; it takes {signature}")


def _may_take_record(signature: inspect.Signature) -> bool:
    """A second parameter with a default gets the record only if its name or type asks for that."""
    second = list(signature.parameters.values())[1:2]
    return any(one.kind is one.POSITIONAL_OR_KEYWORD and (one.name == "record" or "Record" in str(one.annotation)) for one in second)


def _wraps_one_with_record(function: Function, signature: inspect.Signature) -> bool:
    passes_all_on = any(one.kind is one.VAR_POSITIONAL for one in signature.parameters.values())
    wrapped = getattr(function, "__wrapped__", None)
    return passes_all_on and wrapped is not None and takes_record(wrapped)


def warn_of_second_argument(function: Function) -> None:
    """Warn if a function that gets the record seems to expect a second value, as the tasks of other queues do."""
    signature = _signature(function)
    if _wraps_one_with_record(function, signature):
        warn_of_second_argument(function.__wrapped__)  # type: ignore[attr-defined]
        return
    second = list(signature.parameters.values())[1:2]
    if second and not _expects_record(second[0], getattr(inspect.unwrap(function), "__globals__", {})):
        advice = "Send several arguments as one value, such as a dataclass. If you mean the record, annotate it as chronik.Record"
        log.warning("Handler %s will get a chronik.Record for its second parameter, `%s`. %s", name_of(function), second[0], advice)


def _expects_record(parameter: inspect.Parameter, names: dict[str, Any]) -> bool:
    if parameter.kind is parameter.VAR_POSITIONAL:
        return True
    if parameter.annotation is parameter.empty:
        return parameter.name.startswith("_") or parameter.name.rpartition("_")[2] in RECORD_NAMES
    return _admits_record(parameter.annotation, names)


def _admits_record(annotation: object, names: dict[str, Any]) -> bool:
    """An annotation that cannot be judged, such as a protocol or a name that is only imported for type checkers, does."""
    if isinstance(annotation, str):
        try:
            annotation = eval(annotation, dict(names))  # as `typing.get_type_hints` does, which needs all of them to resolve
        except Exception:  # noqa: BLE001 - it is the application's code
            return True
    origin = get_origin(annotation) or annotation
    if origin in (Union, UnionType):
        return any(_admits_record(one, names) for one in get_args(annotation))
    if origin is Annotated:
        return _admits_record(get_args(annotation)[0], names)
    is_plain_class = isinstance(origin, type) and origin is not Any and Protocol not in origin.__bases__
    return not is_plain_class or origin in (Record, object)


def handlers_of(functions: Iterable[Any]) -> list[Handler]:
    """All that are declared if no function is given. Raises TopicError."""
    found: list[Handler] = []
    for function in functions:
        own = [one for one in declared if one.function == function]
        if not own:
            raise TopicError(f"{name_of(function)} is not a handler; write @topic.handler(group=…) above it, and above its other decorators")
        found += own
    found = list(dict.fromkeys(found or declared))
    if not found:
        raise TopicError("no handler is declared; write @topic.handler(group=…) above a function, and import its module")
    _check_apart(found)
    return found


def _check_apart(handlers: list[Handler]) -> None:
    """Two functions in one group would each get only some of the values."""
    by_queue: dict[tuple[str | None, str, str], Handler] = {}
    for handler in handlers:
        other = by_queue.setdefault(handler.queue, handler)
        if other is not handler:
            queue = f"topic {handler.topic} in group {handler.group.name}"
            raise TopicError(f"{other.name} and {handler.name} both handle {queue}, so each would get only some values; give each its own group")


def name_of(function: object) -> str:
    name = getattr(function, "__qualname__", None)
    module = getattr(function, "__module__", None)
    return f"{module}.{name}" if module and name else name or repr(function)
