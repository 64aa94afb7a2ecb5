"""Filters of the live feed: conditions on key, value, headers and fields of JSON values, as in `key=user-7 $.total>100`.

See docs/guides/live-feed.md.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Callable
from typing import Any

import re2

from broker.records.reader import Record

CONDITIONS_MAX, CHARACTERS_MAX = 20, 2_000
EXPRESSION_BYTES_MAX = 1 << 20
_CONDITION = re.compile(r"(key|value|header\.[^=!~<>]+|\$[^=!~<>]*)(!=|[=~<>])(.*)", re.DOTALL)
_STEP = re.compile(r"\.([^.\[\]]+)|\[(\d+)\]")
_MISSING = object()

Matches = Callable[[Record], bool]
_Test = Callable[[str], bool]


class FilterError(ValueError):
    """The filter cannot be understood. The text says why."""


def parse_filter(text: str) -> Matches:
    """A function that says whether a record fulfils all conditions. Raises FilterError."""
    if len(text) > CHARACTERS_MAX:
        raise FilterError(f"the filter has {len(text)} characters, but {CHARACTERS_MAX} are allowed")
    words = shlex.shlex(_valid(text), posix=True)
    words.whitespace_split, words.escape, words.commenters = True, "", ""  # backslashes belong to regular expressions
    try:
        parts = list(words)
    except ValueError as error:
        raise FilterError(f"the filter has no end of a quotation: {error}") from error
    if len(parts) > CONDITIONS_MAX:
        raise FilterError(f"the filter has {len(parts)} conditions, but {CONDITIONS_MAX} are allowed")
    conditions = [_condition(part) for part in parts]
    return lambda record: all(condition(record) for condition in conditions)


def _condition(text: str) -> Matches:
    found = _CONDITION.fullmatch(text)
    if found is None:
        raise FilterError(f"'{text}' is not a condition; write key, value, header.NAME or $.FIELD, then = != ~ < or >, then a text")
    what, operator, wanted = found.groups()
    test = _test(operator, wanted)
    if what == "key":
        return lambda record: record.key is not None and test(_text(record.key))
    if what == "value":
        return lambda record: record.value is not None and test(_text(record.value))
    if what.startswith("header."):
        name = what.removeprefix("header.")
        return lambda record: any(header == name and test(_text(value or b"")) for header, value in record.headers)
    path = _path(what)
    return lambda record: (field := _field(record.value, path)) is not _MISSING and test(_valid(_shown(field)))


def _text(data: bytes) -> str:
    return data.decode("utf-8", "replace")


def _valid(text: str) -> str:
    """JSON can contain one half of a character, which RE2 refuses."""
    return text.encode(errors="replace").decode()


def _test(operator: str, wanted: str) -> _Test:
    if operator == "=":
        return lambda text: text == wanted
    if operator == "!=":
        return lambda text: text != wanted
    if operator == "~":
        return _search(wanted)
    try:
        limit = float(wanted)
    except ValueError:
        raise FilterError(f"'{wanted}' is not a number; < and > compare numbers") from None
    return (lambda text: _number(text) < limit) if operator == "<" else (lambda text: _number(text) > limit)


def _search(expression: str) -> _Test:
    """RE2 needs linear time for every expression, so that no client can occupy the feed with one."""
    options = re2.Options()
    options.log_errors, options.max_mem = False, EXPRESSION_BYTES_MAX
    try:
        search = re2.compile(expression, options).search
    except re2.error as error:
        raise FilterError(f"'{expression}' is not a regular expression: {error.args[0].decode()}") from None
    return lambda text: search(text) is not None


def _number(text: str) -> float:
    """Not a number compares as false."""
    try:
        return float(text)
    except ValueError:
        return float("nan")


def _path(text: str) -> list[str | int]:
    """Steps of a path as in `$.customer.orders[0].id`."""
    steps: list[str | int] = []
    position = 1
    while position < len(text):
        found = _STEP.match(text, position)
        if found is None:
            raise FilterError(f"'{text}' is not a path; write it as in $.customer.orders[0].id")
        steps.append(found[1] if found[1] is not None else int(found[2]))
        position = found.end()
    return steps


def _field(value: bytes | None, path: list[str | int]) -> Any:
    try:
        found = json.loads(value or b"")
    except (ValueError, RecursionError):
        return _MISSING
    for step in path:
        if isinstance(step, int):
            if not isinstance(found, list) or step >= len(found):
                return _MISSING
            found = found[step]
        elif isinstance(found, dict) and step in found:
            found = found[step]
        else:
            return _MISSING
    return found


def _shown(field: Any) -> str:
    """A text as it is, everything else as JSON."""
    return field if isinstance(field, str) else json.dumps(field, separators=(",", ":"), ensure_ascii=False)
