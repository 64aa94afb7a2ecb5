"""Tells lasting errors of a consumer from passing ones. No I/O; times are in seconds."""

from __future__ import annotations

from typing import NamedTuple

from chronik._kafka.client.retries import is_retriable

GAP_S = 5.0
"""The consumer tries again much sooner. So an error that is not repeated in this time has ended."""
LASTING_S = 5.0
FINAL_S = 10.0


class _Spell(NamedTuple):
    """Errors that have followed each other without a gap, and the last of them."""

    error: Exception
    first_s: float
    last_s: float

    def has_lasted(self, seconds: float, now_s: float) -> bool:
        return now_s - self.last_s <= GAP_S and self.last_s - self.first_s >= seconds


class Troubles:
    """One thread adds errors, and any may ask."""

    def __init__(self) -> None:
        self._any: _Spell | None = None
        self._refusals: _Spell | None = None

    def add(self, error: Exception, now_s: float) -> None:
        self._any = _extended(self._any, error, now_s)
        if not is_retriable(error):
            self._refusals = _extended(self._refusals, error, now_s)

    def lasting(self, now_s: float) -> Exception | None:
        """An error that has outlasted an election."""
        spell = self._any
        return spell.error if spell is not None and spell.has_lasted(LASTING_S, now_s) else None

    def final(self, now_s: float) -> Exception | None:
        """A lasting error that only a person can end, such as a missing right."""
        spell = self._refusals
        return spell.error if spell is not None and spell.has_lasted(FINAL_S, now_s) else None


def _extended(spell: _Spell | None, error: Exception, now_s: float) -> _Spell:
    first_s = spell.first_s if spell is not None and now_s - spell.last_s <= GAP_S else now_s
    return _Spell(error, first_s, now_s)
