"""A request as the audit log shows it: JSON of limited size, without bytes and secret texts."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import Any

from broker.io.audit import TEXT_MAX
from chronik._kafka.protocol.message import Structure

VALUES_MAX, DEPTH_MAX = 2_000, 8
HIDDEN, MORE = "[hidden]", "[more]"

IsPublic = Callable[[str, Mapping[str, Any]], bool]
"""(name of a field with a text, all fields beside it)"""


def fields_of(structure: Structure) -> dict[str, Any]:
    return {name: getattr(structure, name) for name in type(structure).__slots__}


def summary(request: Any, is_public: IsPublic) -> Any:
    """`request`: a Kafka message, or decoded JSON."""
    return _Summary(is_public).of(request, "", {}, 0)


class _Summary:
    def __init__(self, is_public: IsPublic) -> None:
        self._is_public = is_public
        self._left = VALUES_MAX

    def of(self, value: Any, name: str, beside: Mapping[str, Any], depth: int) -> Any:
        self._left -= 1
        if depth > DEPTH_MAX:
            return MORE
        if isinstance(value, Structure):
            value = fields_of(value)
        if isinstance(value, dict):
            fields = {key[:TEXT_MAX]: self.of(one, key, value, depth + 1) for key, one in value.items() if self._left > 0}
            return fields if len(fields) == len(value) else {**fields, MORE: True}
        if isinstance(value, list):
            items = [self.of(one, name, beside, depth + 1) for one in value[:VALUES_MAX] if self._left > 0]
            return items if len(items) == len(value) else [*items, MORE]
        if "password" in name or "secret" in name:
            return HIDDEN
        if isinstance(value, str):
            return value[:TEXT_MAX] if self._is_public(name, beside) else HIDDEN
        if isinstance(value, bytes | bytearray | memoryview):
            return value.hex() if name == "topic_id" else HIDDEN
        return str(value) if isinstance(value, float) and not math.isfinite(value) else value
