"""Finds what all spellings of a Protobuf schema have in common, without compiling it."""

from __future__ import annotations

import re
from collections.abc import Hashable, Iterator

_STRING = r""""(?:\\.|[^"\\])*+"?|'(?:\\.|[^'\\])*+'?"""
_COMMENT = re.compile(rf"({_STRING})|//[^\n]*|/\*.*?(?:\*/|\Z)", re.DOTALL)
_STRINGS = re.compile(rf"(\b(?:syntax|json_name)\s*=\s*|\bimport\s*(?:public|weak)?\s*)?((?:(?:{_STRING})\s*)++)", re.DOTALL)
_UNSTABLE = re.compile(r"""\\(?:[0-7]{1,3}|[xX][0-9a-fA-F]{1,2}|u\w{4}|U\w{8}|.)|[^!-~]|["']""", re.DOTALL)
_STATEMENT = re.compile(r"(?:\A|(?<=[;{}]))\s*+(?!,)[\w\s.<>,=-]++")
_WORD = re.compile(r"-?\w+|[=<]")
_DECLARATIONS = ("message", "enum", "service", "oneof", "rpc")


def terms(text: str) -> frozenset[Hashable]:
    """Declared names, the types and numbers of fields, and the strings of options."""
    text = _COMMENT.sub(lambda found: found[1] or " ", text.removeprefix("\ufeff"))
    found: set[Hashable] = {_UNSTABLE.sub("", strings) for implied, strings in _STRINGS.findall(text) if not implied}
    for statement in _STATEMENT.findall(_STRINGS.sub("?", text)):
        found.update(_terms_of(_WORD.findall(statement)))
    return frozenset(found - {""})


def _terms_of(words: list[str]) -> Iterator[Hashable]:
    """A type counts without its package. A map counts like the repeated message `...Entry` as which Java spells it."""
    match words:
        case ["option", *_]:
            pass
        case ["package", *parts] if "=" not in parts:
            yield tuple(parts)
        case [kind, name] if kind in _DECLARATIONS and not name.endswith("Entry"):
            yield kind, name
        case ["map", "<", key, *_, value, name, "=", number]:
            yield from (("key", key, 1), ("value", "" if value.endswith("Entry") else value, 2), (name, "", _number(number)))
        case [*_, kind, name, "=", number]:
            yield name, "" if kind.endswith("Entry") else kind, _number(number)
            if words[0] in ("repeated", "required") and not kind.endswith("Entry"):
                yield name, words[0]
        case [name, "=", number]:
            yield name, _number(number)


def _number(text: str) -> int | None:
    try:
        return int(text, 16 if "x" in text.lower() else 8 if text.lstrip("-").startswith("0") else 10)
    except ValueError:
        return None
