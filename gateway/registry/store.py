"""Owns the state of one node's registry. Every request first reads `_schemas` to its end, so it sees what any node has confirmed. Thread-safe."""

from __future__ import annotations

import logging
import random
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from math import inf
from typing import TypeVar

from gateway.registry.errors import Code, RegistryError
from gateway.registry.formats.parsing import Parser
from gateway.registry.ids import SchemaIds
from gateway.registry.schema import Schema
from gateway.registry.state import Change, State
from gateway.registry.topic import TOPIC, Place, SchemasTopic
from wal.troubles import Trouble

log = logging.getLogger("chronik_server")

WRITE_S = 30.0
BACKOFF_S = 0.01

SKIPPED = Trouble("schema_record_skipped", "check the subjects; the log of that node has the reason for each record", expires_ms=3_600_000)

Result = TypeVar("Result")


class Store:
    def __init__(self, topic: SchemasTopic) -> None:
        self.parser = Parser(self._referenced, self.unlocked)
        self._topic = topic
        self._state = State()
        self._end = Place()
        self._ids = SchemaIds()
        self._lock = threading.RLock()
        self._reader: int | None = None
        """The thread that is inside `reading`, and has the lock."""
        self._read_at_s = -inf
        """When the last successful read began."""
        self._failed_at_s = -inf
        self._failure = ""

    @contextmanager
    def reading(self, enough: Callable[[State], object] | None = None) -> Iterator[State]:
        """The current state. If the topic cannot be read, the last known one, provided that it is `enough`.

        Requests that have waited for the lock share one read, or its failure.
        """
        arrived_s = time.monotonic()
        with self._lock:
            try:
                if self._failed_at_s > arrived_s:
                    raise RegistryError(Code.STORE, self._failure)
                if self._read_at_s <= arrived_s:
                    self._catch_up()
            except RegistryError:
                if enough is None or not enough(self._state):
                    raise
            self._reader = threading.get_ident()
            try:
                yield self._state
            finally:
                self._reader = None

    def unlocked(self, work: Callable[..., Result], *arguments: object) -> Result:
        """Run slow work that does not use the state. Other requests continue meanwhile, so the state may have changed afterwards."""
        if self._reader != threading.get_ident():
            return work(*arguments)
        self._reader = None
        self._lock.release()
        try:
            return work(*arguments)
        finally:
            self._lock.acquire()
            self._reader = threading.get_ident()

    def write(self, plan: Callable[[State], tuple[list[Change], Result]]) -> Result:
        """Store the records of `plan`, and return its result. `plan` is called again whenever another request has written first."""
        end_s = time.monotonic() + WRITE_S
        while True:
            with self.reading() as state:
                planned_at = self._end
                changes, result = plan(state)
                if not changes:
                    return result
                if time.monotonic() > end_s:
                    raise RegistryError(Code.STORE, f"The change could not be written to {TOPIC} within {WRITE_S:g} s; try again")
                if self._end != planned_at:
                    continue
                changes = state.last_id_record(changes) + changes
                if self._end.topic_id is None:
                    self._topic.create()
                    continue
                self._topic.append_at(self._end, changes)
                if self._catch_up()[: len(changes)] == changes:
                    return result
            time.sleep(random.uniform(0, BACKOFF_S))

    def new_id(self, is_complete: Callable[[str, bytes], bool]) -> int:
        """Return an id for a new schema, within a plan of `write`. `is_complete`: see `Node.is_complete`."""
        topic_id = self._end.topic_id
        return self._ids.take(self._state, topic_id is None or is_complete(TOPIC, topic_id))  # without a topic, `write` plans again

    def _catch_up(self) -> list[Change]:
        """Apply the new records, and return them.

        If offsets are missing among them, the topic is read from its start: compaction may have removed tombstones that this node has not seen.
        """
        began_s = time.monotonic()
        try:
            new = self._topic.read(self._end)
            has_gap = not new.anew and len(new.records) < new.end.offset - self._end.offset
            chunk = self._topic.read(Place()) if has_gap else new
        except RegistryError as error:
            self._failed_at_s, self._failure = time.monotonic(), str(error)
            raise
        if chunk.anew:
            self._state = State()
        malformed = []
        for record in chunk.records:
            try:
                self._state.apply(record.key or b"", record.value)
            except ValueError as error:
                log.warning("the schema registry skips offset %d of %s, which is malformed: %s", record.offset, TOPIC, error)
                malformed.append(record.offset)
        if malformed:
            text = f"the schema registry has skipped {len(malformed)} of the records of {TOPIC} as malformed, the last at offset {malformed[-1]}"
            log.error("%s", text, extra=SKIPPED.logged(text))
        self._end, self._read_at_s = chunk.end, began_s
        return [(record.key or b"", record.value) for record in new.records]

    def _referenced(self, subject: str, version: int) -> Schema:
        with self._lock:
            return self._state.version(subject, version, deleted=True)
