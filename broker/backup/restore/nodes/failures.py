"""Errors that end a node's restore, and that its operator can mend."""

from __future__ import annotations

from enum import IntEnum


class Cause(IntEnum):
    """The kind of a failure. The numbers are sent between nodes, and are exit codes of `chronik start`."""

    UNEXPECTED = 1
    USAGE = 2
    DATA_DIRECTORY = 4
    DAMAGE = 6


class Refusal(Exception):
    """The restore cannot begin or continue. The text says why, and what to do."""

    def __init__(self, cause: Cause, text: str) -> None:
        super().__init__(text)
        self.cause = cause
