"""The `--topics` of mirrors as people type them.

A pattern is a regular expression for whole names. No name has a comma, a blank or a quote, so these can only belong to a list, as in MirrorMaker.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator

from broker.metadata.mirrors import selects

_TOKEN = re.compile(r"\\.|\[\^?\]?(?:\\.|[^\]\\])*\]|\{\d*,?\d*\}|.", re.DOTALL)
_QUOTES = "\"'\u201c\u201d\u2018\u2019"
_LIKE_A_WILDCARD = re.compile(r"(?<!\\)[\w-]\*")
WILDCARD_HINT = "it is a regular expression for whole names, in which .* stands for any text"


def as_meant(typed: str) -> str:
    """The regular expression. Only an empty text selects all topics."""
    return "|".join(_alternatives(typed)) or typed


def _alternatives(pattern: str) -> list[str]:
    found = [""]
    depth = 0
    for token in _TOKEN.findall(pattern):
        depth += (token == "(") - (token == ")")
        if token in (",", ";", "|") and depth == 0:
            found.append("")
        elif token in (",", ";"):
            found[-1] += "|"
        elif not token.isspace() and token not in _QUOTES:
            found[-1] += token
    return [one for one in found if one]


def notes_on(pattern: str, names: Collection[str]) -> Iterator[str]:
    """Name each part of a valid pattern that selects none of `names`, or fewer than it seems to."""
    has_flags = pattern.startswith("(?")  # they hold for all alternatives
    for part in [pattern] if has_flags else _alternatives(pattern):
        try:
            selected = {name for name in names if selects(part, name)}
            as_wildcard = _LIKE_A_WILDCARD.sub(lambda found: found[0][0] + ".*", part)
            left_out = sorted(name for name in names if name not in selected and selects(as_wildcard, name))
        except re.error:
            continue  # it refers to a group of another part
        if left_out:
            yield f"{part!r} in --topics does not select {left_out[0]}: {WILDCARD_HINT}"
        elif not selected:
            yield f"{part!r} in --topics selects no topic: {WILDCARD_HINT}"
