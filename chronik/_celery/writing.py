"""Writes records, each once, and returns when a majority has them."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import NamedTuple

from chronik._celery.provisioning import ensure_topic, find_topic
from chronik._celery.settings import Names
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import RefusedError
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.metadata import MetadataResponseTopic
from chronik._kafka.records.reader import Record

REFRESH_S = 30.0
SLOW_S = 0.1
"""A write that takes so long has probably looked for a new leader."""
_FORGOTTEN = (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.UNKNOWN_PRODUCER_ID, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER)
"""The topic was deleted, or the cluster has forgotten a producer that was idle."""


class _Target(NamedTuple):
    producer: Producer
    described: MetadataResponseTopic
    until_s: float


class Writer:
    """For one thread at a time. Raises RefusedError and UnreachableError."""

    def __init__(self, client: Client, names: Names) -> None:
        self._client = client
        self._names = names
        self._targets: dict[str, _Target] = {}

    def exists(self, topic: str) -> bool:
        return topic in self._targets or find_topic(self._client, topic) is not None

    def write(self, topic: str, records: Sequence[Record], partitions: Sequence[int] = ()) -> None:
        """Creates a missing topic. `partitions`: a number for each record, which is taken modulo their count."""
        is_known = topic in self._targets
        try:
            self._write(topic, records, partitions)
        except RefusedError as error:
            if not is_known or error.code not in _FORGOTTEN:
                raise
            self._write(topic, records, partitions)

    def _write(self, topic: str, records: Sequence[Record], partitions: Sequence[int]) -> None:
        """After any exception, also a task's time limit, nobody knows the producer's sequence or what is left in the connection."""
        try:
            target = self._current(topic, self._targets.pop(topic, None))
            began_s = time.monotonic()
            target.producer.described = target.described
            list(target.producer.write(records, [number % target.producer.partitions for number in partitions]))
        except BaseException:
            self._client.forget()
            raise
        is_slow = time.monotonic() - began_s >= SLOW_S
        self._targets[topic] = target._replace(until_s=0.0) if is_slow else target

    def _current(self, topic: str, target: _Target | None) -> _Target:
        if target is not None and time.monotonic() < target.until_s:
            return target
        described = ensure_topic(self._client, self._names, topic)
        is_same = target is not None and (target.described.topic_id, target.producer.partitions) == (described.topic_id, len(described.partitions))
        producer = target.producer if target is not None and is_same else Producer(self._client, topic)
        return _Target(producer, described, time.monotonic() + REFRESH_S)
