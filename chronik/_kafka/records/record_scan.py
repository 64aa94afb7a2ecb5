"""Inner loop of `chronik._kafka.records.contents`. A separate module, so that it can be compiled.

A record: length, attributes (a byte), timestamp delta, offset delta, key length, key, value length, value, header count, headers. All numbers are
zigzag varints; an odd one is negative, which as a length means null.
"""

from __future__ import annotations


class RecordScan:
    """Goes through the decompressed records of one batch. Records are numbered from 0.

    `max_timestamp`: in ms, -1 for none. `null_keys`, `untimely`: numbers of the first `most` records without a key, and with a
    timestamp outside `allowed`. `in_order`: each offset delta is the number of its record.
    """

    __slots__ = (
        "_allowed",
        "_base_timestamp",
        "_most",
        "_records",
        "in_order",
        "largest_bytes",
        "max_timestamp",
        "null_keys",
        "position",
        "untimely",
    )

    def __init__(self, records: bytes, base_timestamp: int, allowed: tuple[int, int], most: int) -> None:
        self._records = records
        self._base_timestamp = base_timestamp
        self._allowed = allowed
        self._most = most
        self.position = 0
        self.max_timestamp = -1
        self.in_order = True
        self.largest_bytes = 0  # of a record, without its length
        self.null_keys: list[int] = []
        self.untimely: list[int] = []

    def read(self, start: int, stop: int) -> None:
        """Read the next records, with the numbers `start` to `stop`. Raises IndexError or ValueError if they are malformed."""
        records, at = self._records, self.position
        previous = -1
        timely = True
        for place in range(start, stop):
            length = records[at]
            at += 1
            if length >= 0x80:
                length, at = unsigned(records, at - 1)
            end = at + (length >> 1)
            if end - at > self.largest_bytes:
                self.largest_bytes = end - at
            number = records[at + 1]
            at += 2
            if number >= 0x80:
                number, at = unsigned(records, at - 1)
            if number != previous:
                previous = number
                timely = self._note_timestamp(self._base_timestamp + ((number >> 1) ^ -(number & 1)))
            if not timely and len(self.untimely) < self._most:
                self.untimely.append(place)
            number = records[at]
            at += 1
            if number >= 0x80:
                number, at = unsigned(records, at - 1)
            if number != 2 * place:
                self.in_order = False
            if records[at] & 1 and len(self.null_keys) < self._most:
                self.null_keys.append(place)
            at = _after_field(records, _after_field(records, at))
            at = _after_headers(records, at) if records[at] else at + 1
            if at != end or length & 1:
                raise ValueError("the fields of a record do not match its length")
        self.position = at

    def _note_timestamp(self, timestamp: int) -> bool:
        """Returns whether it is allowed. -1 means no timestamp, which always is."""
        if timestamp > self.max_timestamp:
            if timestamp >> 63:
                raise ValueError("a timestamp has more than 64 bits")
            self.max_timestamp = timestamp
        return self._allowed[0] <= timestamp <= self._allowed[1] or timestamp == -1


def unsigned(records: bytes, at: int) -> tuple[int, int]:
    """Return the varint at `at`, still in zigzag form, and the position after it."""
    value = shift = 0
    while shift < 70:
        byte = records[at]
        at += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, at
        shift += 7
    raise ValueError("a number is too long")


def record_positions(records: bytes, count: int) -> list[int]:
    """Return where each record begins, and where the last ends. Raises IndexError or ValueError if they are malformed."""
    positions = [0]
    at = 0
    for _ in range(count):
        length = records[at]
        if length < 0x80:
            at += 1 + (length >> 1)
        elif records[at + 1] < 0x80:
            at += 2 + ((length & 0x7F) >> 1) + (records[at + 1] << 6)
        else:
            length, at = unsigned(records, at)
            at += length >> 1
        positions.append(at)
    if at != len(records):
        raise ValueError("the records do not fill their batch")
    return positions


def position_after(records: bytes, at: int, count: int) -> int:
    """Return the position after `count` records from `at` on. Raises IndexError or ValueError if they are malformed."""
    for _ in range(count):
        length = records[at]
        if length < 0x80:
            at += 1 + (length >> 1)
        elif records[at + 1] < 0x80:
            at += 2 + ((length & 0x7F) >> 1) + (records[at + 1] << 6)
        else:
            length, at = unsigned(records, at)
            at += length >> 1
    return at


def _after_field(records: bytes, at: int) -> int:
    length = records[at]
    at += 1
    if length >= 0x80:
        length, at = unsigned(records, at - 1)
        if length >> 32:
            raise ValueError("a length has more than 32 bits")
    return at if length & 1 else at + (length >> 1)


def _after_headers(records: bytes, at: int) -> int:
    count, at = unsigned(records, at)
    if count & 1:
        raise ValueError("the number of headers is negative")
    for _ in range(count >> 1):
        if records[at] & 1:
            raise ValueError("a header has no name")
        at = _after_field(records, _after_field(records, at))
    return at
