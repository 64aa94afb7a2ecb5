"""The `Source` that is a Kafka client. It commits nothing and joins no group, so a user needs only the right to read the topics."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Protocol

from chronik._formats.registry import RegistryClient, RegistryRefusedError
from chronik._formats.schemas import Lookup, Schema
from chronik._kafka.client.administration.offsets import LATEST, list_offsets, retained
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.metadata import TopicMetadata
from chronik._kafka.client.consuming.fetch import READ_COMMITTED, Fetch, FetchOptions, FetchPosition
from chronik._kafka.client.errors import (
    DENIED,
    NO_ADVICE,
    NO_TOPIC,
    NOT_FOUND,
    Advice,
    Cause,
    ClientError,
    RefusedError,
    UnreachableError,
    check_leader,
)
from chronik._kafka.client.retries import is_retriable
from chronik._kafka.committed import committed_batches
from chronik._kafka.errors import ErrorCode
from chronik._kafka.gaps import Retained, skips_offsets
from chronik._kafka.protocol._generated.fetch import PartitionData
from chronik._kafka.security.rights import on_topic
from chronik._sql.errors import Kind, SqlError, overtaken
from chronik._sql.source import Fetched, Piece, Range, Topic

RESPONSE_BYTES_MAX = 4 << 20
WAIT_MS = 500
NO_REGISTRY = "no schema registry is known"


class Registry(Protocol):
    def get(self, *segments: object, **query: str) -> Any:
        """The JSON of a GET request; None for status 404. Raises SqlError."""


class HttpRegistry:
    """A `Registry`. `is_guessed`: nobody has named it, so there may be none."""

    def __init__(self, client: RegistryClient, is_guessed: bool = False, advice: Advice = NO_ADVICE) -> None:
        self._advice = advice
        self._client = client
        self._is_guessed = is_guessed

    def get(self, *segments: object, **query: str) -> Any:
        try:
            found = self._client.ask("GET", segments, query)
        except UnreachableError as error:
            raise SqlError("no_registry" if self._is_guessed else "unreachable", error.advised(self._advice)) from None
        except RegistryRefusedError as error:
            if error.status == 404:
                return None
            kind: Kind = "denied" if error.status in (401, 403) else "unreachable" if error.status >= 500 else "failed"
            raise SqlError(kind, f"the schema registry refuses {'/'.join(map(str, segments))}: {error}") from None
        self._is_guessed = False
        return found


class KafkaSource:
    """Owns `client`, and closes it at the latest when it is itself collected. `advice`: that of the front end."""

    def __init__(self, client: Client, registry: Registry | None = None, advice: Advice = NO_ADVICE) -> None:
        self._advice = advice
        self._client = client
        self._registry = registry
        weakref.finalize(self, client.close)

    def close(self) -> None:
        self._client.close()

    @property
    def client(self) -> Client:
        return self._client

    @property
    def registry(self) -> Registry | None:
        return self._registry

    def asking(self) -> AbstractContextManager[None]:
        """For a user of `client`: it raises SqlError in place of the client's errors."""
        return self._asking()

    # -- records --------------------------------------------------------------------------------------------------

    def topics(self) -> list[str]:
        with self._asking():
            return sorted(one.name for one in self._client.metadata().topics if one.name)

    def describe(self, topic: str) -> Topic:
        with self._asking(topic):
            found = self._client.topic(topic)
            places = sorted((topic, one.partition_index) for one in found.partitions)
            left = retained(self._client, places)
            written = list_offsets(self._client, dict.fromkeys(places, LATEST))  # first, so that only a transaction makes it the greater
            ends = list_offsets(self._client, dict.fromkeys(places, LATEST), READ_COMMITTED)
        ranges = tuple(Range(place[1], left[place].log_start_offset, ends[place], written[place], left[place].intact_offset) for place in places)
        return Topic(topic, bytes(found.topic_id), ranges, self._client.cluster_id or "")

    def offsets_at(self, topic: str, partitions: list[int], time_ms: int) -> dict[int, int]:
        with self._asking(topic):
            found = list_offsets(self._client, {(topic, number): time_ms for number in partitions}, READ_COMMITTED)
        return {number: offset for (_, number), offset in found.items()}

    def fetch(self, topic: str, topic_id: bytes, offsets: dict[int, int], bytes_max: int) -> Fetched:
        with self._asking(topic):
            return self._client.attempt(lambda: self._fetch(topic, topic_id, offsets, bytes_max))

    def _fetch(self, topic: str, topic_id: bytes, offsets: dict[int, int], bytes_max: int) -> Fetched:
        first = next(iter(offsets))
        found = self._find(topic, topic_id, first)
        node = found.leader(first)
        positions = {(topic, number): FetchPosition(topic_id, offset) for number, offset in offsets.items() if found.leaders.get(number) == node}
        result = Fetch(self._client.broker(node, positions), positions, FetchOptions(WAIT_MS, bytes_max, RESPONSE_BYTES_MAX)).finish()
        with_gaps = [tp for tp, one in result.partitions if skips_offsets(one.records or b"", offsets[tp[1]])]
        left = retained(self._client, with_gaps) if with_gaps else {}
        return Fetched(tuple(_piece(topic, one, offsets[tp[1]], left.get(tp)) for tp, one in result.partitions), result.throttle_ms > 0)

    def _find(self, topic: str, topic_id: bytes, partition: int) -> TopicMetadata:
        try:
            found = self._client.cached_topics([(topic, partition)])[topic]
        except RefusedError as error:
            if error.code not in NO_TOPIC:
                raise
            found = None
        if found is None or found.topic_id != topic_id:
            raise SqlError("failed", f"topic {topic} was deleted after the query began")
        return found

    @contextmanager
    def _asking(self, topic: str = "") -> Iterator[None]:
        """Translates the client's errors."""
        try:
            yield
        except ClientError as error:
            advice = self._advice
            if topic and isinstance(error, RefusedError) and error.code == ErrorCode.TOPIC_AUTHORIZATION_FAILED:
                error.needs = self._client.access.needs(on_topic(topic, "read"))
                advice = {**advice, Cause.DENIED: f"a query needs the right READ on topic {topic}"}
            raise SqlError(_kind(error), error.advised(advice)) from None

    # -- schemas --------------------------------------------------------------------------------------------------

    def schema(self, name: int | str) -> Schema | None:
        return lookup(self._get).schema(name)

    def versions(self, subject: str) -> list[int]:
        return lookup(self._get).versions(subject)

    def version(self, subject: str, version: int) -> Schema | None:
        return lookup(self._get).version(subject, version)

    def _get(self, *segments: object, **query: str) -> Any:
        if self._registry is None:
            raise SqlError("no_registry", ClientError(NO_REGISTRY, Cause.NO_REGISTRY).advised(self._advice))
        return self._registry.get(*segments, **query)


def _piece(topic: str, found: PartitionData, offset: int, left: Retained | None) -> Piece:
    place = f"{topic}-{found.partition_index}"
    if found.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
        raise overtaken(place, offset)
    check_leader(found.error_code, f"records of {place}")
    batches = list(committed_batches(found))
    next_offset = max(offset, batches[-1][0]) if batches else offset
    return Piece(found.partition_index, next_offset, b"".join([batch for _, batch in batches if batch is not None]), left)


def _kind(error: ClientError) -> Kind:
    code = error.code if isinstance(error, RefusedError) else None
    if is_retriable(error):
        return "unreachable"
    if code in DENIED:
        return "denied"
    return "not_found" if code in NOT_FOUND else "failed"


def lookup(get: Callable[..., Any]) -> Lookup:
    return Lookup(get, lambda text: SqlError("failed", text))
