"""Sizes in bytes. K, KB, Ki and KiB all mean 1,024, as they do for Docker."""

from __future__ import annotations

import re
from fractions import Fraction

from chronik._values.text import bare, quoted

_SIZE = re.compile(r"([0-9]{1,20}(?:_[0-9]{3}){0,6}(?:\.[0-9]{1,9})?)\s*(?:([kmgt])i?b?|b|bytes?)?")


def read_size(text: str) -> int:
    """Bytes of "1048576", "512MB", "512m" or "1.5 GiB", rounded down."""
    found = _SIZE.fullmatch(bare(text).lower())
    if found is None or ("." in found[1] and not found[2]):
        raise ValueError(f"{quoted(text)} is not a size; write a whole number of bytes, or a number with KiB, MiB, GiB or TiB")
    return int(Fraction(found[1]) * 1024 ** " kmgt".index(found[2] or " "))


def size_text(size_bytes: int) -> str:
    """1536 → "1.5 KiB"."""
    if size_bytes < 1024:
        return f"{size_bytes} B"
    value = float(size_bytes)
    for unit in ("KiB", "MiB", "GiB", "TiB"):
        value /= 1024
        if value < 1024 or unit == "TiB":
            break
    return f"{value:.1f} {unit}"
