"""Reads the header that delays a job: share groups get its record only from a given time on."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from math import ceil

from chronik._kafka.records.reader import Record

DELIVER_AT = "chronik.deliver.at"
"""Its value is a number since 1970, or a time in ISO 8601."""
VALUE_BYTES_MAX = 100
TIME_MS_MAX = 253_402_300_800_000
"""The year 9999 ends at this time."""
_SECONDS_BELOW, _MICROSECONDS_FROM, _NANOSECONDS_FROM = 10**11, 10**15, 10**18
_NUMBER = re.compile(r"\d+(\.\d*)?([eE]\+?\d\d?)?")
_ZONE_NAME = re.compile(r"\[[\w/+:-]+\]$")
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def due_time_ms(headers: Sequence[tuple[str, bytes | None]]) -> int:
    """Return the time in the last such header, or 0 if there is none. Raises ValueError, whose text contains nothing of the record."""
    value = dict(headers).get(DELIVER_AT)
    if value is None:
        return 0
    if len(value) > VALUE_BYTES_MAX:
        raise ValueError("it is too long")
    if value.isdigit():
        time_ms = _of_number(int(value))
    elif len(value) == 8 and value[0] == 0:
        time_ms = _of_number(int.from_bytes(value, "big"))
    else:
        time_ms = _of_text(value.decode("ascii", "replace").strip().strip("\"'"))
    if time_ms > TIME_MS_MAX:
        raise ValueError("it is after the year 9999")
    return max(time_ms, 0)


def due_by(record: Record, now_ms: int) -> Record:
    """Return the record with the present time in place of a later one."""
    with suppress(ValueError):
        if due_time_ms(record.headers) > now_ms:
            now = (_EPOCH + timedelta(milliseconds=now_ms)).isoformat().encode()
            return record._replace(headers=tuple((name, now if name == DELIVER_AT else content) for name, content in record.headers))
    return record


def _of_number(number: int | Decimal) -> int:
    """The size of the number shows its unit."""
    if number < _SECONDS_BELOW:
        return ceil(number * 1000)
    if number < _MICROSECONDS_FROM:
        return ceil(number)
    return -(-ceil(number) // (1000 if number < _NANOSECONDS_FROM else 1_000_000))


def _of_text(text: str) -> int:
    if _NUMBER.fullmatch(text):
        return _of_number(Decimal(text))
    try:
        moment = datetime.fromisoformat(_ZONE_NAME.sub("", text))
    except ValueError:
        raise ValueError("it is neither a number nor ISO 8601") from None
    if moment.tzinfo is None:
        raise ValueError("it has no time zone")
    return -((_EPOCH - moment) // timedelta(milliseconds=1))
