"""Creates topics, and writes and reads records and committed offsets of a test cluster, by Kafka requests to its nodes."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TypeVar

from chronik._kafka.client import errors, groups, topics
from chronik._kafka.client.client import Client
from chronik._kafka.client.connection import Connection
from chronik._kafka.client.consumer import Reader
from chronik._kafka.client.errors import RefusedError, UnreachableError, check, code_name
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import metadata, produce
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from cli.testing.clusters import Cluster, ClusterError, Node, UnknownTopicError
from cli.testing.kafka_client import KafkaClient

SECONDS = 10.0
PAUSE_S = 0.01
RETRIABLE = errors.RETRIABLE - {ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND} | {ErrorCode.UNKNOWN_TOPIC_OR_PARTITION}
"""A leader may not know a new topic yet. Records are written without a producer id, so an appended batch is never sent again."""

Result = TypeVar("Result")


class _Attempt(Client):
    """A client that never waits for a paused node, and leaves retries to `Topics`."""

    timeout_ms = 5_000

    def __init__(self, cluster: Cluster) -> None:
        super().__init__([("node", node.node_id) for node in cluster.running()], SECONDS)
        self._cluster = cluster
        if not self._servers:
            raise ClusterError("no node of the cluster is running; start one with restart() or resume()")

    def node(self, node_id: int) -> Node:
        node = self._cluster.nodes[node_id]
        if node.paused or not node.running:
            raise ConnectionError(f"node {node_id}, which is down or paused, is still the leader")
        return node

    def _address(self, node_id: int, host: str, port: int) -> tuple[str, int]:
        return "node", node_id

    def _open(self, address: tuple[str, int]) -> Connection:
        return KafkaClient(self.node(address[1]).kafka_port)

    def controller(self) -> Connection:
        return self.any()

    def retry(self, attempt: Callable[[], Result], repeatable: bool = True) -> Result:
        return attempt()

    def leaders(self, name: str, create: bool = False, node_id: int | None = None) -> dict[int, int]:
        """Return the leader of each partition. A node that is named may still learn of the topic."""
        request = metadata.MetadataRequest(topics=[metadata.MetadataRequestTopic(name=name)], allow_auto_topic_creation=create)
        connection = self.any() if node_id is None else self._connect(("node", node_id))
        topic = connection.send(request, metadata.MetadataResponse, 9).topics[0]
        if topic.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION and node_id is None:
            raise UnknownTopicError(f"there is no topic {name!r}; create it with create_topic({name!r})")
        for code in (topic.error_code, *(partition.error_code for partition in topic.partitions)):
            check(code, f"topic {name!r}")
        return {partition.partition_index: partition.leader_id for partition in topic.partitions}


class Topics:
    """The topics of one cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def _retry(self, what: str, attempt: Callable[[_Attempt], Result]) -> Result:
        """Repeat `attempt` after temporary errors and return its result. Raises ClusterError."""
        end = time.monotonic() + SECONDS
        while True:
            try:
                with _Attempt(self._cluster) as client:
                    return attempt(client)
            except (RefusedError, UnreachableError, OSError) as error:
                if isinstance(error, RefusedError) and error.code not in RETRIABLE:
                    raise ClusterError(f"{what}: {error.message or code_name(error.code)}") from error
                if time.monotonic() > end:
                    raise ClusterError(f"{what}: gave up after {SECONDS:.0f} s: {error}") from error
            time.sleep(PAUSE_S)

    def create(self, name: str, partitions: int, replication_factor: int, config: Mapping[str, str]) -> None:
        """Create a topic; returns when every running node knows the leaders of its partitions."""
        tried = False

        def attempt(client: Client) -> None:
            nonlocal tried
            client.any()  # an attempt that reaches no node does not count
            again, tried = tried, True
            try:
                topics.create(client, name, partitions, replication_factor, config)
            except RefusedError as error:
                if not (again and error.code == ErrorCode.TOPIC_ALREADY_EXISTS):  # an earlier attempt may have created it
                    raise

        self._retry(f"topic {name!r} was not created", attempt)
        for node in self._cluster.running():
            self._retry(f"node {node.node_id} does not know topic {name!r}", partial(_Attempt.leaders, name=name, node_id=node.node_id))

    def leader(self, name: str, partition: int, create: bool = False) -> Node:
        """The node that leads a partition. `create`: create a missing topic, unless auto.create.topics.enable is false."""

        def attempt(client: _Attempt) -> Node:
            if partition not in (found := client.leaders(name, create)):
                raise ClusterError(f"topic {name!r} has no partition {partition}")
            return client.node(found[partition])

        return self._retry(f"leader of {name}-{partition}", attempt)

    def records(self, name: str, partition: int | None) -> list[tuple[int, Record]]:
        """Committed records as (partition, record), by partition and offset, without records of open and aborted transactions."""

        def attempt(client: _Attempt) -> list[tuple[int, Record]]:
            found = client.leaders(name)
            if partition is not None and partition not in found:
                raise ClusterError(f"topic {name!r} has no partition {partition}; it has {len(found)}")
            reader = Reader(client, name, list(found) if partition is None else [partition])
            return sorted((one for some in reader.read(reader.first, follow=False) for one in some), key=lambda one: one[0])

        return self._retry(f"records of {name!r}", attempt)

    def produce(self, name: str, partition: int, records: Sequence[Record]) -> int:
        """Append `records` and return the offset of the first. Creates a missing topic, as an ordinary producer does.

        Retries only after errors that prove that nothing was written.
        """
        data = produce.PartitionProduceData(index=partition, records=build_batch(records))
        request = produce.ProduceRequest(
            acks=-1, timeout_ms=5_000, topic_data=[produce.TopicProduceData(name=name, partition_data=[data])], transactional_id=None
        )

        def attempt(_: Client) -> int:
            with KafkaClient(self.leader(name, partition, create=True).kafka_port) as client:
                try:
                    answer = client.send(request, produce.ProduceResponse, 9).responses[0].partition_responses[0]
                except OSError as error:
                    raise ClusterError(f"produce to {name}-{partition}: {error}; the records may have been written") from error
            if answer.error_code == ErrorCode.REQUEST_TIMED_OUT:
                raise ClusterError(f"produce to {name}-{partition}: not acknowledged in 5 s; the records may have been written")
            check(answer.error_code, f"produce to {name}-{partition}", answer.error_message)
            return answer.base_offset

        return self._retry(f"produce to {name}-{partition}", attempt)

    def committed(self, group: str, name: str) -> dict[int, int]:
        """Committed offsets of a consumer group by partition, without partitions that have none."""

        def attempt(client: _Attempt) -> dict[int, int]:
            found = groups.committed(client, group, [(name, number) for number in client.leaders(name)], stable=True)
            return {number: offset for (_, number), offset in found.items()}

        return self._retry(f"offsets of group {group!r}", attempt)
