"""Filters of the live feed and the console: words, and conditions on key, value, headers and fields of JSON values, as in `key=user-7 $.total>100`.

See docs/guides/live-feed.md.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable
from decimal import Decimal, InvalidOperation
from typing import Any, Literal, NamedTuple

from chronik._base.patterns import PatternError, compile_pattern, literal
from chronik._formats import exact_json
from chronik._formats.escapes import has_word, spellings
from chronik._kafka.records.reader import Record
from gateway.live.filter_syntax import Condition, FilterError, Member, Term, Word, terms_of

EXPRESSION_BYTES_MAX = 1 << 20
_STEP = re.compile(r"\.([^.\[\]]+)|\[(\d+)\]")
_MISSING = object()
_ORDERS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
_IN_PYTHON = {"True": True, "False": False, "None": None}

Matches = Callable[[Record], bool]
Part = Literal["key", "value"]
_Test = Callable[[str], bool]


class Clue(NamedTuple):
    """ASCII in lower case that each match has, in any case and perhaps escaped: in the content of one of `parts`, or in a header."""

    text: str
    parts: tuple[Part, ...]


class Contents:
    """Keys and values as filters see them. Here they are the stored bytes; the console decodes them."""

    def content(self, record: Record, part: Part) -> bytes | None:
        return record.key if part == "key" else record.value

    def contains(self, record: Record, part: Part, word: str) -> bool:
        """`word` is in lower case."""
        return has_word(self.content(record, part) or b"", word)


def parse_filter(text: str, contents: Contents | None = None) -> Matches:
    """A function that says whether a record fulfils all conditions. Raises FilterError."""
    terms = sorted(terms_of(text), key=_decodes_value)
    conditions = [_matcher(term, contents or Contents()) for term in terms]
    return conditions[0] if len(conditions) == 1 else lambda record: all(condition(record) for condition in conditions)


def clues_of(text: str) -> list[Clue]:
    """Of a valid filter. Words and the conditions with = have one, except those on fields, which JSON can spell in many ways."""
    clues = []
    for term in terms_of(text):
        certain, parts = _certain_text(term)
        if pieces := re.findall("[!-~](?:[ -~]*[!-~])?", certain):
            clues.append(Clue(max(pieces, key=len).lower(), parts))
    return clues


def _certain_text(term: Term) -> tuple[str, tuple[Part, ...]]:
    both: tuple[Part, ...] = ("key", "value")
    if isinstance(term, Word):
        return term.wanted or term.text, both
    if isinstance(term, Condition) and term.operator == "=" and not term.subject.startswith("$"):
        certain = max(term.wanted.split("*"), key=len) if term.has_wildcards else term.wanted
        return certain, tuple(one for one in both if one == term.subject)
    return "", both


def _decodes_value(term: Term) -> bool:
    """That costs most, so it comes last."""
    return isinstance(term, Member) or (isinstance(term, Condition) and term.subject.startswith(("$", "value")))


def _matcher(term: Term, contents: Contents) -> Matches:
    if isinstance(term, Condition):
        return _condition(term, contents)
    if isinstance(term, Member):
        return _member(term, contents)
    literal = _word(term.text.lower(), contents)
    if not term.name:
        return literal
    subject = term.name if term.name in ("key", "value") else f"header.{term.name}"
    has_text = _word(term.wanted.lower(), contents)
    readings = (literal, _condition(Condition(subject, "=", term.wanted), contents), _member(Member(term.name, term.wanted), contents))
    return lambda record: has_text(record) and any(matches(record) for matches in readings)


def _word(word: str, contents: Contents) -> Matches:
    def matches(record: Record) -> bool:
        if contents.contains(record, "key", word) or contents.contains(record, "value", word):
            return True
        return bool(record.headers) and any(has_word(value or b"", word) for _, value in record.headers)

    return matches


def _condition(condition: Condition, contents: Contents) -> Matches:
    what = condition.subject
    test = _data_test(condition)
    if what in ("key", "value"):
        part: Part = "key" if what == "key" else "value"
        return lambda record: (data := contents.content(record, part)) is not None and test(data)
    if what.startswith("header."):
        name = what.removeprefix("header.")
        return lambda record: any(header == name and test(value or b"") for header, value in record.headers)
    path = _path(what)
    fulfils = _field_test(condition)
    return lambda record: fulfils(_field(_document(contents.content(record, "value")), path))


def _data_test(condition: Condition) -> Callable[[bytes], bool]:
    """A negated condition must hold for every spelling."""
    test = _test(condition)
    combine = all if condition.operator.startswith("!") else any
    return lambda data: combine(map(test, spellings(data))) if b"\\" in data else test(_text(data))


def _field_test(condition: Condition) -> Callable[[Any], bool]:
    test = _test(condition)
    number = _number(condition.wanted)
    constant = _IN_PYTHON.get(condition.wanted, _MISSING)
    compares = condition.operator in ("=", "!=")
    wants_equal = condition.operator == "="

    def fulfils(field: Any) -> bool:
        if field is _MISSING:
            return False
        if compares and number is not None and type(field) in (int, exact_json.Number):
            return bool(field == number) == wants_equal
        if compares and field is constant:
            return wants_equal
        return test(_valid(_shown(field)))

    return fulfils


def _member(member: Member, contents: Contents) -> Matches:
    fulfils = _field_test(Condition("$", "=", member.wanted)) if member.wanted is not None else lambda _: True

    def has_it(data: bytes | None) -> bool:
        waiting = [_document(data)]
        while waiting:
            found = waiting.pop()
            if isinstance(found, dict):
                if member.name in found and fulfils(found[member.name]):
                    return True
                waiting += found.values()
            elif isinstance(found, list):
                waiting += found
        return False

    return lambda record: has_it(contents.content(record, "value")) or has_it(contents.content(record, "key"))


def _text(data: bytes) -> str:
    return data.decode("utf-8", "replace")


def _valid(text: str) -> str:
    """JSON can contain one half of a character, which RE2 refuses."""
    return text.encode(errors="replace").decode()


def _test(condition: Condition) -> _Test:
    sign, wanted = condition.operator, condition.wanted
    if sign.startswith("!"):
        opposite = _test(condition._replace(operator=sign[1:]))
        return lambda text: not opposite(text)
    if condition.has_wildcards:
        return _search("(?s)^" + ".*".join(map(literal, wanted.split("*"))) + "$")
    if sign == "=":
        return lambda text: text == wanted
    if sign == "~":
        return _search(wanted)
    limit = _number(wanted)
    if limit is None:
        raise FilterError(f"'{wanted}' is not a number; < and > compare numbers")
    is_in_order = _ORDERS[sign]
    return lambda text: (number := _number(text)) is not None and bool(is_in_order(number, limit))


def _search(expression: str) -> _Test:
    """RE2 needs linear time for every expression, so that no client can occupy the feed with one."""
    try:
        search = compile_pattern(expression, EXPRESSION_BYTES_MAX).search
    except PatternError as error:
        raise FilterError(f"'{expression}' is not a regular expression: {error}") from None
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


def _document(value: bytes | None) -> Any:
    try:
        return exact_json.loads(value or b"", allow_nan=True)
    except ValueError, RecursionError:
        return _MISSING


def _field(found: Any, path: list[str | int]) -> Any:
    for written in path:
        is_position = isinstance(found, list) and isinstance(written, str) and written.isdecimal()  # as in $.items.0
        step = int(written) if is_position else written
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
