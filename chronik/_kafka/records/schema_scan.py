"""Finds the keys and values of a batch that do not begin with a known schema id. The layout of a record is in `record_scan`."""

from __future__ import annotations

from typing import Final

from chronik._kafka.records.record_scan import unsigned

KEY: Final = 0
VALUE: Final = 1
_HEADER_NAMES: Final = (b"__key_schema_id", b"__value_schema_id")


class Accepted:
    """The valid schema ids of keys or of values: as the beginning of the data, and as the whole value of a header. Immutable."""

    __slots__ = ("beginnings", "headers")

    def __init__(self, beginnings: tuple[bytes, ...] = (), headers: tuple[bytes, ...] = ()) -> None:
        self.beginnings = beginnings
        self.headers = headers


class SchemaScan:
    """`unknown`: (number of the record, KEY or VALUE, its schema header, its first `bytes_max` bytes) for each part that is not null or accepted."""

    __slots__ = ("_bytes_max", "_keys", "_values", "unknown")

    def __init__(self, keys: Accepted | None, values: Accepted | None, bytes_max: int) -> None:
        """None: that part is not checked."""
        self._keys = keys
        self._values = values
        self._bytes_max = bytes_max
        self.unknown: list[tuple[int, int, bytes | None, bytes]] = []

    def read(self, records: bytes, at: int, start: int, stop: int) -> int:
        """Read the records `start` to `stop` from position `at`, and return the next. Raises IndexError or ValueError if they are malformed."""
        keys, values = self._keys, self._values
        for place in range(start, stop):
            length = records[at]
            if length < 0x80:
                at += 1
            elif records[at + 1] < 0x80:
                length += (records[at + 1] << 7) - 0x80
                at += 2
            else:
                length, at = unsigned(records, at)
            end = at + (length >> 1)
            at += 1
            while records[at] >= 0x80:  # the timestamp
                at += 1
            at += 1
            while records[at] >= 0x80:  # the offset
                at += 1
            key_length = records[at + 1]
            key_at = at + 2
            if key_length >= 0x80:
                key_length, key_at = unsigned(records, at + 1)
            key_end = key_at if key_length & 1 else key_at + (key_length >> 1)
            length = records[key_end]
            at = key_end + 1
            if length >= 0x80:
                if records[at] < 0x80:
                    length += (records[at] << 7) - 0x80
                    at += 1
                else:
                    length, at = unsigned(records, key_end)
            value_end = at if length & 1 else at + (length >> 1)
            if value_end >= end:
                raise ValueError("the fields of a record do not match its length")
            headers = records[value_end]
            if keys is not None and not key_length & 1 and (headers or not records.startswith(keys.beginnings, key_at, key_end)):
                self._note(place, KEY, keys, records, key_at, key_end, value_end)
            if values is not None and not length & 1 and (headers or not records.startswith(values.beginnings, at, value_end)):
                self._note(place, VALUE, values, records, at, value_end, value_end)
            at = end
        return at

    def _note(self, place: int, part: int, known: Accepted, records: bytes, start: int, end: int, headers_at: int) -> None:
        """Consumers look for the id in the data only if no header has one."""
        header = _header(records, headers_at, _HEADER_NAMES[part]) if records[headers_at] else None
        if not (records.startswith(known.beginnings, start, end) if header is None else header in known.headers):
            self.unknown.append((place, part, header and header[: self._bytes_max], records[start : min(end, start + self._bytes_max)]))


def _header(records: bytes, at: int, name: bytes) -> bytes | None:
    """The value of the header with this name. Empty, and so invalid, if repetitions differ: Java reads the last one, and Python the first."""
    found: bytes | None = None
    seen = False
    count, at = unsigned(records, at)
    for _ in range(count >> 1):
        length, at = unsigned(records, at)
        wanted = records[at : at + (length >> 1)] == name
        length, at = unsigned(records, at + (length >> 1))
        end = at if length & 1 else at + (length >> 1)
        if wanted:
            value = None if length & 1 else records[at:end]
            if seen and value != found:
                return b""
            found, seen = value, True
        at = end
    return found
