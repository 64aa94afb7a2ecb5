"""Writes the live records of a coordinator partition again before the segments that hold them are deleted (ADR 68).

The coordinator does not need them: each segment begins with its state. Programs that read the internal topics expect the newest record of every key,
as in a compacted topic. Leader only; loop thread only.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Protocol

from broker.coordinator.runtime.machine import Machine, Outcome, Write
from chronik._kafka.errors import KafkaError
from raft.api import Clock

KEYS_AT_ONCE = 100
STEP_RECORDS = 500
STEP_BYTES = 128 * 1024
_FIRST_STEP_SHARE = 16
"""The first steps of KEYS_AT_ONCE keys run in one turn of the event loop, so they are smaller."""


class Submit(Protocol):
    def __call__(self, key: str, run: Callable[[], Outcome[None]], done: Callable[[None], None], failed: Callable[[KafkaError], None]) -> None: ...


class Renewal:
    """One pass over all keys, which renews the records below `offset`. Calls done(success) once. `written_bytes`: keys and values of its records."""

    __slots__ = ("_clock", "_done", "_keys", "_machine", "_offset", "_ok", "_submit", "_waiting", "written_bytes")

    def __init__(self, machine: Machine, submit: Submit, clock: Clock, offset: int, done: Callable[[bool], None]) -> None:
        self._machine = machine
        self._submit = submit
        self._clock = clock
        self._offset = offset
        self._done = done
        self._keys = machine.stored_keys()
        self._waiting = 0
        self._ok = True
        self.written_bytes = 0

    def run(self) -> None:
        """Submit the next keys. Those after them follow when all of these have ended."""
        if not self._keys or not self._ok:
            self._done(self._ok)
            return
        keys = self._keys[-KEYS_AT_ONCE:]
        del self._keys[-KEYS_AT_ONCE:]
        self._waiting = len(keys)
        for key in keys:
            self._submit(key, self._steps(key).__next__, self._ended, self._ended)

    def _ended(self, error: KafkaError | None) -> None:
        self._ok = self._ok and error is None
        self._waiting -= 1
        if not self._waiting:
            self._clock.call_soon(self.run)

    def _steps(self, key: str) -> Iterator[Outcome[None]]:
        """A record is written in the step that has read it, so it never replaces a newer value."""
        records: list[Write] = []
        count, size, share = 0, 0, _FIRST_STEP_SHARE
        for record in self._machine.records_below(key, self._offset):
            count += 1
            if record is not None:
                records.append(record)
                size += record.size_bytes
                self.written_bytes += record.size_bytes
            if count * share >= STEP_RECORDS or size * share >= STEP_BYTES:
                yield Outcome(None, records, again=True)
                records, count, size, share = [], 0, 0, 1
        yield Outcome(None, records)
