"""Reads a topic without a group, for `for` and for `async for`."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from math import inf
from typing import Generic, TypeVar

from chronik._clock import monotonic
from chronik._kafka.client.administration.offsets import offsets_from_time
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.reader import Found, Reader
from chronik._kafka.client.errors import Cause, ClientError
from chronik._kafka.client.retries import Backoff, is_retriable
from chronik._kafka.committed import DamagedBatchError, OnDamage, log_damage
from chronik._topics.errors import InvalidValueError, TopicError, explained, translated
from chronik._topics.link import Destination, Link, link_to
from chronik._topics.record import Record, received
from chronik._topics.values import Values

log = logging.getLogger("chronik")
T = TypeVar("T")
FROM_NOW = -1
"""In place of a time: the records that arrive later, whatever the clocks say."""
_SKIP_ADVICE = "To go on after such records, pass skip_invalid=True"


@dataclass(frozen=True)
class Records(Generic[T]):
    """The result of `Topic.read`. Each loop over it, with `for` or `async for`, reads the topic anew."""

    _topic: str
    _values: Values
    _destination: Destination
    _since_ms: int | None
    _follows: bool
    _skips_invalid: bool

    def __iter__(self) -> Iterator[Record[T]]:
        with closing(self._steps()) as steps:
            for records in steps:
                yield from records

    async def __aiter__(self) -> AsyncIterator[Record[T]]:
        """Each loop has a thread of its own. Many that wait would use up those of the event loop."""
        steps = self._steps()
        thread = ThreadPoolExecutor(1, "chronik-read")
        try:
            while (records := await asyncio.wrap_future(thread.submit(next, steps, None))) is not None:
                for record in records:
                    yield record
        finally:
            thread.submit(steps.close)
            thread.shutdown(wait=False)

    def _steps(self) -> Generator[list[Record[T]]]:
        """The records before an invalid one are yielded first."""
        link = link_to(self._destination)
        on_damage = log_damage(self._topic) if self._skips_invalid else None
        with translated(), self._damage_as_invalid(), link.client() as client:
            for found in _Scan(client, self._topic, self._since_ms, self._follows, link.timeout_s, on_damage).steps():
                records: list[Record[T]] = []
                try:
                    records.extend(self._decoded(found, link))
                except InvalidValueError as error:
                    yield records
                    raise InvalidValueError(f"{error}. {_SKIP_ADVICE}") from None
                yield records

    @contextmanager
    def _damage_as_invalid(self) -> Iterator[None]:
        try:
            yield
        except DamagedBatchError as error:
            raise InvalidValueError(f"topic {self._topic}: {error}. {_SKIP_ADVICE}") from None

    def _decoded(self, found: list[Found], link: Link) -> Iterator[Record[T]]:
        for partition, stored in found:
            try:
                yield received(self._values.decode(stored, partition, link.schemas), self._topic, partition, stored)
            except InvalidValueError as error:
                if not self._skips_invalid:
                    raise
                log.warning("Skipped: %s", error)


class _Scan:
    """One pass over a topic. It goes on at its offsets after a failure, and with `follows` also takes up added partitions."""

    def __init__(self, client: Client, topic: str, since_ms: int | None, follows: bool, timeout_s: float, on_damage: OnDamage | None) -> None:
        self._on_damage = on_damage
        self._client = client
        self._topic = topic
        self._since_ms = since_ms
        self._follows = follows
        self._timeout_s = timeout_s
        self._offsets: dict[int, int] = {}
        self._topic_id: bytes | None = None
        self._was_missing = False
        self._backoff = Backoff()

    def steps(self) -> Iterator[list[Found]]:
        """Yields after each response and each pause, also without records."""
        give_up_at_s = inf
        while True:
            try:
                for found in self._steps_of_partitions():
                    give_up_at_s = inf
                    self._backoff.reset()
                    yield found
                if not self._follows:
                    return
            except ClientError as error:
                if error.cause is Cause.NO_TOPIC and self._topic_id is None and not self._follows:
                    log.warning("Topic %s does not exist yet, so it has no records", self._topic)
                    return
                give_up_at_s = min(give_up_at_s, monotonic() + self._timeout_s)
                if not self._may_wait(error) or (not self._follows and monotonic() >= give_up_at_s):
                    raise
                self._was_missing |= error.cause is Cause.NO_TOPIC
                self._pause(error)
                yield []

    def _may_wait(self, error: ClientError) -> bool:
        if error.cause is Cause.NO_TOPIC:
            return self._follows and self._topic_id is None
        has_reached_cluster = self._client.cluster_id is not None
        return is_retriable(error) and (self._follows or has_reached_cluster)

    def _pause(self, error: ClientError) -> None:
        pause_s = self._backoff.fail(error, monotonic())
        if self._backoff.take_warning():
            log.warning("Reading waits: %s", explained(error))
        time.sleep(pause_s)

    def _steps_of_partitions(self) -> Iterator[list[Found]]:
        """Ends early if the topic gets more partitions."""
        numbers = list(range(len(self._client.topic(self._topic).partitions)))
        reader = Reader(self._client, self._topic, numbers, self._on_damage)
        if self._topic_id not in (None, reader.topic_id):
            raise TopicError(f"topic {self._topic} was deleted and created again while it was read")
        is_first = self._topic_id is None
        self._offsets = self._first_offsets(reader) if is_first else dict.fromkeys(numbers, 0) | self._offsets
        self._topic_id = reader.topic_id
        with closing(reader.steps(self._offsets, self._follows)) as steps:
            for found in steps:
                yield found
                if self._follows and self._partition_count() > len(numbers):
                    return

    def _partition_count(self) -> int:
        """As of the cached metadata."""
        return len(self._client.cached_topics([(self._topic, 0)])[self._topic].partitions)

    def _first_offsets(self, reader: Reader) -> dict[int, int]:
        if self._since_ms is None or (self._since_ms == FROM_NOW and self._was_missing):
            return dict(reader.first)
        if self._since_ms == FROM_NOW:
            return dict(reader.ends)
        found = offsets_from_time(self._client, [(self._topic, number) for number in reader.first], self._since_ms)
        return {number: offset for (_, number), offset in found.items()}
