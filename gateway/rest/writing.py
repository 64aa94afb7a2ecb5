"""Writes the records of HTTP requests. All requests of a caller share one producer."""

from __future__ import annotations

import threading
from collections.abc import Sequence

from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import NO_TOPIC, Cause, RefusedError
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.records.reader import Record
from gateway.node import Caller, Node
from gateway.rest.errors import Code, RestError, translate

WRITE_S = 30.0
PRODUCERS_MAX = 64

Outcome = tuple[int, int] | RestError
"""The partition and offset of a record, or why it was not acknowledged."""


class Writers:
    """Keeps the producers and the metadata of the latest callers. Any other producer closes itself after its last request. Thread-safe."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._producers: dict[Caller, tuple[Client, Producer]] = {}
        self._lock = threading.Lock()

    def write(self, caller: Caller, topic: str, records: Sequence[Record], partitions: Sequence[int | None]) -> list[Outcome]:
        """Creates the topic where a Kafka producer would. Raises only if nothing was written."""
        _, producer = self._of(caller)
        delivery = producer.send(topic, records, partitions)
        delivery.wait()
        failures = list(delivery.failures.values())
        lacks_target = not delivery.written and all(isinstance(one, RefusedError) and one.code in NO_TOPIC for one in failures)
        if failures and (lacks_target or not delivery.partitions):
            raise _translated(failures[0])
        return [
            _translated(one) if isinstance(one, Exception) else (number, one)
            for number, one in zip(delivery.partitions, delivery.offsets(), strict=True)
        ]

    def client(self, caller: Caller) -> Client:
        """A context manager for one request, with the metadata that the caller's producer has."""
        client, _ = self._of(caller)
        return client.another()

    def _of(self, caller: Caller) -> tuple[Client, Producer]:
        with self._lock:
            found = self._producers.pop(caller, None)
            if found is None:
                client = self._node.client(caller, WRITE_S)
                found = client, Producer(client, creates_topics=True)
            self._producers[caller] = found
            if len(self._producers) > PRODUCERS_MAX:
                del self._producers[next(iter(self._producers))]
        return found


def _translated(error: Exception) -> RestError:
    if isinstance(error, RefusedError) and error.cause == Cause.NO_PARTITION:
        return RestError(Code.NO_PARTITION, str(error))
    return translate(error)
