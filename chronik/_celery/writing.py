"""Writes to the topics of Celery, and creates those that are missing."""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import partial

from chronik._celery.provisioning import create_topic, ensure_topic
from chronik._celery.settings import Names
from chronik._jobs.client.provisioning import find_topic
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.producing.options import ProducerOptions
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.records.reader import Record


class Writer:
    """The producer of one publisher, for one thread at a time. Raises ClientError."""

    def __init__(self, client: Client, names: Names) -> None:
        self._client = client
        self._names = names
        self._producer: Producer | None = None

    def exists(self, topic: str) -> bool:
        found = self._client.cache.topic(topic, time.monotonic()) or find_topic(self._client, topic)
        return found is not None

    def write(self, topic: str, records: Sequence[Record], partitions: Sequence[int] = ()) -> None:
        """Returns when a majority has the records. `partitions`: a number for each record, which is taken modulo their count."""
        if partitions:
            found = self._client.cache.topic(topic, time.monotonic()) or ensure_topic(self._client, self._names, topic)
            partitions = [number % len(found.partitions) for number in partitions]
        if self._producer is None:
            self._producer = Producer(self._client, options=ProducerOptions(create_topic=partial(create_topic, self._names)))
        self._producer.write(topic, records, partitions)

    def close(self) -> None:
        if self._producer is not None:
            self._producer.close()
            self._producer = None
