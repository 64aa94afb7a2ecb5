"""Base classes of the generated messages: comparison of nested structs, and decode and encode by version.

A generated class has a slot for each field of any version. Fields that a version lacks have the schema's default after decoding, and are ignored when
encoding.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, ClassVar, Final, Self

from chronik._kafka.protocol.errors import DECODE_FAULTS, ENCODE_FAULTS, EncodeError, ProtocolError, malformed, unsupported_version
from chronik._kafka.protocol.primitives import Buffer

# Default of array arguments, because None means a null array.
UNSET: Any = object()

# Decoded objects may need 55 times the memory of their bytes (arrays of the smallest structs). The 100 MiB that frames with records may have would
# therefore be too much for other messages. An OffsetCommit with 100,000 partitions has 3 MB.
MAX_BYTES_WITHOUT_RECORDS: Final = 8 * 1024 * 1024

Decoder = Callable[[Any, int, int], tuple[Any, int]]
Encoder = Callable[[bytearray, Any], None]


class Structure:
    """A nested struct of a message. Compared by value; mutable and therefore not hashable."""

    __slots__: tuple[str, ...] = ()
    __hash__ = None  # type: ignore[assignment]

    def __eq__(self, other: object) -> bool:
        if type(other) is not type(self):
            return NotImplemented
        return all(getattr(self, name) == getattr(other, name) for name in type(self).__slots__)

    def replaced(self, field: str, value: Any) -> Self:
        """A copy with another value of one field."""
        made = type(self).__new__(type(self))
        for name in type(self).__slots__:
            setattr(made, name, value if name == field else getattr(self, name))
        return made

    def __repr__(self) -> str:
        return f"{type(self).__name__}({', '.join(f'{name}={getattr(self, name)!r}' for name in type(self).__slots__)})"


class Message(Structure):
    """A request or response. Invariant: the tables are indexed by version and contain None below `min_version`."""

    __slots__ = ()

    api_key: ClassVar[int]
    min_version: ClassVar[int]
    max_version: ClassVar[int]
    first_flexible_version: ClassVar[int]  # 32767 = never flexible
    # Messages with record bytes are decoded from the buffer itself, so that records stay views of it; others from one copy, because strings cut out
    # of bytes cost less than half of strings cut out of a view.
    keeps_views: ClassVar[bool] = False
    _decoders: ClassVar[tuple[Decoder | None, ...]]
    _encoders: ClassVar[tuple[Encoder | None, ...]]

    @classmethod
    def decode(cls, buffer: Buffer, position: int, version: int) -> tuple[Self, int]:
        """Decode the body at byte `position` of `buffer` (one-dimensional bytes that end with the frame).

        Returns (message, next position). Raises ProtocolError for malformed bytes, for versions that are not generated, and for messages without
        records that have more than MAX_BYTES_WITHOUT_RECORDS.
        """
        if not cls.min_version <= version <= cls.max_version:
            raise unsupported_version(cls.__name__, version, cls.min_version, cls.max_version)
        size = len(buffer)
        if not cls.keeps_views:
            if size > MAX_BYTES_WITHOUT_RECORDS:
                raise ProtocolError(f"{cls.__name__}: {size} bytes are larger than the limit of {MAX_BYTES_WITHOUT_RECORDS}; split the request")
            if type(buffer) is not bytes:
                buffer = bytes(buffer)
        try:
            return cls._decoders[version](buffer, position, size)  # type: ignore[misc]
        except DECODE_FAULTS as fault:
            raise malformed(cls.__name__, version, size, fault) from fault

    def encode(self, version: int) -> bytes:
        """Return the body in `version`, without a header. Raises EncodeError if a value does not fit the schema."""
        out = bytearray()
        self.encode_into(out, version)
        return bytes(out)

    def encode_into(self, out: bytearray, version: int) -> None:
        """Append the body to `out`. An EncodeError leaves `out` unchanged."""
        if not self.min_version <= version <= self.max_version:
            raise EncodeError(f"{type(self).__name__}: version {version} is outside {self.min_version}-{self.max_version}")
        start = len(out)
        try:
            self._encoders[version](out, self)  # type: ignore[misc]
        except ENCODE_FAULTS as fault:
            del out[start:]
            raise EncodeError(f"{type(self).__name__} v{version}: a field has no encoding: {fault}") from fault
