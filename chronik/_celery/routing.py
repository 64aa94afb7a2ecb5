"""AMQP's exchanges and queues, as far as Celery uses them. Pure.

A *shared* queue is a topic, whose tasks go to one worker each. A *private* queue belongs to one process. It is a filter on the topic of messages.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import lru_cache
from typing import NamedTuple
from zlib import crc32

DIRECT, TOPIC, FANOUT = "direct", "topic", "fanout"


class Binding(NamedTuple):
    """`kind`: the type of the exchange."""

    exchange: str
    kind: str
    pattern: str

    def matches(self, exchange: str, routing_key: str) -> bool:
        if exchange != self.exchange:
            return False
        if self.kind == TOPIC:
            return _expression(self.pattern).fullmatch(f"{routing_key}.") is not None
        return self.kind == FANOUT or routing_key == self.pattern

    def spots(self) -> set[int] | None:
        """Those that `spot` gives to the matching messages. None stands for all."""
        spots = {spot(self.exchange, None, self.pattern)}  # a publisher may not know the type
        if self.kind != TOPIC:
            return spots
        if _first_word(self.pattern) in ("*", "#"):
            return None
        return spots | {spot(self.exchange, TOPIC, self.pattern)}


@dataclass(slots=True)
class Declared:
    """A queue that this connection has declared."""

    name: str
    is_exclusive: bool = False
    deletes_itself: bool = False
    bindings: frozenset[Binding] = frozenset()

    @property
    def may_be_private(self) -> bool:
        return self.is_exclusive or self.deletes_itself

    def is_shared(self, has_tasks: bool) -> bool:
        """Several workers can share a queue with `auto_delete`. Replies, events and broadcasts have a queue for each reader."""
        if not self.may_be_private:
            return True
        has_one_reader = self.is_exclusive or any(one.kind == FANOUT for one in self.bindings)
        return has_tasks and not has_one_reader


def is_implied(queue: str, binding: Binding) -> bool:
    """Celery binds each queue that it makes up to an exchange of the same name. Such a binding is not stored."""
    return binding == (queue, DIRECT, queue)


def spot(exchange: str, kind: str | None, routing_key: str) -> int:
    """Chooses the partition of a message for private queues, so that each reads little that is not its own."""
    if not exchange:
        return crc32(routing_key.encode())
    if kind == TOPIC:
        return crc32(f"{exchange} {_first_word(routing_key)}".encode())
    return crc32(exchange.encode())


def address(exchange: str, routing_key: str) -> bytes:
    """The key of a message for private queues. A reader decodes only those that match."""
    return f"{exchange}\0{routing_key}".encode()


def read_address(key: bytes | None) -> tuple[str, str]:
    exchange, _, routing_key = (key or b"").decode(errors="replace").partition("\0")
    return exchange, routing_key


def _first_word(routing_key: str) -> str:
    return routing_key.partition(".")[0]


@lru_cache(1024)
def _expression(pattern: str) -> re.Pattern[str]:
    """Matches words that each end with a dot. `*` stands for one word, `#` for any number."""
    wildcards = {"*": r"[^.]*\.", "#": r"(?:[^.]*\.)*"}
    return re.compile("".join(wildcards.get(word, re.escape(f"{word}.")) for word in pattern.split(".")))
