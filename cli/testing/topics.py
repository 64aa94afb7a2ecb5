"""Creates and deletes topics, and writes and reads records and committed offsets of a test cluster, by Kafka requests to its nodes."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Mapping, Sequence

from chronik._kafka.client.administration import groups, topics
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.metadata import TopicMetadata
from chronik._kafka.client.consuming.reader import Reader
from chronik._kafka.client.errors import ClientError, RefusedError, UnknownResultError, UnreachableError, check
from chronik._kafka.client.producing.identity import Identity
from chronik._kafka.client.producing.options import ProducerOptions
from chronik._kafka.client.producing.partitioner import KEY_HASHES
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.reader import Record
from cli.testing.attempts import Attempt, failure, retry, wait_for_all_nodes
from cli.testing.clusters import Cluster, ClusterError, Node, UnknownTopicError

OWN_PRODUCER_IDS = range(1 << 62, (1 << 63) - 1)
"""A cluster counts its producer ids from 0, and never gets this far."""


def _own_identity(_: Client) -> Identity:
    """Asks no node, so records can be written while the metadata has no quorum."""
    return Identity(secrets.choice(OWN_PRODUCER_IDS), epoch=0, sequence=0)


def _describe(client: Attempt, name: str, create: bool = False) -> TopicMetadata:
    return client.snapshot([name], create=create).topics[name]


def _existing(client: Attempt, name: str, create: bool = False) -> TopicMetadata:
    topic = _describe(client, name, create)
    if topic.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
        raise UnknownTopicError(f"there is no topic {name!r}; create it with create_topic({name!r})")
    check(topic.error_code, f"topic {name!r}")
    return topic


def _with_partition(client: Attempt, name: str, partition: int | None, create: bool = False) -> TopicMetadata:
    topic = _existing(client, name, create)
    if partition is not None and not 0 <= partition < len(topic.partitions):
        raise ClusterError(f"topic {name!r} has no partition {partition}; it has {len(topic.partitions)}")
    return topic


class Topics:
    """The topics of one cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def _change(self, what: str, request: Callable[[Attempt], object], already_made: ErrorCode) -> None:
        """Make a change. `already_made`: the error that a repetition gets if an earlier attempt has succeeded."""
        attempts = 0

        def attempt(client: Attempt) -> None:
            nonlocal attempts
            client.any()  # an attempt that reaches no node does not count
            attempts += 1
            try:
                request(client)
            except RefusedError as error:
                if attempts == 1 or error.code != already_made:
                    raise

        retry(self._cluster, what, attempt)

    def create(self, name: str, partitions: int, replication_factor: int, config: Mapping[str, str]) -> None:
        """Create a topic; returns when every running node knows the leaders of its partitions."""

        def has_leaders(client: Attempt) -> bool:
            topic = _describe(client, name)
            return not topic.error_code and not any(partition.error_code for partition in topic.partitions)

        what = f"topic {name!r} was not created"
        self._change(what, lambda client: topics.create(client, name, partitions, replication_factor, config), ErrorCode.TOPIC_ALREADY_EXISTS)
        wait_for_all_nodes(self._cluster, f"topic {name!r}", has_leaders)

    def delete(self, name: str) -> None:
        """Delete a topic; returns when no running node has it. A client may have created a new one of that name by then."""
        what = f"topic {name!r} was not deleted"
        topic_id = retry(self._cluster, what, lambda client: _existing(client, name)).topic_id
        self._change(what, lambda client: topics.delete(client, [name]), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        wait_for_all_nodes(self._cluster, f"the deletion of topic {name!r}", lambda client: _describe(client, name).topic_id != topic_id)

    def leader(self, name: str, partition: int) -> Node:
        """The node that leads a partition. All running nodes must name it, because one that was just resumed may still name itself."""

        def attempt(client: Attempt) -> Node:
            leader = client.node(_with_partition(client, name, partition).leader(partition))
            for node in self._cluster.running():
                with Attempt(self._cluster, node) as other:
                    if _existing(other, name).leaders.get(partition) != leader.node_id:
                        raise UnreachableError(f"node {node.node_id} names another leader")
            return leader

        return retry(self._cluster, f"leader of {name}-{partition}", attempt)

    def records(self, name: str, partition: int | None) -> list[tuple[int, Record]]:
        """Committed records as (partition, record), by partition and offset, without records of open and aborted transactions."""

        def attempt(client: Attempt) -> list[tuple[int, Record]]:
            count = len(_with_partition(client, name, partition).partitions)
            reader = Reader(client, name, list(range(count)) if partition is None else [partition])
            return sorted((one for some in reader.read(reader.first, follow=False) for one in some), key=lambda one: one[0])

        return retry(self._cluster, f"records of {name!r}", attempt)

    def partition_of(self, name: str, key: bytes | None, partitioner: str) -> int:
        """The partition of a key; 0 without one. Creates a missing topic."""
        if key is None:
            return 0
        topic = retry(self._cluster, f"produce to {name}", lambda client: _existing(client, name, create=True))
        return KEY_HASHES[partitioner](key) % len(topic.partitions)

    def produce(self, name: str, partition: int, records: Sequence[Record]) -> int:
        """Append `records` and return the offset of the first. Creates a missing topic, as an ordinary producer does.

        They are stored once, even if the leader changes before it has answered.
        """
        what = f"produce to {name}-{partition}"
        retry(self._cluster, what, lambda client: _with_partition(client, name, partition, create=True))
        try:
            with Producer(Attempt(self._cluster), options=ProducerOptions(new_identity=_own_identity)) as producer:
                return producer.write(name, records, [partition] * len(records))[0].first_offset
        except UnknownResultError as error:
            raise ClusterError(f"{what}: {error}") from error
        except ClientError as error:
            raise failure(what, error) from error

    def committed(self, group: str, name: str) -> dict[int, int]:
        """Committed offsets of a consumer group by partition, without partitions that have none."""

        def attempt(client: Attempt) -> dict[int, int]:
            found = groups.committed(client, group, [(name, number) for number in range(len(_existing(client, name).partitions))], stable=True)
            return {number: offset for (_, number), offset in found.items()}

        return retry(self._cluster, f"offsets of group {group!r}", attempt)
