"""Generates requests of every served key and version from the protocol's definitions, with extreme values in every field.

Requests that would legitimately disturb other clients (delete, move or reconfigure a topic) name only scratch topics: `harmless`.
"""

from __future__ import annotations

import functools
import importlib
import struct
from dataclasses import dataclass
from random import Random
from typing import Any, Final

from broker.node.apis import SERVED_APIS
from chronik._kafka.protocol.api_keys import APIS
from chronik._kafka.protocol.message import Message
from tests.fuzz.values import BITS, STRINGS, Context, Known, scalar
from tools.codec import catalogue
from tools.codec.schema import FieldLayout, MessageSchema, StructLayout, layout_of, snake

CLIENT_ID: Final = b"fuzz"
SERVED: Final[dict[int, tuple[int, int]]] = {api.key: api.versions for api in SERVED_APIS.values()}
"""Key -> (first version, last version)."""
PARTITIONS_MAX: Final = 4
"""Limit of new partitions per request. More would really be created."""


@functools.cache
def schemas() -> dict[int, MessageSchema]:
    """The requests of all served keys."""
    found = catalogue.load()
    return {key: found[key][0] for key in SERVED}


@functools.cache
def layout(key: int, version: int) -> StructLayout:
    schema = schemas()[key]
    return layout_of(schema.root, version, version in schema.flexible)


@dataclass(slots=True)
class Typed:
    """One request and its version."""

    message: Message
    version: int
    client_id: bytes = CLIENT_ID

    def frame(self, correlation_id: int) -> bytes:
        """The complete frame, with its length."""
        key = self.message.api_key
        head = struct.pack(">hhih", key, self.version, correlation_id, len(self.client_id)) + self.client_id
        body = head + (b"\0" if self.version >= APIS[key].first_flexible_version else b"") + self.message.encode(self.version)
        return struct.pack(">i", len(body)) + body

    def __str__(self) -> str:
        text = repr(self.message)
        return f"v{self.version} {text if len(text) < 2_000 else f'{text[:1_500]} … {text[-400:]}'}"


def typed(rng: Random, known: Known, key: int, wildness: float) -> Typed:
    """Generate a request. Reproducible by random source and `known`. `wildness`: share of extreme values."""
    version = rng.randint(*SERVED[key])
    context = Context(key, rng, known, wildness)
    message = _struct(context, schemas()[key].name, layout(key, version))
    harmless(message, rng)
    return Typed(message, version, rng.choice(STRINGS).encode() if rng.random() < wildness / 10 else CLIENT_ID)


def _struct(context: Context, message: str, of: StructLayout) -> Any:
    module = importlib.import_module(f"chronik._kafka.protocol._generated.{snake(message.removesuffix('Request'))}")
    values = {item.field.name: _value(context, message, of, item) for item in of.fields}
    made = getattr(module, message + of.schema.name, None) or getattr(module, of.schema.name)
    return made(**values)


def _value(context: Context, message: str, of: StructLayout, item: FieldLayout) -> Any:
    rng = context.rng

    def one() -> Any:
        return _struct(context, message, item.struct) if item.struct is not None else scalar(context, of.schema.name, item)

    if not item.field.array:
        return one()
    if rng.random() >= context.wildness:
        few = (0, 0, 0, 1) if item.field.name == "assignments" and context.key in (19, 37) else (1, 1, 1, 1, 2)
        return [one() for _ in range(rng.choice(few))]  # most topics are created without an assignment
    if item.nullable and rng.random() < 0.3:
        return None
    count = rng.choice((0, 0, 1, 10, 10, 10, 300, 3_000)) if not context.many else rng.choice((0, 1, 2))
    context.many = context.many or count > 2  # only one long array, because nested ones would make requests too large
    if item.struct is None and BITS.get(item.field.type, 0) > 7 and rng.random() < 0.3:
        return list(range(count))
    return [one() for _ in range(min(count, 10))] * (count // 10 or 1)  # repeat a few elements


def harmless(request: Any, rng: Random) -> None:
    """Remove the parts of a request that would legitimately disturb other clients."""
    match request.api_key:
        case 19:
            for topic in request.topics:
                topic.num_partitions = _few(topic.num_partitions)
        case 37:
            for topic in request.topics:
                topic.count = _few(topic.count)
        case 33 | 44:
            if any(one.resource_type != 2 for one in request.resources):
                request.validate_only = True
        case 43 if request.topic_partitions is None:
            request.topic_partitions = []
        case 64 if 0 < request.broker_id <= 10:
            request.broker_id = rng.choice((-1, 0, 11, 2**31 - 1))


def _few(count: int) -> int:
    return count if count <= PARTITIONS_MAX or count > 10_000_000 else PARTITIONS_MAX
