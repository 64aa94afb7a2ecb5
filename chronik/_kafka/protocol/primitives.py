"""Variable-length parts of the Kafka protocol: varints, strings, tagged fields, arrays of numbers.

Generated code calls these functions, and reads fields of fixed size with `struct` itself. Readers take (buffer, position[, size]) and return (value,
next position); `size` is the end of the readable bytes. They may raise IndexError or struct.error if the bytes run out, which `Message.decode`
converts. Lengths are checked before memory is allocated.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import Any, Final

from chronik._kafka.protocol.errors import ProtocolError, bad_length, too_many, truncated

Buffer = bytes | bytearray | memoryview

STRING_BYTES_MAX: Final = 32_767
_CACHED_COUNT_MAX: Final = 64
_NUMBERS: dict[str, tuple[Struct, ...]] = {code: tuple(Struct(f">{count}{code}") for count in range(_CACHED_COUNT_MAX)) for code in "bhHiIqd?"}
_INT32S_FROM: Final = tuple(layout.unpack_from for layout in _NUMBERS["i"])
_PACK_INT32S: Final = tuple(layout.pack for layout in _NUMBERS["i"])


def read_uvarint(buffer: Buffer, position: int) -> tuple[int, int]:
    """Decode an unsigned LEB128 of at most 32 bits. As in Kafka, a sixth byte or bits above the 32nd are an error."""
    value = buffer[position]
    position += 1
    if value < 0x80:
        return value, position
    value &= 0x7F
    shift = 7
    while True:
        byte = buffer[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            break
        shift += 7
        if shift > 28:
            raise ProtocolError(f"a varint before byte {position} is longer than five bytes")
    if value > 0xFFFF_FFFF:
        raise ProtocolError(f"a varint before byte {position} is larger than 32 bits")
    return value, position


def read_string_length(buffer: Buffer, position: int) -> tuple[int, int]:
    """Decode the varint before a compact string: its length + 1, or 0 for null.

    A string has at most STRING_BYTES_MAX bytes, as in versions with two bytes for the length. Kafka refuses longer ones too.
    """
    value, position = read_uvarint(buffer, position)
    if value > STRING_BYTES_MAX + 1:
        raise ProtocolError(f"a string of {value - 1} bytes at byte {position}; at most {STRING_BYTES_MAX} are allowed")
    return value, position


def write_uvarint(out: bytearray, value: int) -> None:
    """Append `value` (0 ≤ value < 2³²) as unsigned LEB128. Raises ValueError outside this range."""
    if not 0 <= value <= 0xFFFF_FFFF:
        raise ValueError(f"{value} does not fit an unsigned varint of 32 bits")
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)


def skip_tagged_fields(buffer: Buffer, position: int, size: int) -> int:
    """Skip a section of unknown tagged fields (KIP-482). `position` is that of its count."""
    count, position = read_uvarint(buffer, position)
    if count * 2 > size - position:
        raise too_many("tagged fields", position, count, size - position)
    for _ in range(count):
        _, position = read_uvarint(buffer, position)
        length, position = read_uvarint(buffer, position)
        if length > size - position:
            raise truncated("tagged fields", position, length, size - position)
        position += length
    return position


def write_tag(section: bytearray, tag: int, body: bytearray) -> None:
    """Append one tagged field to a section."""
    write_uvarint(section, tag)
    write_uvarint(section, len(body))
    section += body


def read_numbers(buffer: Buffer, position: int, count: int, code: str) -> list[Any]:
    """Read `count` big-endian numbers of struct code `code`. The caller has checked that they fit."""
    if count < _CACHED_COUNT_MAX:
        return list(_NUMBERS[code][count].unpack_from(buffer, position))
    return list(Struct(f">{count}{code}").unpack_from(buffer, position))


def pack_numbers(values: Sequence[Any], code: str) -> bytes:
    """The inverse of read_numbers."""
    count = len(values)
    if count < _CACHED_COUNT_MAX:
        return _NUMBERS[code][count].pack(*values)
    return Struct(f">{count}{code}").pack(*values)


def read_int32s(buffer: Buffer, position: int, count: int) -> list[int]:
    """`read_numbers` for int32, used for partition and broker ids in Metadata."""
    if count < _CACHED_COUNT_MAX:
        return list(_INT32S_FROM[count](buffer, position))
    return list(Struct(f">{count}i").unpack_from(buffer, position))


def pack_int32s(values: Sequence[int]) -> bytes:
    """The inverse of read_int32s."""
    count = len(values)
    if count < _CACHED_COUNT_MAX:
        return _PACK_INT32S[count](*values)
    return Struct(f">{count}i").pack(*values)


def read_uuids(buffer: Buffer, position: int, count: int) -> list[bytes]:
    """Read `count` ids of 16 bytes. The caller has checked that they fit."""
    return [bytes(buffer[start : start + 16]) for start in range(position, position + 16 * count, 16)]


def pack_uuids(values: Sequence[bytes]) -> bytes:
    for value in values:
        if len(value) != 16:
            raise ValueError(f"an id has 16 bytes, not {len(value)}")
    return b"".join(values)


def read_strings(buffer: Buffer, position: int, size: int, count: int, where: str) -> tuple[list[str], int]:
    """Read `count` non-null strings with a length of two bytes."""
    values = []
    for _ in range(count):
        length = buffer[position] << 8 | buffer[position + 1]
        position += 2
        if length > 0x7FFF:
            raise bad_length(where, position - 2, length - 0x1_0000)
        end = position + length
        if end > size:
            raise truncated(where, position, length, size - position)
        values.append(str(buffer[position:end], "utf-8"))
        position = end
    return values, position


def read_compact_strings(buffer: Buffer, position: int, size: int, count: int, where: str) -> tuple[list[str], int]:
    """Read `count` non-null strings with a varint length."""
    values = []
    for _ in range(count):
        length, position = read_string_length(buffer, position)
        if length == 0:
            raise bad_length(where, position - 1, -1)
        end = position + length - 1
        if end > size:
            raise truncated(where, position, length - 1, size - position)
        values.append(str(buffer[position:end], "utf-8"))
        position = end
    return values, position


def write_strings(out: bytearray, values: Sequence[str]) -> None:
    for value in values:
        raw = value.encode()
        if len(raw) > 0x7FFF:
            raise ValueError(f"a string of {len(raw)} bytes does not fit a length of two bytes")
        out += len(raw).to_bytes(2, "big")
        out += raw


def write_compact_strings(out: bytearray, values: Sequence[str]) -> None:
    for value in values:
        raw = value.encode()
        write_uvarint(out, len(raw) + 1)
        out += raw
