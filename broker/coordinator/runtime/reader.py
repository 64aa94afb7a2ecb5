"""Reads the keys and values of internal topics. Every length is checked against the remaining bytes."""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Final

_unpack_int: Final[Callable[[bytes, int], tuple[int]]] = struct.Struct(">i").unpack_from
_unpack_long: Final[Callable[[bytes, int], tuple[int]]] = struct.Struct(">q").unpack_from


class RecordFormatError(ValueError):
    """A key or value is not in Kafka's format."""


class Reader:
    """Reads one key or value. `flexible`: lengths are unsigned varints of length + 1."""

    __slots__ = ("_data", "_position", "flexible")

    def __init__(self, data: bytes, position: int = 0, flexible: bool = False) -> None:
        self._data = data
        self._position = position
        self.flexible = flexible

    def _pass_number(self, size_bytes: int) -> int:
        """Move behind the next number, and return its position."""
        start = self._position
        if start + size_bytes > len(self._data):
            raise RecordFormatError(f"truncated at byte {start} of {len(self._data)}")
        self._position = start + size_bytes
        return start

    @property
    def at_end(self) -> bool:
        return self._position >= len(self._data)

    def int8(self) -> int:
        return int.from_bytes(self._take(1), signed=True)

    def int16(self) -> int:
        at = self._pass_number(2)
        unsigned = self._data[at] << 8 | self._data[at + 1]
        return unsigned if unsigned < 0x8000 else unsigned - 0x10000

    def int32(self) -> int:
        return _unpack_int(self._data, self._pass_number(4))[0]

    def int64(self) -> int:
        return _unpack_long(self._data, self._pass_number(8))[0]

    def _varint(self) -> int:
        value = shift = 0
        while shift < 35 and self._position < len(self._data):
            byte = self._data[self._position]
            self._position += 1
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value
            shift += 7
        raise RecordFormatError("a number is truncated or too long")

    def _take(self, length: int) -> bytes:
        end = self._position + length
        if length < 0 or end > len(self._data):
            raise RecordFormatError(f"a length of {length} bytes at byte {self._position}, but only {len(self._data) - self._position} are left")
        taken = self._data[self._position : end]
        self._position = end
        return taken

    def nullable(self) -> str | None:
        length = self._varint() - 1 if self.flexible else self.int16()
        if length == -1:
            return None
        try:
            return self._take(length).decode()
        except UnicodeDecodeError as cause:
            raise RecordFormatError("a string is not UTF-8") from cause

    def text(self) -> str:
        text = self.nullable()
        if text is None:
            raise RecordFormatError("a string is null")
        return text

    def blob(self) -> bytes:
        return self._take(self._varint() - 1 if self.flexible else self.int32())

    def nullable_blob(self) -> bytes | None:
        length = self._varint() - 1 if self.flexible else self.int32()
        return None if length == -1 else self._take(length)

    def count(self, nullable: bool = False) -> int:
        count = self._varint() - 1 if self.flexible else self.int32()
        if nullable and count < 0:
            return 0
        if not 0 <= count <= len(self._data) - self._position:
            raise RecordFormatError(f"{count} elements in {len(self._data) - self._position} bytes")
        return count

    def uuid(self) -> bytes:
        return self._take(16)

    def texts(self) -> list[str]:
        return [self.text() for _ in range(self.count())]

    def int32s(self) -> tuple[int, ...]:
        """A null array is returned as an empty one."""
        count = self.count(nullable=True)
        return struct.unpack(f">{count}i", self._take(4 * count))

    def tags(self) -> dict[int, bytes]:
        found: dict[int, bytes] = {}
        for _ in range(self._varint()):
            tag = self._varint()
            found[tag] = self._take(self._varint())
        return found
