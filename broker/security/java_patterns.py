"""Translates a regular expression of Java for Python's `re`, which reads some forms differently and lacks others."""

from __future__ import annotations

import re
import string
import unicodedata
from functools import cache
from itertools import groupby

_ANY = r"[\s\S]"
_IN_LINE = r"[^\n\r\x85\u2028\u2029]"
_POSIX = {
    "Lower": "a-z",
    "Upper": "A-Z",
    "ASCII": r"\x00-\x7f",
    "Alpha": "a-zA-Z",
    "Digit": "0-9",
    "Alnum": "a-zA-Z0-9",
    "Punct": re.escape(string.punctuation),
    "Graph": "!-~",
    "Print": " -~",
    "Blank": r" \t",
    "Cntrl": r"\x00-\x1f\x7f",
    "XDigit": "0-9a-fA-F",
    "Space": r"\s",
}
_SPACES = {"h": r" \t\xa0\u1680\u180e\u2000-\u200a\u202f\u205f\u3000", "v": r"\n-\r\x85\u2028\u2029"}
_ESCAPE = r"\\(?:[pP](?:\{[^}]*\}|\w)|x\{[0-9a-fA-F]{1,6}\}|x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|0[0-3]?[0-7]{1,2}|k<\w+>|[\s\S])"
_TOKEN = re.compile(rf"{_ESCAPE}|\(\?[a-zA-Z-]+\)|\(\?<(?=\w)|[\s\S]")
_IN_CLASS = re.compile(rf"{_ESCAPE}|&&|[\s\S]")
_QUOTED = re.compile(r"\\Q([\s\S]*?)(?:\\E|\Z)|\\[\s\S]")
_UNICODE_END = 0x32400
"""Above it are only tags, variation selectors and private characters."""


def compile_java(pattern: str) -> re.Pattern[str]:
    """Raises re.error, also for the few forms that cannot be translated."""
    text = _QUOTED.sub(lambda match: match[0] if match[1] is None else re.escape(match[1]), pattern)
    if re.search(r"\(\?[a-z]*i", text) and re.search(r"\\[pP]\{(Is)?L[ult]\}", text):
        raise re.error("(?i) together with a Unicode class of one case is not implemented")
    parts: list[str] = []
    flags: list[list[str]] = [[]]  # by open group; in Java, (?i) acts up to the end of its group
    position, dot = 0, "." if re.search(r"\(\?[a-z]*s", text) else _IN_LINE
    while match := _TOKEN.match(text, position):
        token, position = match[0], match.end()
        if token == "[":
            token, position = _class(text, position)
        elif token.startswith("(?") and token.endswith(")"):
            flags[-1].append(token := f"{token[:-1]}:")
        elif token.startswith("("):
            flags.append([])
            token = token.replace("<", "P<")
        elif token == ".":
            token = dot
        elif token == "{" and text.startswith(",", position):
            raise re.error("a repetition needs its lowest number, as in {0,3}")
        elif token == "|":
            token = ")" * len(flags[-1]) + "|" + "".join(flags[-1])
        elif token == ")" and len(flags) > 1:
            token += ")" * len(flags.pop())
        elif token.startswith("\\"):
            token = _escape(token)
        parts.append(token)
    return re.compile("".join(parts) + ")" * len(flags[0]), re.ASCII)


def _class(text: str, position: int) -> tuple[str, int]:
    """The class whose content begins at `position`, and its end. Python can neither nest nor intersect classes."""
    negated = text.startswith("^", position)
    first = position = position + negated
    operands: list[list[str]] = [[]]
    while match := _IN_CLASS.match(text, position):
        token, position = match[0], match.end()
        if token == "]" and match.start() > first:
            every = "".join(f"(?={'|'.join(members)})" for members in operands if members)
            return f"(?:(?!{every}){_ANY})" if negated else f"(?:{every}{_ANY})", position
        if token == "&&":
            operands.append([])
            continue
        if token == "[":
            member, position = _class(text, position)
        elif re.match(r"\\[pPdDsSwWhHvV]", token):
            member = _escape(token)
        elif text.startswith("-", position) and (last := _IN_CLASS.match(text, position + 1)) and last[0] not in ("[", "]"):
            member, position = f"[{_character(token)}-{_character(last[0])}]", last.end()
        else:
            member = f"[{_character(token)}]"
        operands[-1].append(member)
    raise re.error("a class of characters has no ]")


def _character(token: str) -> str:
    return _escape(token) if token.startswith("\\") else re.escape(token)


def _escape(token: str) -> str:
    kind, name = token[1:2], token[2:].strip("{<>}")
    if kind in ("p", "P") or kind.lower() in _SPACES:
        return f"[{'^' * kind.isupper()}{_SPACES.get(kind.lower()) or _POSIX.get(name) or _category(name.removeprefix('Is'))}]"
    if kind == "k":
        return f"(?P={name})"
    if name and kind in ("x", "0"):
        return f"\\U{int(name, 16 if kind == 'x' else 8):08x}"
    return {"z": r"\Z", "e": r"\x1b"}.get(kind, token)


@cache
def _category(name: str) -> str:
    """The ranges of a general category of Unicode, such as L or Nd."""
    if not re.fullmatch("L[ultmo]?|M[nce]?|N[dlo]?|P[cdseifo]?|S[mcko]?|Z[slp]?", name):
        raise re.error(f"the class \\p{{{name}}} is not implemented")
    runs = (list(codes) for fits, codes in groupby(range(_UNICODE_END), lambda code: unicodedata.category(chr(code)).startswith(name)) if fits)
    return "".join(f"\\U{run[0]:08x}-\\U{run[-1]:08x}" for run in runs)
