"""Parses the syntax of `java.util.Properties`. Errors show none of the text, which may hold secrets."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

_PAIR = re.compile(r"((?:[^\\=: \t\f]|\\.)*+)[ \t\f]*[=:]?[ \t\f]*(.*)")
_ESCAPE = re.compile(r"\\(u[0-9a-fA-F]{4}|.)")
_CONTROLS = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}


class Property(NamedTuple):
    value: str
    line: int


def parse_properties(text: str) -> dict[str, Property]:
    """The last value of each name in `text`, whose lines end with LF. Raises ValueError."""
    found = {}
    for number, line in _joined_lines(text):
        try:
            name, value = map(_unescape, _PAIR.findall(line)[0])
        except ValueError:
            raise ValueError(f"line {number} has a \\u that begins no character; write \\\\ for a backslash, or / in a path") from None
        found[name] = Property(value, number)
    return found


def _joined_lines(text: str) -> Iterator[tuple[int, str]]:
    """An odd number of backslashes at the end continues a line, but not a comment."""
    parts: list[str] = []
    first = 0
    for number, raw in enumerate([*text.split("\n"), ""], 1):
        line = raw.lstrip(" \t\f")
        if not parts:
            if line in ("", "\\") or line[0] in "#!":
                continue
            first = number
        if (len(line) - len(line.rstrip("\\"))) % 2:
            parts.append(line[:-1])
        else:
            yield first, "".join(parts) + line
            parts = []


def _unescape(text: str) -> str:
    def character(match: re.Match[str]) -> str:
        code = match[1]
        return chr(int(code[1:], 16)) if code[0] == "u" else _CONTROLS.get(code, code)

    return _ESCAPE.sub(character, text).encode("utf-16", "surrogatepass").decode("utf-16")  # joins surrogate pairs
