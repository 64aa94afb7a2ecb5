"""Tells the casts that a user has written from those that DuckDB adds. A plan shows both alike."""

from __future__ import annotations

import re

from chronik._sql.names import tokens
from chronik._sql.types import DIGITS_MAX, SHORT_DIGITS_MAX

_CASTS = (b"cast", b"try_cast")
_DECLARING = re.compile(r"\s*(create|alter|prepare)\b", re.IGNORECASE)
_STORING = re.compile(r"\b(insert\s+(or\s+\w+\s+)?into|merge\s+into|update\s.+\sset)\b", re.IGNORECASE | re.DOTALL)
_MACRO = re.compile(r'\b(?:macro|function)\s[^(]*?(\w+)"?\s*\(', re.IGNORECASE)
_CALL = re.compile(rb'(?:[\w"]+\.)*"?(\w+)"?\s*\(')
_DECIMAL = re.compile(r"\b(?:decimal|numeric|dec)\s*\(\s*(\d+)\s*(?:,\s*(\d+)\s*)?\)", re.IGNORECASE)
_DOUBLE = re.compile(r"\b(double|float8)\b", re.IGNORECASE)


def casting_texts(statement: bytes) -> bytes:
    """Make each written cast read a text. All types stay the same, and the plan shows no rounding there."""
    parts = []
    end = 0
    openers = [b""]
    previous = b""
    for start, word in tokens(statement):
        inserted = b""
        if word == b"(":
            openers.append(previous)
            inserted = b"(cast" if previous in _CASTS else b""
        elif word == b")":
            openers = openers[:-1] or [b""]
        elif word == b"as" and openers[-1] in _CASTS:
            inserted = b" as varchar) "
        elif statement.startswith(b"::", start):
            inserted = b"::varchar"
        parts += [statement[end:start], inserted]
        end = start
        previous = word
    return b"".join([*parts, statement[end:]])


class Declared:
    """The types and casts in the tables, views and macros that a user has created, which `casting_texts` cannot reach.

    A plan gives such a cast its position in the definition, or that of the macro's call.
    """

    def __init__(self) -> None:
        self._decimals = {(SHORT_DIGITS_MAX, 3)}
        """The digits and scale of each type. The first is that of a plain DECIMAL."""
        self._has_doubles = False
        self._positions: set[int] = set()
        self._macros: set[bytes] = set()

    def add(self, statement: str) -> None:
        if not _DECLARING.match(statement):
            return
        data = statement.encode()
        decimals = {(int(digits), int(scale or 0)) for digits, scale in _DECIMAL.findall(statement)}
        positions = {start for start, word in tokens(data) if word in (b":", *_CASTS) or self._calls_macro(data, start)}
        self._decimals |= decimals
        self._has_doubles |= _DOUBLE.search(statement) is not None
        self._positions |= positions
        if decimals or positions:
            self._macros.update(name.lower().encode() for name in _MACRO.findall(statement))

    def asks_for_double(self, statement: str, position: int) -> bool:
        return self._has_doubles and self._is_defined(statement, position)

    def asks_for_decimal(self, statement: str, position: int, digits: int, scale: int) -> bool:
        """Judge a cast that rounds. A common type that DuckDB chooses rounds only if it has all 38 digits."""
        is_no_common_type = digits < DIGITS_MAX or _STORING.search(statement) is not None
        return (digits, scale) in self._decimals and (is_no_common_type or self._is_defined(statement, position))

    def _is_defined(self, statement: str, position: int) -> bool:
        return position in self._positions or self._calls_macro(statement.encode(), position)

    def _calls_macro(self, statement: bytes, position: int) -> bool:
        call = _CALL.match(statement, min(position, len(statement)))
        return call is not None and call[1].lower() in self._macros
