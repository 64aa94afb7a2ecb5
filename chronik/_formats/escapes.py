"""Undoes the escapes of JSON for a search, in any text. Writers differ: Python escapes `ü`, Go `&`, and PHP `/`."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

DEPTH_MAX = 3
"""A string of JSON can contain JSON again."""
_ESCAPES = re.compile(r'(?:\\(?:u[0-9a-fA-F]{4}|["\\/bfnrt]))++')
"""A whole run, because two escapes can be one character."""


def spellings(data: bytes) -> Iterator[str]:
    """Yield the text as it is stored, and then without each level of escapes."""
    text = data.decode("utf-8", "replace")
    yield text
    for _ in range(DEPTH_MAX):
        if "\\" not in text:
            return
        text = _ESCAPES.sub(lambda found: json.loads(f'"{found[0]}"'), text)
        yield text.encode(errors="replace").decode()  # RE2 refuses one half of a character


def has_word(data: bytes, word: str) -> bool:
    """`word` is in lower case."""
    if b"\\" not in data:
        return word in data.decode("utf-8", "replace").lower()
    return any(word in text.lower() for text in spellings(data))


def hiding_escapes(clue: str) -> re.Pattern[bytes]:
    """Return a pattern for lowered bytes. It finds each escape that may stand for a character of `clue`, which is printable ASCII."""
    short = [re.escape(character) for character in '"\\/' if character in clue]
    choices = "|".join(["u00[2-7]", "u212a", "u0130", *short])  # the two letters whose lower case has ASCII
    return re.compile(rf"\\(?:{choices})".encode())
