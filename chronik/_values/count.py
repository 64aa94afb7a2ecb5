"""Counts and lists of names in messages."""

from __future__ import annotations

from collections.abc import Sequence

NAMES_MAX = 5


def counted(number: int, noun: str) -> str:
    """1 → "1 record", 2 → "2 records"."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def named(names: Sequence[str]) -> str:
    """Return the first names, and how many more there are."""
    more = len(names) - NAMES_MAX
    return ", ".join(names[:NAMES_MAX]) + (f" and {more} more" if more > 0 else "")
