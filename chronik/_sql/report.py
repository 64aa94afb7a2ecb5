"""Collects the data that the scans of one query could not read."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import NamedTuple

from chronik._sql.errors import SqlError


class Misfits(NamedTuple):
    """Records of `topic` that were read, and do not fit the columns that the query uses. `first`: place and error of the first."""

    topic: str
    count: int  # type: ignore[assignment]
    first: str


class Report:
    """Scans write it from any thread. `warn` gets each note, and the first misfit of each scan, at once."""

    def __init__(self, warn: Callable[[str], None] | None = None) -> None:
        self.failure: SqlError | None = None
        self.has_hidden_misfits = False
        self._warn = warn
        self._lock = threading.Lock()
        self._notes: dict[str, None] = {}
        self._misfits: dict[str, Misfits] = {}

    def fail(self, error: SqlError) -> None:
        with self._lock:
            self.failure = self.failure or error

    def note(self, text: str) -> None:
        with self._lock:
            self._notes[text] = None
        if self._warn is not None:
            self._warn(text)

    def leave_out(self, text: str) -> None:
        """Note records that have no row at all."""
        with self._lock:
            self.has_hidden_misfits = True
        self.note(text)

    def count(self, misfits: Misfits, is_hidden: bool, is_first: bool) -> None:
        """`misfits`: all of one scan so far. A query may scan a topic several times; the scan with the most counts."""
        with self._lock:
            self.has_hidden_misfits |= is_hidden
            before = self._misfits.get(misfits.topic)
            if before is None or misfits.count > before.count:
                self._misfits[misfits.topic] = misfits
        if is_first and self._warn is not None:
            self._warn(f"records of {misfits.topic} do not fit its columns. {_details(misfits)}")

    def misfits(self) -> list[Misfits]:
        with self._lock:
            return list(self._misfits.values())

    def notes(self) -> list[str]:
        with self._lock:
            return list(self._notes)

    def warnings(self) -> list[str]:
        return [*self.notes(), *(f"{_counted(one)} not fit its columns. {_details(one)}" for one in self.misfits())]


def _counted(misfits: Misfits) -> str:
    return f"1 record of {misfits.topic} does" if misfits.count == 1 else f"{misfits.count} records of {misfits.topic} do"


def _details(misfits: Misfits) -> str:
    advice = "What does not fit is NULL. `where _error is not null` finds these rows, and _raw has their bytes"
    return f"The first is at {misfits.first}. {advice}"
