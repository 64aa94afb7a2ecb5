"""The bindings of shared queues, in a compacted topic, so that a publisher finds queues that only others have declared."""

from __future__ import annotations

import json
import time
from contextlib import suppress

from chronik._celery.routing import Binding
from chronik._celery.settings import Names
from chronik._celery.writing import Writer
from chronik._jobs.client.provisioning import find_topic
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.reader import Reader
from chronik._kafka.committed import log_damage
from chronik._kafka.records.reader import Record

REFRESH_S = 3.0
PRIVATE = ""
"""In place of a queue: workers take tasks from this exchange with private queues. Those are not stored one by one, because they come and go."""


class Bindings:
    """For one thread at a time. `_known`: pairs of a queue and its binding, as of `_offset` in the topic with `_topic_id`."""

    def __init__(self, client: Client, names: Names, writer: Writer) -> None:
        self._client = client
        self._topic = names.bindings
        self._writer = writer
        self._known: set[tuple[str, Binding]] = set()
        self._topic_id: bytes | None = None
        self._offset = 0
        self._until_s = 0.0

    def queues(self, exchange: str, routing_key: str, is_urgent: bool = False) -> set[str]:
        """May include PRIVATE. The answer can be `REFRESH_S` old, unless `is_urgent`."""
        if is_urgent or time.monotonic() >= self._until_s:
            self._refresh()
        return {queue for queue, binding in self._known if binding.matches(exchange, routing_key)}

    def add(self, queue: str, binding: Binding) -> None:
        if time.monotonic() >= self._until_s:
            self._refresh()
        if (queue, binding) not in self._known:
            self._write(queue, binding, b"bound")

    def remove(self, queue: str, only: Binding | None = None) -> None:
        self._refresh()
        for name, binding in list(self._known):
            if name == queue and only in (None, binding):
                self._write(queue, binding, None)

    def _write(self, queue: str, binding: Binding, value: bytes | None) -> None:
        record = Record(0, round(1000 * time.time()), json.dumps([queue, *binding]).encode(), value)
        self._writer.write(self._topic, [record], [0])
        self._apply(record)

    def _refresh(self) -> None:
        found = find_topic(self._client, self._topic)
        topic_id = None if found is None else found.topic_id
        if topic_id != self._topic_id:
            self._topic_id = topic_id
            self._known = set()
            self._offset = 0
        if found is not None:
            reader = Reader(self._client, self._topic, [0], log_damage(self._topic))
            for records in reader.read({0: self._offset}, follow=False):
                for _, record in records:
                    self._apply(record)
                    self._offset = record.offset + 1
            self._offset = max(self._offset, reader.ends[0])
        self._until_s = time.monotonic() + REFRESH_S

    def _apply(self, record: Record) -> None:
        with suppress(ValueError, TypeError):  # somebody else has written to the topic
            queue, *fields = map(str, json.loads(record.key or b""))
            if record.value is None:
                self._known.discard((queue, Binding(*fields)))
            else:
                self._known.add((queue, Binding(*fields)))
