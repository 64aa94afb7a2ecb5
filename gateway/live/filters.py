"""Filters of the live feed and the console: words, and conditions on key, value, headers and fields of JSON values, as in `key=user-7 $.total>100`.

See docs/guides/live-feed.md.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable
from decimal import Decimal, InvalidOperation
from typing import Any, Literal, NamedTuple

import re2

from chronik._kafka.client import exact_json
from chronik._kafka.records.reader import Record

CONDITIONS_MAX, CHARACTERS_MAX = 20, 2_000
EXPRESSION_BYTES_MAX = 1 << 20
_CONDITION = re.compile(r"(key|value|header\.[^=!~<>]+|\$[^=!~<>]*)(!=|[=~<>])(.*)", re.DOTALL)
_STEP = re.compile(r"\.([^.\[\]]+)|\[(\d+)\]")
_MISSING = object()

Matches = Callable[[Record], bool]
Part = Literal["key", "value"]
_Test = Callable[[str], bool]


class FilterError(ValueError):
    """The filter cannot be understood. The text says why."""


class Clue(NamedTuple):
    """ASCII in lower case that each match has, in any case: in the content of one of `parts`, or in a header."""

    text: str
    parts: tuple[Part, ...]


class Contents:
    """Keys and values as filters see them. Here they are the stored bytes; the console decodes them."""

    def content(self, record: Record, part: Part) -> bytes | None:
        return record.key if part == "key" else record.value

    def contains(self, record: Record, part: Part, word: str) -> bool:
        """`word` is in lower case."""
        return word in _text(self.content(record, part) or b"").lower()


def parse_filter(text: str, contents: Contents | None = None) -> Matches:
    """A function that says whether a record fulfils all conditions. Raises FilterError."""
    conditions = [_condition(part, contents or Contents()) for part in _split(text)]
    return conditions[0] if len(conditions) == 1 else lambda record: all(condition(record) for condition in conditions)


def clues_of(text: str) -> list[Clue]:
    """Of a valid filter. Words and the conditions with = have one, except those on fields, which JSON can spell in many ways."""
    clues = []
    for part in _split(text):
        found = _CONDITION.fullmatch(part)
        parts: tuple[Part, ...] = ("key", "value")
        if found is not None:
            if found[2] != "=" or found[1].startswith("$"):
                continue
            part, parts = found[3], tuple(one for one in parts if one == found[1])
        if pieces := re.findall("[!-~](?:[ -~]*[!-~])?", part):
            clues.append(Clue(max(pieces, key=len).lower(), parts))
    return clues


def _split(text: str) -> list[str]:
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
    return sorted(parts, key=lambda part: part.startswith(("$", "value")))  # decoding a value costs most


def _word(word: str, contents: Contents) -> Matches:
    def matches(record: Record) -> bool:
        if contents.contains(record, "key", word) or contents.contains(record, "value", word):
            return True
        return bool(record.headers) and any(word in _text(value or b"").lower() for _, value in record.headers)

    return matches


def _condition(text: str, contents: Contents) -> Matches:
    if not re.search("[=~<>]", text):
        return _word(text.lower(), contents)
    found = _CONDITION.fullmatch(text)
    if found is None:
        raise FilterError(f"'{text}' is not a condition; write key, value, header.NAME or $.FIELD, then = != ~ < or >, then a text")
    what, operator, wanted = found.groups()
    test = _test(operator, wanted)
    if what in ("key", "value"):
        part: Part = "key" if what == "key" else "value"
        return lambda record: (data := contents.content(record, part)) is not None and test(_text(data))
    if what.startswith("header."):
        name = what.removeprefix("header.")
        return lambda record: any(header == name and test(_text(value or b"")) for header, value in record.headers)
    path, number = _path(what), _number(wanted)

    def matches(record: Record) -> bool:
        field = _field(contents.content(record, "value"), path)
        if operator in ("=", "!=") and number is not None and type(field) in (int, exact_json.Number):
            return bool(field == number) == (operator == "=")
        return field is not _MISSING and test(_valid(_shown(field)))

    return matches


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
    limit = _number(wanted)
    if limit is None:
        raise FilterError(f"'{wanted}' is not a number; < and > compare numbers")
    return lambda text: (number := _number(text)) is not None and (number < limit if operator == "<" else number > limit)


def _search(expression: str) -> _Test:
    """RE2 needs linear time for every expression, so that no client can occupy the feed with one."""
    options = re2.Options()
    options.log_errors, options.max_mem = False, EXPRESSION_BYTES_MAX
    try:
        search = re2.compile(expression, options).search
    except re2.error as error:
        raise FilterError(f"'{expression}' is not a regular expression: {error.args[0].decode()}") from None
    return lambda text: search(text) is not None


def _number(text: str) -> Decimal | None:
    try:
        number = Decimal(text)
    except InvalidOperation:
        return None
    return None if number.is_nan() else number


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
        found = exact_json.loads(value or b"", allow_nan=True)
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
    try:
        return field if isinstance(field, str) else exact_json.dumps(field, exact_json.COMPACT)
    except RecursionError:
        return ""
