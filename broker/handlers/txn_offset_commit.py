"""TxnOffsetCommit (key 28), versions 0-6: commit offsets of a consumer group as part of a transaction; they are visible once it commits.

v1 same · v2 leader epoch · v3 flexible, member and generation of the group (KIP-447) · v4 TRANSACTION_ABORTABLE · v5 adds the partition of the
offsets to the transaction (KIP-890) · v6 topic ids, precise errors (KIP-1319). The response is sent when the offsets are committed to the log.
"""

from __future__ import annotations

from collections.abc import Callable

from broker.coordinator.groups.offsets import CommitRequest, TopicPartition
from broker.coordinator.groups.records import StoredOffset
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC
from broker.coordinator.transactions.survivors import MUST_ABORT
from broker.metadata.image import TopicImage
from broker.network.request import Request
from broker.serving.api import PARTITIONS, Api, Split
from broker.serving.groups import coordinator
from broker.serving.permissions import Need, Rule, each_topic
from broker.serving.routes import Reply, replying
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
)
from chronik._kafka.security.acls import Operation, Resource

FIRST_VERSION_ABORTABLE = 4
FIRST_VERSION_ADDS = 5
FIRST_VERSION_TOPIC_ID = 6

# Retriable errors of the transaction coordinator. Clients of this API would attribute them to the group coordinator.
_WAIT = frozenset(
    {
        ErrorCode.NETWORK_EXCEPTION,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.CONCURRENT_TRANSACTIONS,
    }
)


def handle(services: Services, request: Request, body: TxnOffsetCommitRequest, reply: Reply) -> None:
    version = request.api_version
    machine = coordinator(services, body.group_id)
    partition = services.broker.partitions.get(GROUPS_TOPIC, machine.shard.index)
    if not body.transactional_id or partition is None:
        reply(on_error(body, ErrorCode.INVALID_REQUEST if partition is not None else ErrorCode.NOT_COORDINATOR, ""))
        return
    # Now, as when the rights were checked: an id that is unknown has needed none.
    topics = [services.topic(topic.topic_id if version >= FIRST_VERSION_TOPIC_ID else topic.name) for topic in body.topics]
    missing = ErrorCode.UNKNOWN_TOPIC_ID if version >= FIRST_VERSION_TOPIC_ID else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    producer = (body.producer_id, body.producer_epoch)

    def committed(errors: dict[TopicPartition, ErrorCode]) -> None:
        def code_of(place: int, index: int) -> int:
            known = topics[place]
            return missing if known is None else errors.get((known.name, index), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)

        reply(_answer(body, code_of))

    def failed(error: KafkaError) -> None:
        reply(on_error(body, _group_code(error.code, version), error.message))

    def verified(error: ErrorCode, message: str, _: object) -> None:
        if error:
            reply(on_error(body, _code(error, version), message))
            return
        commit = CommitRequest(body.group_id, body.generation_id, body.member_id, body.group_instance_id, _offsets(body, topics), producer=producer)
        machine.commit(commit, committed, failed, request_bytes=request.kept_bytes)

    partition.enter_transaction(body.transactional_id, producer, version >= FIRST_VERSION_ADDS, verified)


def _offsets(body: TxnOffsetCommitRequest, topics: list[TopicImage | None]) -> dict[TopicPartition, StoredOffset]:
    offsets: dict[TopicPartition, StoredOffset] = {}
    for topic, known in zip(body.topics, topics, strict=True):
        for partition in topic.partitions:
            if known is not None and not known.restoring and 0 <= partition.partition_index < len(known.partitions):
                offsets[known.name, partition.partition_index] = StoredOffset(
                    partition.committed_offset, partition.committed_leader_epoch, partition.committed_metadata or "", -1, -1, known.topic_id
                )
    return offsets


def _group_code(error: ErrorCode, version: int) -> int:
    if error in (ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.STALE_MEMBER_EPOCH) and version < FIRST_VERSION_TOPIC_ID:
        return ErrorCode.ILLEGAL_GENERATION
    return ErrorCode.INVALID_COMMIT_OFFSET_SIZE if error is ErrorCode.MESSAGE_TOO_LARGE else error


def _code(error: ErrorCode, version: int) -> int:
    if error in _WAIT:
        return ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    if error is ErrorCode.NOT_LEADER_OR_FOLLOWER:
        return ErrorCode.NOT_COORDINATOR
    if error is MUST_ABORT:  # older clients abort after few codes
        return ErrorCode.TRANSACTION_ABORTABLE if version >= FIRST_VERSION_ABORTABLE else ErrorCode.ILLEGAL_GENERATION
    if error is ErrorCode.TRANSACTION_ABORTABLE and version < FIRST_VERSION_ABORTABLE:
        return ErrorCode.INVALID_TXN_STATE
    return ErrorCode.INVALID_PRODUCER_EPOCH if error is ErrorCode.PRODUCER_FENCED else error


def _answer(body: TxnOffsetCommitRequest, code_of: Callable[[int, int], int]) -> TxnOffsetCommitResponse:
    """`code_of(place of the topic in the request, partition)`."""
    return TxnOffsetCommitResponse(
        topics=[
            TxnOffsetCommitResponseTopic(
                name=topic.name,
                topic_id=topic.topic_id,
                partitions=[
                    TxnOffsetCommitResponsePartition(
                        partition_index=partition.partition_index,
                        error_code=code_of(place, partition.partition_index),
                    )
                    for partition in topic.partitions
                ],
            )
            for place, topic in enumerate(body.topics)
        ]
    )


def on_error(body: TxnOffsetCommitRequest, code: int, message: str) -> TxnOffsetCommitResponse:
    return _answer(body, lambda place, index: code)


API = Api(
    TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
    versions=(0, 6),
    rights=Rule(
        [Need(Operation.WRITE, Resource.TRANSACTIONAL_ID, "transactional_id"), Need(Operation.READ, Resource.GROUP, "group_id")],
        each=each_topic(Operation.READ),
    ),
    handler=replying(handle),
    on_error=on_error,
    steady=True,
    splits=[Split(PARTITIONS, PARTITIONS, elements=100)],
)
