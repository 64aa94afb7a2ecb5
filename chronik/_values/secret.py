"""Passwords and tokens. No error shows any part of them."""

from __future__ import annotations

import re


def read_secret(text: str) -> str:
    """A password without the byte order mark and the line end of the file that it came from. Blanks and quotes are part of it."""
    secret = text.removeprefix("\ufeff").rstrip("\r\n")
    if re.search(r"[\x00-\x08\x0a-\x1f\x7f]", secret):
        raise ValueError("has a line break or another control character in it; write it on one line")
    return secret


def read_token(text: str) -> str:
    """A secret for an HTTP header, which cannot carry blanks at its ends."""
    return read_secret(text.removeprefix("\ufeff").strip(" \t\r\n"))
