"""Splits the text of a filter into its terms. It understands what people type by habit, or refuses it with the reason (docs/guides/live-feed.md)."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import NamedTuple

from chronik._formats import exact_json

CONDITIONS_MAX, CHARACTERS_MAX = 20, 2_000

_OPERATORS = {"===": "=", "==": "=", "!==": "!=", "<>": "!=", "=~": "~"} | {one: one for one in ("!=", "!~", ">=", "<=", "=", "~", "<", ">")}
_OPERATOR = "|".join(map(re.escape, sorted(_OPERATORS, key=len, reverse=True)))
_SUBJECT = r"key|value|task|header\.[^=!~<>]+|\$[^=!~<>]*"
_CONDITION = re.compile(f"({_SUBJECT})({_OPERATOR})(.*)", re.DOTALL)
_WITH_COLON = re.compile(r"([A-Za-z_]\w*):([^/].*)", re.ASCII | re.DOTALL)
_TYPOGRAPHIC = re.compile("[“„]([^“”]*)[”“]|‘([^‘’]*)’")
_PIECE = re.compile(r""""([^"]*)"|'([^']*)'|([^\s"']+)""")
_JSON_NAME = re.compile(r"""\{?\s*("(?:[^"\\]|\\.)*"|'[^'=~<>]*')\s*:\s*""")
_JSON_TEXT = re.compile(r"""'([^']*)'|([^\s,{}\[\]"]+)""")
_JSON_END = re.compile(r"[\s,}\]]*")
_SPACE = re.compile(r"\s*")
_AND = ("and", "&&", "&")
_NOT_OFFERED = ("or", "||", "|", "not")


class FilterError(ValueError):
    """The filter cannot be understood. The text says why."""


class Word(NamedTuple):
    """Text anywhere in a record. If it looks like `status:failed`, it also finds that field, key or header: `name` and `wanted` are then set."""

    text: str
    name: str = ""
    wanted: str = ""


class Condition(NamedTuple):
    """`subject`: key, value, header.NAME or a path. `has_wildcards`: each * in `wanted` stands for any text."""

    subject: str
    operator: str
    wanted: str
    has_wildcards: bool = False


class Member(NamedTuple):
    """An excerpt of JSON: a field of this name at any depth. `wanted` None: with any value."""

    name: str
    wanted: str | None


Term = Word | Condition | Member


class _Token(NamedTuple):
    """Text between spaces, without its quotes. `plain`: how many characters precede the first quote."""

    text: str
    plain: int

    @property
    def is_plain(self) -> bool:
        return self.plain > len(self.text)

    def joined(self, following: _Token) -> _Token:
        plain = len(self.text) + following.plain if self.is_plain else self.plain
        return _Token(self.text + following.text, plain)


def terms_of(text: str) -> list[Term]:
    """Raises FilterError."""
    if len(text) > CHARACTERS_MAX:
        raise FilterError(f"the filter has {len(text)} characters, but {CHARACTERS_MAX} are allowed")
    valid = text.encode(errors="replace").decode()
    items = _join_conditions(list(_scan(_TYPOGRAPHIC.sub(_straightened, valid))))
    has_conditions = any(isinstance(one, Member) or _CONDITION.fullmatch(one.text) for one in items)
    terms: list[Term] = []
    for position, item in enumerate(items, 1):
        if isinstance(item, Member):
            terms.append(item)
        elif len(items) == 1 or not _is_and(item, has_conditions):
            terms.append(_term(item, is_last=position == len(items)))
    if len(terms) > CONDITIONS_MAX:
        raise FilterError(f"the filter has {len(terms)} conditions, but {CONDITIONS_MAX} are allowed")
    return terms


def _straightened(found: re.Match[str]) -> str:
    """Phones and word processors replace quotes."""
    return f'"{found[1]}"' if found[1] is not None else f"'{found[2]}'"


def _scan(text: str) -> Iterator[_Token | Member]:
    position = _skip(_SPACE, text, 0)
    while position < len(text):
        name = _JSON_NAME.match(text, position)
        item, position = _token(text, position) if name is None else _member(text, name)
        yield item
        position = _skip(_SPACE, text, position)


def _skip(pattern: re.Pattern[str], text: str, position: int) -> int:
    found = pattern.match(text, position)
    return found.end() if found else position


def _token(text: str, position: int) -> tuple[_Token, int]:
    """Backslashes stay, because they belong to regular expressions."""
    token = _Token("", 1)
    while position < len(text) and not text[position].isspace():
        piece = _PIECE.match(text, position)
        if piece is None:
            raise FilterError(f"No closing quotation follows the {text[position]} at character {position + 1}")
        is_quoted = piece[3] is None
        token = token.joined(_Token(piece[0][1:-1], 0) if is_quoted else _Token(piece[0], len(piece[0]) + 1))
        position = piece.end()
    return token, position


def _member(text: str, name: re.Match[str]) -> tuple[Member, int]:
    position = name.end()
    wanted: str | None = None
    try:
        field = json.loads(name[1]) if name[1].startswith('"') else name[1][1:-1]
        if text.startswith(('"', "{", "["), position):
            _, end = json.JSONDecoder().raw_decode(text, position)
            value = exact_json.loads(text[position:end].encode(), allow_nan=True)
            wanted = value if isinstance(value, str) else exact_json.dumps(value, exact_json.COMPACT)
            position = end
        elif bare := _JSON_TEXT.match(text, position):
            wanted = bare[1] if bare[1] is not None else bare[2]
            position = bare.end()
    except (ValueError, RecursionError) as error:
        raise FilterError(f"the JSON after {name[1]} is incomplete; paste a whole value, or write a condition such as $.status=failed") from error
    return Member(field, wanted), _skip(_JSON_END, text, position)


def _join_conditions(items: list[_Token | Member]) -> list[_Token | Member]:
    """Allows spaces around an operator."""
    joined = items[:1]
    for item in items[1:]:
        last = joined[-1]
        if isinstance(last, _Token) and isinstance(item, _Token) and last.is_plain and _continues(last.text, item):
            joined[-1] = last.joined(item)
        else:
            joined.append(item)
    return joined


def _continues(before: str, token: _Token) -> bool:
    lacks_operator = re.fullmatch(_SUBJECT, before) is not None
    if lacks_operator:
        return token.plain > 0 and re.match(_OPERATOR, token.text) is not None
    condition = _CONDITION.fullmatch(before)
    lacks_text = condition is not None and not condition[3]
    return lacks_text and _CONDITION.fullmatch(token.text) is None


def _is_and(token: _Token, has_conditions: bool) -> bool:
    """Among plain words, only capitals and signs are logic. Raises FilterError for logic that is not offered."""
    is_logic = token.is_plain and (has_conditions or not token.text.islower())
    if is_logic and token.text.lower() in _NOT_OFFERED:
        advice = "write alternatives as in $.status~^(paid|failed)$, and opposites with != or !~. To search for this word, put it in quotes"
        raise FilterError(f"there is no '{token.text}', because a record must fulfil all conditions; {advice}")
    return is_logic and token.text.lower() in _AND


def _term(token: _Token, is_last: bool) -> Word | Condition:
    text = token.text
    found = _CONDITION.fullmatch(text)
    if found is not None:
        return _condition(found, token, is_last)
    is_path = token.plain > 1 and text.startswith(("$.", "$["))
    if is_path or re.search("[=~<>]", text):
        raise FilterError(f"'{text}' is not a condition; write key, value, header.NAME or $.FIELD, then = != ~ < or >, then a text")
    with_colon = _WITH_COLON.fullmatch(text)
    if with_colon is not None and token.plain > len(with_colon[1]):
        return Word(text, with_colon[1], with_colon[2])
    return Word(text)


def _condition(found: re.Match[str], token: _Token, is_last: bool) -> Condition:
    subject, operator, wanted = found.groups()
    unquoted = token.plain - len(subject)
    if 0 < unquoted < len(operator):  # as in key="=1"
        operator, wanted = operator[:unquoted], operator[unquoted:] + wanted
    if operator not in _OPERATORS:
        raise FilterError(f"'{token.text}' has quotes inside its operator; put them around the text alone")
    operator = _OPERATORS[operator]
    is_comparison = operator not in ("~", "!~")
    if token.is_plain and is_comparison and not is_last:
        wanted = wanted.removesuffix(",")
    if subject == "task":  # the name of a Celery task
        subject = "header.task"
    return Condition(subject, operator, wanted, token.is_plain and operator in ("=", "!=") and "*" in wanted)
