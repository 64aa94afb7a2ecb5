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
from chronik._kafka.client.connection.client import TOPIC_NAMES_VERSION, Client
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.consuming.reader import READ_COMMITTED
from chronik._kafka.client.errors import RefusedError, UnreachableError, check
from chronik._kafka.committed import committed_records
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.describe_configs import DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse
from chronik._kafka.protocol._generated.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseTopic
from chronik._kafka.protocol._generated.produce import PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from gateway.registry.errors import Code, RegistryError
from gateway.registry.state import Change

TOPIC = "_schemas"
BATCH_BYTES = 8 << 20
SETTINGS = {"cleanup.policy": "compact", "max.message.bytes": str(BATCH_BYTES), "delete.retention.ms": "86400000"}
_TAKEN = (ErrorCode.DUPLICATE_SEQUENCE_NUMBER, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER)
_NOT_YET = (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.REQUEST_TIMED_OUT)

Result = TypeVar("Result")


class Place(NamedTuple):
    """`topic_id` is None while the topic does not exist."""

    topic_id: object = None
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
        except (RefusedError, UnreachableError) as error:
            raise RegistryError(Code.STORE, f"The topic {TOPIC} cannot be {what}: {error}") from error

    def _describe(self) -> MetadataResponseTopic | None:
        topic = self._client.metadata([TOPIC]).topics[0]
        if topic.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:  # this node may be the last to hear of it
            request = MetadataRequest(topics=[MetadataRequestTopic(name=TOPIC)], allow_auto_topic_creation=False)
            topic = self._client.controller().ask(request, MetadataResponse, TOPIC_NAMES_VERSION).topics[0]
            if topic.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                return None
        check(topic.error_code, "metadata")
        if len(topic.partitions) != 1:
            raise RegistryError(Code.STORE, f"The topic {TOPIC} has {len(topic.partitions)} partitions; create it again with one")
        return topic

    def _leader(self, topic: MetadataResponseTopic) -> Connection:
        leader = topic.partitions[0].leader_id
        check(0 if leader in self._client.brokers else ErrorCode.LEADER_NOT_AVAILABLE, f"{TOPIC}-0")
        return self._client.broker(leader)

    def _read(self, start: Place) -> Chunk:
        topic = self._describe()
        if topic is None:
            return Chunk([], Place(), anew=True)
        anew = topic.topic_id != start.topic_id
        offset = 0 if anew else start.offset
        records: list[Record] = []
        while True:
            wanted = FetchTopic(topic=TOPIC, partitions=[FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=BATCH_BYTES)])
            request = FetchRequest(max_wait_ms=0, min_bytes=0, max_bytes=BATCH_BYTES, isolation_level=READ_COMMITTED, topics=[wanted])
            answer = self._leader(topic).ask(request, FetchResponse, TOPIC_NAMES_VERSION)
            check(answer.error_code, "fetch")
            if not answer.responses:  # a quota: the broker delays the next request
                continue
            found = answer.responses[0].partitions[0]
            if found.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
                records, offset, anew = [], list_offsets(self._client, {(TOPIC, 0): EARLIEST})[TOPIC, 0], True
                continue
            _check_partition(found.error_code)
            before = offset
            offset, more = committed_records(found, offset)
            records += more
            if offset >= found.last_stable_offset:
                return Chunk(records, Place(topic.topic_id, offset), anew)
            if offset == before:
                raise RefusedError(f"offset {offset}", ErrorCode.OFFSET_NOT_AVAILABLE)

    def _create(self) -> None:
        """With three replicas if the cluster has the brokers, whatever its default is."""
        for replicas in (3, 2, 1):
            try:
                topics.create(self._client, TOPIC, 1, replicas, SETTINGS)
                return
            except RefusedError as error:
                if error.code == ErrorCode.TOPIC_ALREADY_EXISTS:
                    return
                if error.code != ErrorCode.INVALID_REPLICATION_FACTOR or replicas == 1:
                    raise

    def _append(self, place: Place, batch: bytes) -> None:
        topic = self._describe()
        if topic is None or topic.topic_id != place.topic_id:
            return
        self._check_compacted(topic)
        data = TopicProduceData(name=TOPIC, partition_data=[PartitionProduceData(index=0, records=batch)])
        request = ProduceRequest(acks=-1, timeout_ms=self._client.timeout_ms, topic_data=[data])
        result = self._leader(topic).ask(request, ProduceResponse, TOPIC_NAMES_VERSION).responses[0].partition_responses[0]
        if result.error_code not in _TAKEN:
            _check_partition(result.error_code, result.error_message)

    def _check_compacted(self, topic: MetadataResponseTopic) -> None:
        wanted = DescribeConfigsResource(resource_type=topics.RESOURCES["topic"], resource_name=TOPIC, configuration_keys=["cleanup.policy"])
        result = self._leader(topic).ask(DescribeConfigsRequest(resources=[wanted]), DescribeConfigsResponse).results[0]
        _check_partition(result.error_code, result.error_message)
        if "delete" in (result.configs[0].value or ""):
            raise RegistryError(Code.STORE, f"Retention would delete schemas; set cleanup.policy=compact on the topic {TOPIC}")


def _check_partition(code: int, message: str | None = None) -> None:
    """Reads and conditional writes may always be repeated."""
    check(ErrorCode.LEADER_NOT_AVAILABLE if code in _NOT_YET else code, f"{TOPIC}-0", message)
