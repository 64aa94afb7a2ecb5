"""Writes the records of HTTP requests. Each request borrows an idempotent producer, so a batch never mixes the records of two requests."""

from __future__ import annotations

import random
import threading
import time
from collections import defaultdict, deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from broker.protocol._generated.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseTopic
from broker.records.reader import Record
from client.client import TOPIC_NAMES_VERSION, Client
from client.errors import RefusedError, UnreachableError, check
from client.producer import Producer, murmur2
from gateway.node import Caller, Node
from gateway.rest.errors import Code, RestError, translate

WRITE_S = 30.0
IDLE_WRITERS_MAX, IDLE_S = 64, 300.0
TOPICS_MAX = 1_000

Outcome = tuple[int, int] | RestError
"""The partition and offset of a record, or why it was not acknowledged."""


class Writer:
    """The connections of one caller. For one thread at a time."""

    def __init__(self, client: Client, caller: Caller) -> None:
        self.client = client
        self.caller = caller
        self.used_s = 0.0
        self._producers: dict[tuple[bytes, int], Producer] = {}
        """By topic id and number of partitions."""

    def write(self, name: str, records: Sequence[Record], partitions: Sequence[int | None]) -> list[Outcome]:
        """Raises only if nothing was sent."""
        topic = self.client.retry(lambda: self._describe(name))
        count = len(topic.partitions)
        if (highest := max(number or 0 for number in partitions)) >= count:
            raise RestError(Code.NO_PARTITION, f"Partition {highest} not found: topic {name} has {count} partitions")
        keyless = random.randrange(count)
        chosen = [
            number if number is not None else keyless if record.key is None else (murmur2(record.key) & 0x7FFFFFFF) % count
            for record, number in zip(records, partitions, strict=True)
        ]
        producer = self._producers.pop((topic.topic_id, count), None) or Producer(self.client, name)
        producer.described = topic
        offsets: dict[int, deque[int]] = defaultdict(deque)
        try:
            for number, written, first in producer.write(records, chosen):
                offsets[number] += range(first, first + written) if first >= 0 else [-1] * written
        except (RefusedError, UnreachableError) as error:  # the producer is dropped, because its sequence numbers are in doubt
            failure = translate(error)
            return [(number, offsets[number].popleft()) if offsets[number] else failure for number in chosen]
        self._producers[topic.topic_id, count] = producer
        if len(self._producers) > TOPICS_MAX:
            del self._producers[next(iter(self._producers))]
        return [(number, offsets[number].popleft()) for number in chosen]

    def _describe(self, name: str) -> MetadataResponseTopic:
        """Creates the topic where a Kafka producer would."""
        request = MetadataRequest(topics=[MetadataRequestTopic(name=name)], allow_auto_topic_creation=True)
        topic = self.client.any().ask(request, MetadataResponse, TOPIC_NAMES_VERSION).topics[0]
        check(topic.error_code, f"topic {name}")
        return topic


class Writers:
    """Keeps writers between requests. Thread-safe."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._idle: list[Writer] = []
        self._lock = threading.Lock()

    @contextmanager
    def borrow(self, caller: Caller) -> Iterator[Writer]:
        writer = self._take(caller)
        try:
            yield writer
        finally:
            with self._lock:
                writer.used_s = time.monotonic()
                self._idle.append(writer)

    def _take(self, caller: Caller) -> Writer:
        with self._lock:
            while self._idle and (len(self._idle) > IDLE_WRITERS_MAX or self._idle[0].used_s < time.monotonic() - IDLE_S):
                self._idle.pop(0).client.close()
            for place in reversed(range(len(self._idle))):
                if self._idle[place].caller == caller:
                    return self._idle.pop(place)
        return Writer(self._node.client(caller, WRITE_S), caller)
