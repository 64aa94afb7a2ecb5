"""A `Source` across the link of a query's process. The process can call its methods and nothing else, and they act with the rights of the user."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, get_type_hints

import msgspec
from msgspec import Raw, msgpack

from chronik._sql.errors import SqlError
from chronik._sql.source import Source
from gateway.console.sql.messages import Answer, Call, Link

_TYPES = {name: get_type_hints(method) for name, method in vars(Source).items() if not name.startswith("_")}
"""By method: the types of its parameters in their order, and of "return"."""


class RemoteSource:
    """The side of the query's process."""

    def __init__(self, link: Link) -> None:
        self._link = link

    def __getattr__(self, method: str) -> Callable[..., Any]:
        if method not in _TYPES:
            raise AttributeError(method)
        return partial(self._call, method)

    def _call(self, method: str, *arguments: object) -> Any:
        self._link.send(Call(method, Raw(msgpack.encode(arguments))))
        answer: Answer = self._link.receive(Answer)
        if answer.error is not None:
            raise SqlError(*answer.error)
        return msgpack.decode(answer.value, type=_TYPES[method]["return"])


def answer_call(source: Source, call: Call) -> Answer:
    """The gateway's side. Raises msgspec.DecodeError for a call that a `Source` does not have."""
    if call.method not in _TYPES:
        raise msgspec.DecodeError(f"a source has no method {call.method[:100]!r}")
    parameters = tuple(kind for name, kind in _TYPES[call.method].items() if name != "return")
    arguments = msgpack.decode(call.arguments, type=tuple[parameters])  # type: ignore[valid-type]
    try:
        return Answer(Raw(msgpack.encode(getattr(source, call.method)(*arguments))))
    except SqlError as error:
        return Answer(Raw(msgpack.encode(None)), (error.kind, error.text))
