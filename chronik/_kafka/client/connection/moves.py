"""The questions that decide whether a request may leave a doubted broker: has its task moved to another one?

Each asks `other`, a connection to another broker, once.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse

METADATA_VERSION = 12
FIND_COORDINATOR_VERSION = 3

HasMoved = Callable[[Connection], bool]


def anyone_responds(other: Connection) -> bool:
    other.greet()
    return True


def has_other_leader(node: int, tps: Collection[TopicPartition], other: Connection) -> bool:
    """Also true for a node that the cluster no longer lists, which is the only test without `tps`."""
    found = _metadata(other, {name for name, _ in tps})
    leaders = {(topic.name, one.partition_index): one.leader_id for topic in found.topics for one in topic.partitions}
    return not _is_listed(node, found) or any(leaders.get(tp, -1) not in (node, -1) for tp in tps)


def leads_none_of(node: int, name: str, other: Connection) -> bool:
    """A user who may not describe the topic learns only that the node is no longer listed."""
    found = _metadata(other, [name])
    topic = found.topics[0]
    is_known = topic.error_code in (ErrorCode.NONE, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    return not _is_listed(node, found) or (is_known and all(one.leader_id not in (node, -1) for one in topic.partitions))


def has_other_controller(node: int, other: Connection) -> bool:
    return _metadata(other, ()).controller_id not in (node, -1)


def has_other_coordinator(node: int, group: str, other: Connection) -> bool:
    found = other.ask(FindCoordinatorRequest(key=group, key_type=0), FindCoordinatorResponse, FIND_COORDINATOR_VERSION)
    return not found.error_code and found.node_id != node


def _is_listed(node: int, found: MetadataResponse) -> bool:
    return any(broker.node_id == node for broker in found.brokers)


def _metadata(other: Connection, names: Collection[str]) -> MetadataResponse:
    request = MetadataRequest(topics=[MetadataRequestTopic(name=name) for name in names], allow_auto_topic_creation=False)
    return other.ask(request, MetadataResponse, METADATA_VERSION)
