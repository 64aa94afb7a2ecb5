"""Reads `_schemas`, and appends to it only if nobody else has since (docs/adr/0080). Blocks; for one thread at a time.

A batch for offset N is the first batch of producer `CONDITIONAL_IDS + N`. If that offset is taken, the broker refuses it or takes it for a retry.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeVar

from broker.partition.producers import CONDITIONAL_IDS
from chronik._kafka.client.administration import topics
from chronik._kafka.client.administration.offsets import EARLIEST, list_offsets
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.fetch import Fetch, FetchOptions, FetchPosition
from chronik._kafka.client.errors import ClientError, RefusedError, check, check_leader
from chronik._kafka.client.producing.request import EncodedBatch, produce
from chronik._kafka.committed import committed_records, log_damage
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.describe_configs import DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse
from chronik._kafka.protocol._generated.metadata import MetadataResponseTopic
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from gateway.registry.errors import Code, RegistryError
from gateway.registry.state import Change

TOPIC = "_schemas"
PARTITION = TOPIC, 0
BATCH_BYTES = 8 << 20
OPTIONS = FetchOptions(wait_ms=0, partition_bytes=BATCH_BYTES, response_bytes=BATCH_BYTES, bytes_min=0)
SETTINGS = {"cleanup.policy": "compact", "max.message.bytes": str(BATCH_BYTES), "delete.retention.ms": "86400000"}
_TAKEN = (ErrorCode.DUPLICATE_SEQUENCE_NUMBER, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER)

Result = TypeVar("Result")


class Place(NamedTuple):
    """`topic_id` is None while the topic does not exist."""

    topic_id: bytes | None = None
    offset: int = 0


class Chunk(NamedTuple):
    """`anew`: the records start at the beginning of the topic; what was read before no longer counts."""

    records: Sequence[Record]
    end: Place
    anew: bool


class SchemasTopic:
    """All methods raise RegistryError."""

    def __init__(self, client: Client) -> None:
        self._client = client

    def read(self, start: Place) -> Chunk:
        """Everything from `start` on that was acknowledged before the call. Neither writes nor creates anything."""
        return self._retry("read", lambda: self._read(start))

    def create(self) -> None:
        self._retry("created", self._create)

    def append_at(self, place: Place, changes: Sequence[Change]) -> None:
        """Append atomically, if `place` is still the end. Only reading shows whether it was."""
        now_ms = time.time_ns() // 1_000_000
        batch = build_batch([Record(0, now_ms, key, value, ()) for key, value in changes], producer=(CONDITIONAL_IDS + place.offset, 0, 0))
        self._retry("written", lambda: self._append(place, bytes(batch)))

    def _retry(self, what: str, attempt: Callable[[], Result]) -> Result:
        try:
            return self._client.retry(attempt)
        except ClientError as error:
            raise RegistryError(Code.STORE, f"The topic {TOPIC} cannot be {what}: {error}") from error

    def _describe(self) -> MetadataResponseTopic | None:
        topic = self._client.metadata([TOPIC]).topics[0]
        if topic.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:  # this node may be the last to hear of it
            topic = self._client.metadata([TOPIC], at_controller=True).topics[0]
            if topic.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                return None
        check(topic.error_code, "metadata")
        if len(topic.partitions) != 1:
            raise RegistryError(Code.STORE, f"The topic {TOPIC} has {len(topic.partitions)} partitions; create it again with one")
        return topic

    def _leader(self) -> int:
        (node,) = self._client.leaders([PARTITION])
        return node

    def _read(self, start: Place) -> Chunk:
        topic = self._describe()
        if topic is None:
            return Chunk([], Place(), anew=True)
        anew = topic.topic_id != start.topic_id
        offset = 0 if anew else start.offset
        records: list[Record] = []
        while True:
            result = Fetch(self._client.broker(self._leader()), {PARTITION: FetchPosition(topic.topic_id, offset)}, OPTIONS).finish()
            if not result.partitions:  # a quota: the broker delays the next request
                continue
            ((_, found),) = result.partitions
            if found.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
                records, offset, anew = [], list_offsets(self._client, {(TOPIC, 0): EARLIEST})[TOPIC, 0], True
                continue
            check_leader(found.error_code, f"{TOPIC}-0")
            before = offset
            offset, more = committed_records(found, offset, on_damage=log_damage(TOPIC))
            records += more
            if offset >= found.last_stable_offset:
                return Chunk(records, Place(bytes(topic.topic_id), offset), anew)
            if offset == before:
                raise RefusedError(f"offset {offset}", ErrorCode.OFFSET_NOT_AVAILABLE)

    def _create(self) -> None:
        try:
            topics.create(self._client, TOPIC, 1, -1, SETTINGS)
        except RefusedError as error:
            if error.code != ErrorCode.TOPIC_ALREADY_EXISTS:
                raise

    def _append(self, place: Place, batch: bytes) -> None:
        topic = self._describe()
        if topic is None or topic.topic_id != place.topic_id:
            return
        self._check_compacted()
        result = produce(self._client, self._leader(), {PARTITION: EncodedBatch(topic.topic_id, batch)})[PARTITION]
        if result.error_code not in _TAKEN:
            check_leader(result.error_code, f"{TOPIC}-0", result.error_message)

    def _check_compacted(self) -> None:
        wanted = DescribeConfigsResource(resource_type=topics.RESOURCES["topic"], resource_name=TOPIC, configuration_keys=["cleanup.policy"])
        result = self._client.broker(self._leader()).ask(DescribeConfigsRequest(resources=[wanted]), DescribeConfigsResponse).results[0]
        check_leader(result.error_code, f"{TOPIC}-0", result.error_message)
        if "delete" in (result.configs[0].value or ""):
            raise RegistryError(Code.STORE, f"Retention would delete schemas; set cleanup.policy=compact on the topic {TOPIC}")
