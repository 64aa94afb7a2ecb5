"""Turns a subclass of a plain type, or a lazy text of Django, into the plain value that it stands for. No I/O."""

from __future__ import annotations

import sys
from datetime import date, datetime, time, timedelta
from decimal import Decimal


def is_lazy_text(value: object) -> bool:
    """Whether it is a translation or URL that Django computes when it is used."""
    functional = sys.modules.get("django.utils.functional")
    is_lazy = functional is not None and isinstance(value, functional.Promise)
    return is_lazy and hasattr(value, "encode")  # it has the methods of its result


def plain_value(value: object) -> object:
    """Return the value as its base class, whatever `__str__` the subclass has. Raises TypeError for any other object."""
    if is_lazy_text(value):
        value = str(value)
    match value:
        case str():
            return str.__str__(value)
        case int():
            return int.__int__(value)
        case float():
            return float.__float__(value)
        case bytes() | bytearray():
            return memoryview(value).tobytes()
        case Decimal():
            return Decimal(value)
        case date() | time() | timedelta():
            return _plain_time(value)
    raise TypeError(f"JSON cannot store an object of type {type(value).__name__}")


def _plain_time(value: date | time | timedelta) -> object:
    plain: object
    match value:
        case datetime():
            plain = datetime.combine(datetime.date(value), datetime.timetz(value))
        case date():
            plain = date(value.year, value.month, value.day)
        case time():
            plain = time(value.hour, value.minute, value.second, value.microsecond, value.tzinfo, fold=value.fold)
        case timedelta():
            plain = timedelta.__pos__(value)
    if value != plain:
        raise TypeError(f"a {type(value).__name__} would lose a part of its value, such as nanoseconds")
    return plain
