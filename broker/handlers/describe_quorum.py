"""DescribeQuorum (key 55), versions 0-2: return leader, voters and learners of the metadata's Raft group (`__cluster_metadata` or `__meta`).

v1 times of the last fetch and of being caught up (KIP-836) · v2 directory ids, addresses, error texts (KIP-853). Offsets are Raft indexes. Any broker
accepts the request and asks the leader of the metadata.
"""

from __future__ import annotations

from broker.network.request import Request
from broker.serving.api import PARTITIONS, Api, Split, only_code
from broker.serving.broker import QuorumMember, QuorumStatus
from broker.serving.permissions import on_cluster
from broker.serving.routes import returning
from broker.serving.services import ZERO_ID, Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.describe_quorum import (
    DescribeQuorumRequest,
    DescribeQuorumResponse,
    DescribeQuorumResponsePartitionData,
    DescribeQuorumResponseTopicData,
    Listener,
    Node,
    ReplicaState,
)
from chronik._kafka.security.acls import Operation
from wal.entry import META_TOPIC

_NAMES = ("__cluster_metadata", META_TOPIC)
_LISTENER = "RAFT"


async def handle(services: Services, request: Request, body: DescribeQuorumRequest) -> DescribeQuorumResponse:
    asks_for_meta = any(topic.topic_name in _NAMES for topic in body.topics)
    status: QuorumStatus | None = None
    failure = KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "Only the metadata has a quorum; request topic __cluster_metadata, partition 0.")
    if asks_for_meta:
        try:
            status = await services.broker.administration.quorum()
        except KafkaError as error:
            if error.code != ErrorCode.LEADER_NOT_AVAILABLE:
                raise
            failure = error
    response = DescribeQuorumResponse(error_message=None)
    for topic in body.topics:
        described = DescribeQuorumResponseTopicData(topic_name=topic.topic_name)
        response.topics.append(described)
        for partition in topic.partitions:
            if status is not None and topic.topic_name in _NAMES and partition.partition_index == 0:
                described.partitions.append(_describe(status))
            else:
                unknown = partition.partition_index != 0 or topic.topic_name not in _NAMES
                code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if unknown else failure.code
                described.partitions.append(
                    DescribeQuorumResponsePartitionData(partition_index=partition.partition_index, error_code=code, error_message=failure.message)
                )
    if status is not None:
        response.nodes = _nodes(services, status)
    return response


def _describe(status: QuorumStatus) -> DescribeQuorumResponsePartitionData:
    return DescribeQuorumResponsePartitionData(
        partition_index=0,
        error_message=None,
        leader_id=status.leader_id,
        leader_epoch=status.term,
        high_watermark=status.commit_end,
        current_voters=[_state(member) for member in status.voters],
        observers=[_state(member) for member in status.learners],
    )


def _state(member: QuorumMember) -> ReplicaState:
    return ReplicaState(
        replica_id=member.node_id,
        replica_directory_id=_directory_id(member.directory_id),
        log_end_offset=member.end_index,
        last_fetch_timestamp=member.contact_ms,
        last_caught_up_timestamp=member.caught_up_ms,
    )


def _directory_id(text: str) -> bytes:
    try:
        directory = bytes.fromhex(text)
    except ValueError:
        return ZERO_ID
    return directory if len(directory) == len(ZERO_ID) else ZERO_ID


def _nodes(services: Services, status: QuorumStatus) -> list[Node]:
    nodes = []
    for member in (*status.voters, *status.learners):
        broker = services.broker.image.brokers.get(member.node_id)
        host, _, port = (broker.raft_address if broker is not None else "").rpartition(":")
        listeners = [Listener(name=_LISTENER, host=host.strip("[]"), port=int(port))] if host and port.isdigit() else []
        nodes.append(Node(node_id=member.node_id, listeners=listeners))
    return nodes


def on_error(body: DescribeQuorumRequest, code: int, message: str) -> DescribeQuorumResponse:
    return DescribeQuorumResponse(error_code=code, error_message=message or None)


API = Api(
    DescribeQuorumRequest,
    DescribeQuorumResponse,
    versions=(0, 2),
    rights=on_cluster(Operation.DESCRIBE),
    handler=returning(handle),
    on_error=on_error,
    error_body=only_code(DescribeQuorumResponse),
    splits=[Split(PARTITIONS, PARTITIONS)],
)
