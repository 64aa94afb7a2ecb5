"""The one record of silent addresses, shared by all clients of a process. No I/O.

An address is doubted when it leaves a greeting unanswered, and trusted again at its next answer. A doubt alone never fails a request.
It has no lock, so that native threads, greenlets and the child of a fork can all use it. Each change is one operation on a dictionary.
"""

from __future__ import annotations

from math import inf

from chronik._clock import monotonic

Address = tuple[str, int]

FORGET_S = 30.0
"""A doubt ends after this time, because a node may return while nobody asks it."""


class Doubts:
    """The doubted addresses, and the time that the others took for their last answer."""

    def __init__(self) -> None:
        self._doubted_s: dict[Address, float] = {}
        self._answer_s: dict[Address, float] = {}

    def __bool__(self) -> bool:
        return bool(self._doubted_s)

    def __contains__(self, address: Address) -> bool:
        if monotonic() - self._doubted_s.get(address, -inf) < FORGET_S:
            return True
        self._doubted_s.pop(address, None)
        return False

    def add(self, address: Address) -> None:
        self._doubted_s[address] = monotonic()

    def trust(self, address: Address, answer_s: float) -> None:
        self._doubted_s.pop(address, None)
        self._answer_s[address] = answer_s

    def answer_s(self, address: Address) -> float:
        """Return the duration of the last answer, or 0."""
        return self._answer_s.get(address, 0.0)


doubts = Doubts()
