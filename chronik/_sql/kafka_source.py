"""The `Source` that is a Kafka client. It commits nothing and joins no group, so a user needs only the right to read the topics."""

from __future__ import annotations

import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Protocol

import msgspec

from chronik._formats.registry import RegistryClient, RegistryRefusedError
from chronik._kafka.client.administration.offsets import EARLIEST, LATEST, list_offsets
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.connection import UnsupportedApiError
from chronik._kafka.client.consuming.reader import READ_COMMITTED
from chronik._kafka.client.errors import DENIED, NOT_FOUND, RefusedError, UnreachableError, check, is_temporary
from chronik._kafka.committed import committed_batches
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData
from chronik._kafka.protocol.errors import ProtocolError
from chronik._sql.errors import Kind, SqlError
from chronik._sql.source import Fetched, Piece, Range, Reference, Schema, Topic

RESPONSE_BYTES_MAX = 4 << 20
WAIT_MS = 500
TOPIC_IDS_VERSION = 13
"""With this version of Fetch, a broker refuses to read a new topic of the same name."""
NO_REGISTRY = "no schema registry is known; name one with --registry, or in Python with registry="


class Registry(Protocol):
    def get(self, *segments: object, **query: str) -> Any:
        """The JSON of a GET request; None for status 404. Raises SqlError."""


class HttpRegistry:
    """A `Registry`. `is_guessed`: nobody has named it, so there may be none."""

    def __init__(self, client: RegistryClient, is_guessed: bool = False) -> None:
        self._client = client
        self._is_guessed = is_guessed

    def get(self, *segments: object, **query: str) -> Any:
        try:
            found = self._client.ask("GET", segments, query)
        except UnreachableError as error:
            raise SqlError("no_registry" if self._is_guessed else "unreachable", str(error)) from None
        except RegistryRefusedError as error:
            if error.status == 404:
                return None
            kind: Kind = "denied" if error.status in (401, 403) else "unreachable" if error.status >= 500 else "failed"
            raise SqlError(kind, f"the schema registry refuses {'/'.join(map(str, segments))}: {error}") from None
        self._is_guessed = False
        return found


class KafkaSource:
    """Owns `client`, and closes it at the latest when it is itself collected."""

    def __init__(self, client: Client, registry: Registry | None = None) -> None:
        self._client = client
        self._registry = registry
        self._leaders: dict[tuple[str, bytes], dict[int, int]] = {}
        """By name and id of a topic: the leader of each partition that has one."""
        weakref.finalize(self, client.close)

    def close(self) -> None:
        self._client.close()

    # -- records --------------------------------------------------------------------------------------------------

    def topics(self) -> list[str]:
        with self._asking():
            return sorted(one.name for one in self._client.metadata().topics if one.name)

    def describe(self, topic: str) -> Topic:
        with self._asking():
            found = self._client.topic(topic)
            places = sorted((topic, one.partition_index) for one in found.partitions)
            starts = list_offsets(self._client, dict.fromkeys(places, EARLIEST))
            ends = list_offsets(self._client, dict.fromkeys(places, LATEST), READ_COMMITTED)
        return Topic(topic, bytes(found.topic_id), tuple(Range(place[1], starts[place], ends[place]) for place in places))

    def offsets_at(self, topic: str, partitions: list[int], time_ms: int) -> dict[int, int]:
        with self._asking():
            found = list_offsets(self._client, {(topic, number): time_ms for number in partitions}, READ_COMMITTED)
        return {number: offset for (_, number), offset in found.items()}

    def fetch(self, topic: str, topic_id: bytes, offsets: dict[int, int], bytes_max: int) -> Fetched:
        with self._asking():
            leaders = self._find_leaders(topic, topic_id)
            first = next(iter(offsets))
            if first not in leaders:
                raise RefusedError(f"partition {topic}-{first}", ErrorCode.LEADER_NOT_AVAILABLE)
            partitions = [
                FetchPartition(partition=number, fetch_offset=offset, partition_max_bytes=bytes_max)
                for number, offset in offsets.items()
                if leaders.get(number) == leaders[first]
            ]
            topics = [FetchTopic(topic=topic, topic_id=topic_id, partitions=partitions)]
            request = FetchRequest(max_wait_ms=WAIT_MS, min_bytes=1, max_bytes=RESPONSE_BYTES_MAX, isolation_level=READ_COMMITTED, topics=topics)
            answer = self._client.broker(leaders[first]).ask(request, FetchResponse, TOPIC_IDS_VERSION)
            check(answer.error_code, f"records of {topic}")
            pieces = [_piece(topic, found, offsets[found.partition_index]) for one in answer.responses for found in one.partitions]
        return Fetched(tuple(pieces), answer.throttle_time_ms > 0)

    def _find_leaders(self, topic: str, topic_id: bytes) -> dict[int, int]:
        if (topic, topic_id) not in self._leaders:
            found = self._client.metadata([topic]).topics[0]
            is_replaced = not found.error_code and found.topic_id != topic_id
            if is_replaced or found.error_code in NOT_FOUND:
                raise SqlError("failed", f"topic {topic} was deleted after the query began")
            check(found.error_code, f"topic {topic}")
            running = self._client.brokers
            self._leaders[topic, topic_id] = {one.partition_index: one.leader_id for one in found.partitions if one.leader_id in running}
        return self._leaders[topic, topic_id]

    @contextmanager
    def _asking(self) -> Iterator[None]:
        """Translates the client's errors. After any failure, also Ctrl-C, a connection may have an unread response."""
        try:
            yield
        except BaseException as error:
            self._client.forget()
            self._leaders.clear()
            if isinstance(error, RefusedError | UnreachableError | OSError | UnsupportedApiError | ProtocolError):
                raise _translated(error) from None
            raise

    # -- schemas --------------------------------------------------------------------------------------------------

    def schema(self, name: int | str) -> Schema | None:
        return _schema(self._get("schemas", "ids" if isinstance(name, int) else "guids", name, format="serialized"))

    def versions(self, subject: str) -> list[int]:
        return _checked(self._get("subjects", subject, "versions", deleted="true") or [], list[int])  # type: ignore[no-any-return]

    def version(self, subject: str, version: int) -> Schema | None:
        return _schema(self._get("subjects", subject, "versions", version, deleted="true", format="serialized"))

    def _get(self, *segments: object, **query: str) -> Any:
        if self._registry is None:
            raise SqlError("no_registry", NO_REGISTRY)
        return self._registry.get(*segments, **query)


def _piece(topic: str, found: PartitionData, offset: int) -> Piece:
    place = f"{topic}-{found.partition_index}"
    if found.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
        advice = "run it again, and leave out the oldest records with --since if retention is faster than the query"
        raise SqlError("failed", f"the records of {place} at offset {offset} were deleted after the query began; {advice}")
    if found.error_code in NOT_FOUND:  # a broker that has just started; if the topic is gone, the next attempt finds that out
        raise UnreachableError(f"the leader of {place} does not know it")
    check(found.error_code, f"records of {place}")
    batches = list(committed_batches(found))
    next_offset = max(offset, batches[-1][0]) if batches else offset
    return Piece(found.partition_index, next_offset, b"".join([batch for _, batch in batches if batch is not None]))


def _translated(error: Exception) -> SqlError:
    if is_temporary(error):
        return SqlError("unreachable", str(error))
    if isinstance(error, RefusedError) and error.code in DENIED:
        return SqlError("denied", str(error))
    if isinstance(error, RefusedError) and error.code in NOT_FOUND:
        return SqlError("not_found", str(error))
    return SqlError("failed", str(error))


class _Answer(msgspec.Struct, rename="camel"):
    schema: str
    schema_type: str | None = None
    references: tuple[Reference, ...] | None = None


def _schema(answer: Any) -> Schema | None:
    if answer is None:
        return None
    found = _checked(answer, _Answer)
    return Schema(found.schema_type or "AVRO", found.schema, found.references or ())


def _checked(answer: Any, wanted: Any) -> Any:
    try:
        return msgspec.convert(answer, wanted)
    except msgspec.ValidationError as error:
        raise SqlError("failed", f"the answer is not that of a schema registry: {error}") from None
