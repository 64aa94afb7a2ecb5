"""Writes the records of HTTP requests. Each request borrows an idempotent producer, so a batch never mixes the records of two requests."""

from __future__ import annotations

import random
import threading
import time
from collections import defaultdict, deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from chronik._kafka.client.connection.client import TOPIC_NAMES_VERSION, Client
from chronik._kafka.client.errors import RefusedError, UnreachableError, check
from chronik._kafka.client.producing.producer import Producer, murmur2
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseTopic
from chronik._kafka.records.reader import Record
from gateway.node import Caller, Node
from gateway.rest.errors import Code, RestError, translate

WRITE_S = 30.0
IDLE_WRITERS_MAX, IDLE_S = 64, 300.0
TOPICS_MAX = 1_000

Outcome = tuple[int, int] | RestError
"""The partition and offset of a record, or why it was not acknowledged."""


class _Delivery:
    """Finds the outcome of each record of one request."""

    def __init__(self, producer: Producer, topic: MetadataResponseTopic, records: Sequence[Record], partitions: Sequence[int]) -> None:
        self._producer = producer
        self._topic = topic
        self._records = records
        self._partitions = partitions
        self.outcomes: list[Outcome] = [RestError(Code.RETRIABLE, "The record was not acknowledged")] * len(records)
        self._waiting: dict[int, deque[int]] = defaultdict(deque)
        """The places of the unacknowledged records, by partition."""
        for place, number in enumerate(partitions):
            self._waiting[number].append(place)

    def run(self) -> bool:
        """Whether the first attempt wrote everything.

        A refusal says nothing about the other partitions. So each is sent again alone, with the same sequence numbers, which prevent duplicates.
        """
        failure = self._send(range(len(self._records)))
        if failure is None:
            return True
        unfinished = [places for places in self._waiting.values() if places]
        for places in unfinished:
            if failure is None or (len(unfinished) > 1 and failure.code not in (Code.RETRIABLE, Code.DENIED)):
                failure = self._send(list(places))
            if failure is not None:
                for place in places:
                    self.outcomes[place] = failure
        return False

    def _send(self, places: Sequence[int]) -> RestError | None:
        self._producer.described = self._topic
        try:
            for number, count, first in self._producer.write([self._records[one] for one in places], [self._partitions[one] for one in places]):
                for offset in range(first, first + count) if first >= 0 else [-1] * count:
                    self.outcomes[self._waiting[number].popleft()] = number, offset
        except RefusedError as error:
            in_doubt = error.code == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER  # the records may be stored in a batch of another size
            return RestError(Code.RETRIABLE, str(error)) if in_doubt else translate(error)
        except UnreachableError as error:
            return translate(error)
        return None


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
        delivery = _Delivery(producer, topic, records, chosen)
        if not delivery.run():  # the producer is dropped, because its sequence numbers are in doubt
            return delivery.outcomes
        self._producers[topic.topic_id, count] = producer
        if len(self._producers) > TOPICS_MAX:
            del self._producers[next(iter(self._producers))]
        return delivery.outcomes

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
