"""OffsetForLeaderEpoch (key 23), versions 2-4: return the end offset of a leader epoch, by which consumers detect truncated records (KIP-320).

v2 current leader epoch, for fencing · v3 replica id · v4 flexible.
"""

from __future__ import annotations

from broker.network.request import Request
from broker.serving.api import PARTITIONS, Api, Split
from broker.serving.permissions import Need, Rule, each_topic
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.protocol._generated.offset_for_leader_epoch import (
    EpochEndOffset,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopicResult,
)
from chronik._kafka.security.acls import Operation, Resource


def handle(services: Services, request: Request, body: OffsetForLeaderEpochRequest) -> OffsetForLeaderEpochResponse:
    return OffsetForLeaderEpochResponse(
        topics=[
            OffsetForLeaderTopicResult(topic=topic.topic, partitions=[_answer(services, topic.topic, asked) for asked in topic.partitions])
            for topic in body.topics
        ]
    )


def _answer(services: Services, topic: str, asked: OffsetForLeaderPartition) -> EpochEndOffset:
    found = services.broker.partitions.get(topic, asked.partition)
    if found is None:
        return EpochEndOffset(error_code=services.not_here(topic, asked.partition)[0], partition=asked.partition)
    error, leader_epoch, end_offset = found.end_of_epoch(asked.current_leader_epoch, asked.leader_epoch)
    if error:
        return EpochEndOffset(error_code=error, partition=asked.partition)
    return EpochEndOffset(partition=asked.partition, leader_epoch=leader_epoch, end_offset=end_offset)


def on_error(body: OffsetForLeaderEpochRequest, code: int, message: str) -> OffsetForLeaderEpochResponse:
    return OffsetForLeaderEpochResponse(
        topics=[
            OffsetForLeaderTopicResult(
                topic=topic.topic, partitions=[EpochEndOffset(error_code=code, partition=asked.partition) for asked in topic.partitions]
            )
            for topic in body.topics
        ]
    )


API = Api(
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    versions=(2, 4),
    rights=Rule(any_of=[Need(Operation.CLUSTER_ACTION, Resource.CLUSTER)], each=each_topic(Operation.DESCRIBE, field="topic")),
    handler=returning(handle),
    reads_leaders=True,
    on_error=on_error,
    splits=[Split(PARTITIONS, PARTITIONS)],
)
