"""Finds the names in a statement that can be topics, also those that SQL would need quotes for: `from shop.orders-eu`.

DuckDB gives the tables only of a SELECT that it can parse, so this follows its tokens. A name that is found in vain costs a sample, and nothing else.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal, NamedTuple

import duckdb

_BEFORE_TABLE = frozenset({b"from", b"join"})
_STATEMENTS = frozenset({b"describe", b"desc", b"summarize", b"pivot", b"unpivot", b"table", b"copy", b"show"})
"""These are followed by a table if they begin a query."""
_QUERIES = frozenset({b"select", b"from", b"with", b"values", b"lateral", *_STATEMENTS})
_AFTER_FROM = frozenset(b"select where group having order limit offset window qualify union except intersect returning set into values".split())
_FUNCTIONS_WITH_FROM = frozenset({b"extract", b"substring", b"trim", b"overlay"})
_TABLE_MACROS = frozenset({b"latest"})
_WORD = re.compile(rb"\w+|.", re.DOTALL)
_QUOTED = re.compile(rb""""([\w.-]+)"(?![".])|'([\w.-]+)'(?!')""")
_QUOTED_PATH = re.compile(rb""""((?:[^"]|"")++)"(?!\.)|'((?:[^']|'')++)'""")
_BARE = re.compile(rb"(?:[\w.]|-(?!-))++(?![\x80-\xff\"$]|\s*\()")
_IDENTIFIER = re.compile(rb'"((?:[^"]|"")+)"|([\w$\x80-\xff]+)')
_JSON_OPERATOR = re.compile(rb"(\s*\[[^][']*\])*\s*(->|::\s*json\b|is\s+(not\s+)?null\b)", re.IGNORECASE)
_PART = re.compile(rb"\s*(\.|\[\s*')")
_WIDE_SPACE = re.compile(r"[^\S\x00-\x7f]|[\u200b\ufeff]")
_ALL_COLUMNS = re.compile(rb'(select\s*\*\s*(exclude\b(?P<excluded>[\s\w,()"]+))?)?\bfrom\s*', re.IGNORECASE)
_EXCLUDED = re.compile(rb'exclude\s*(\([^()]*\)|"[^"]*"|[\w.]+)', re.IGNORECASE)
_NO_FIELDS = frozenset(b"_partition _offset _timestamp _key _headers _tombstone _error _raw".split())
_CHOOSING_ROWS = re.compile(rb"\s*((as\s+)?\w+\s*)?(\b(where|qualify|order|limit|offset)\b.*)?", re.IGNORECASE | re.DOTALL)
_MAKING_ROWS = frozenset({b"union", b"except", b"intersect", b"group", b"having"})
_TO_ASCII = bytes(range(128)) + b"z" * 128


class Name(NamedTuple):
    """`start`, `end`: in the bytes of the statement, with quotes. `is_argument`: of a table macro, which needs the name as a string."""

    text: str
    start: int
    end: int
    is_argument: bool


class Mention(NamedTuple):
    """A word that can be a column. `use`: by an operator or function that is right for JSON, to take a part of it, or any other."""

    text: str
    is_quoted: bool
    use: Literal["json", "part", "other"]


@dataclass(slots=True)
class _Level:
    """The text between two parentheses. `opener`: the word before them."""

    opener: bytes = b""
    in_from: bool = False


def table_names(statement: bytes, with_paths: bool = False) -> list[Name]:
    """`with_paths`: also names in quotes that no topic can have."""
    quoted = _QUOTED_PATH if with_paths else _QUOTED
    plain = _with_plain_spaces(statement)
    found = []
    levels = [_Level()]
    previous = b"("
    expects_table = False
    name_end = 0
    for start, word in tokens(statement):
        if start < name_end:
            continue
        level = levels[-1]
        name = _name_at(statement, plain, start, quoted, level.opener in _TABLE_MACROS) if expects_table and word not in _QUERIES else None
        if name is not None:
            found.append(name)
            name_end = name.end
            expects_table = False
        elif word in (b"(", b"[", b"{"):
            is_join = expects_table and word == b"("
            levels.append(_Level(previous, in_from=is_join))
            expects_table = is_join or (level.in_from and previous in _TABLE_MACROS)
        elif word in (b")", b"]", b"}"):
            levels = levels[:-1] or [_Level()]
            expects_table = False
        else:
            expects_table = _follow(level, previous, word, expects_table)
        previous = word
    return found


def _follow(level: _Level, previous: bytes, word: bytes, expected_table: bool) -> bool:
    """Update `level` after a word. Returns whether a table comes next."""
    is_operator = word == b"from" and (level.opener in _FUNCTIONS_WITH_FROM or previous == b"distinct_from")
    if word in _BEFORE_TABLE and not is_operator:
        level.in_from = True
        return True
    if word in _AFTER_FROM:
        level.in_from = False
    begins_query = expected_table or previous in (b"(", b")", b";", b"explain", b"analyze", b"as")
    return (word == b"," and level.in_from) or (word in _STATEMENTS and begins_query)


def selects_whole_rows(statement: bytes, start: int, end: int) -> bool:
    """Whether the rows of a statement are some of those of its table from `start` to `end`, with all fields unchanged."""
    head = _ALL_COLUMNS.fullmatch(statement[:start])
    excluded = re.findall(rb"\w+", head["excluded"] or b"") if head else []
    has_all_fields = head is not None and all(name.lower() in _NO_FIELDS for name in excluded)
    makes_rows = any(word in _MAKING_ROWS for _, word in tokens(statement))
    return has_all_fields and _CHOOSING_ROWS.fullmatch(statement[end:]) is not None and not makes_rows


def excluded_names(statement: bytes) -> set[str]:
    """The columns that a statement takes out of a `*`, in lower case."""
    lists = (_EXCLUDED.match(statement, start) for start, word in tokens(statement) if word == b"exclude")
    return {(quoted or bare).decode().replace('""', '"').lower() for one in lists if one for quoted, bare in _IDENTIFIER.findall(one[1])}


def mentions(statement: bytes) -> list[Mention]:
    statement = _with_plain_spaces(statement)
    found = []
    openers = [b""]
    previous = b""
    for start, word in tokens(statement):
        name = _IDENTIFIER.match(statement, start)
        if word == b"(":
            openers.append(previous)
        elif word == b")":
            openers = openers[:-1] or [b""]
        elif name is not None and previous != b"as":
            is_json = openers[-1].startswith((b"json", b"from_json")) or _JSON_OPERATOR.match(statement, name.end())
            text = (name[1] or name[2]).decode().replace('""', '"')
            found.append(Mention(text, bool(name[1]), "json" if is_json else "part" if _PART.match(statement, name.end()) else "other"))
        previous = word
    return found


def defines(statement: str, name: str) -> bool:
    """Whether a WITH of the statement defines `name`."""
    return re.search(rf'(?<![\w.-]){re.escape(name)}"?\s*(\([^()]*\)\s*)?\bas\s*(not\s+)?(materialized\s*)?\(', statement, re.IGNORECASE) is not None


def _with_plain_spaces(statement: bytes) -> bytes:
    """Text from a web page has spaces that are not ASCII. All positions stay the same."""
    return _WIDE_SPACE.sub(lambda space: " " * len(space[0].encode()), statement.decode()).encode()


def tokens(statement: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the position and the first word or character of each token, in lower case.

    DuckDB gets ASCII, so it does not matter whether it counts bytes or characters.
    """
    previous = b""
    statement = _with_plain_spaces(statement)
    for start, kind in duckdb.tokenize(statement.translate(_TO_ASCII).decode()):
        found = _WORD.match(statement, start)
        if found is None or kind == duckdb.token_type.comment:
            continue
        word = found[0].lower()
        yield start, b"distinct_from" if word == b"distinct" and previous in (b"is", b"not") else word
        previous = word


def _name_at(statement: bytes, plain: bytes, start: int, in_quotes: re.Pattern[bytes], is_argument: bool) -> Name | None:
    """`plain`: the statement with plain spaces, which end a name without quotes."""
    quoted = in_quotes.match(statement, start)
    if quoted is not None:
        quote = quoted[0][:1]
        return Name((quoted[1] or quoted[2]).replace(2 * quote, quote).decode(), start, quoted.end(), is_argument)
    bare = _BARE.match(plain, start)
    return None if bare is None else Name(bare[0].decode(), start, bare.end(), is_argument)


def split_statements(text: str) -> list[str]:
    """Without empty ones. DuckDB's own function needs statements that it can parse."""
    data = text.encode()
    found = []
    begin = None
    for start, word in tokens(data):
        if word != b";":
            begin = start if begin is None else begin
        elif begin is not None:
            found.append(data[begin:start].decode())
            begin = None
    return found if begin is None else [*found, data[begin:].decode()]


def is_complete(text: str) -> bool:
    """Whether the last token is a semicolon."""
    words = [word for _, word in tokens(text.encode())]
    return words[-1:] == [b";"]
