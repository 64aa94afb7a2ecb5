"""Interface of the schema formats, and schema limits."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Any, Self

import msgspec

from gateway.registry.errors import invalid_schema
from gateway.registry.formats.json_form import JsonForm

SCHEMA_BYTES_MAX = 1_000_000
DEPTH_MAX = 100
STEPS_MAX = 200_000
"""Pairs of types that one comparison of two schemas may visit."""


class Parsed(ABC):
    """A valid schema with everything that it refers to. Immutable, and shared between threads."""

    text: str
    """What is stored."""
    normalized: str
    """What is stored and compared on `normalize=true`."""
    identity: str
    """Equal for schemas that differ only in spelling."""
    level = 0
    """The feature level (`broker.metadata.levels`) that a node must know to parse `text`. 0: any node can."""

    def serialized(self) -> str:
        """What is returned on `format=serialized`."""
        return self.text

    def resolved(self) -> str:
        """What is returned on `format=resolved`: for Avro, the normal form with the types of its references in place."""
        return self.text

    @abstractmethod
    def check_new(self) -> None:
        """Raise RegistryError for mistakes that are tolerated in schemas which another registry has accepted."""

    @abstractmethod
    def problems_reading(self, writer: Self, lenient: bool) -> list[str]:
        """Why this schema cannot read all data of `writer`; each reason names its field. `lenient`: the policy for JSON Schema."""

    @abstractmethod
    def encode(self, value: Any, message: str | None, form: JsonForm = JsonForm.READABLE) -> bytes:
        """Encode JSON types; the result follows the schema id in a record. `message`: a type of Protobuf. Raises DataError."""

    @abstractmethod
    def decode(self, data: bytes, form: JsonForm = JsonForm.READABLE) -> tuple[Any, str | None]:
        """The reverse of `encode`."""

    def validate(self, data: bytes) -> None:
        """Raise DataError unless the data that follows the schema id fits this schema."""
        self.decode(data)

    def record_name(self, data: bytes) -> tuple[str, int]:
        """The full name of the type of some data, or "", and how many of its first bytes select that type. Raises DataError."""
        return "", 0

    def messages(self) -> list[str]:
        """The types that `encode` accepts as `message`."""
        return []

    def stores_literally(self, word: str) -> bool:
        """Whether a word in lower case can be in a decoded value only if it is in its bytes. Then a search need not decode the others."""
        return False


class Budget:
    """Limits work that can grow exponentially with the input."""

    def __init__(self, steps: int = STEPS_MAX) -> None:
        self._left = steps

    def spend(self, steps: int = 1) -> None:
        self._left -= steps
        if self._left < 0:
            raise RecursionError("too many steps")


def read_json(text: str) -> Any:
    """Parse the text of a schema. Raises RegistryError."""
    try:
        document = msgspec.json.decode(text)
    except msgspec.DecodeError as error:
        raise invalid_schema(error) from None
    check_depth(document)
    return document


def check_depth(document: Any) -> None:
    level = [document]
    for _ in range(DEPTH_MAX + 1):
        containers = [one.values() if isinstance(one, dict) else one for one in level if isinstance(one, dict | list)]
        if not containers:
            return
        level = [item for container in containers for item in container]
    raise invalid_schema(f"it is nested more than {DEPTH_MAX} levels deep")


def sorted_json(document: Any) -> str:
    return msgspec.json.encode(document, order="sorted").decode()
