"""DeleteRecords (key 21), versions 0-2: delete the records of partitions before an offset; -1 = the high watermark. Sent to the partitions' leaders.

v1 same · v2 flexible. The new log start offset is an entry of the partition's log; the response is sent when it is committed. After REQUEST_TIMED_OUT
it may still be committed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from broker.metadata.image import TopicImage
from broker.network.request import Request
from broker.serving.api import PARTITIONS, Api, Split
from broker.serving.permissions import Rule, each_topic
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.delete_records import (
    DeleteRecordsPartitionResult,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopicResult,
)
from chronik._kafka.security.acls import Operation

TIMEOUT_MS_MIN, TIMEOUT_MS_MAX = 100, 300_000


async def handle(services: Services, request: Request, body: DeleteRecordsRequest) -> DeleteRecordsResponse:
    response = DeleteRecordsResponse()
    waiting: list[asyncio.Future[None]] = []
    for asked in body.topics:
        topic = DeleteRecordsTopicResult(name=asked.name)
        response.topics.append(topic)
        for one in asked.partitions:
            result = DeleteRecordsPartitionResult(partition_index=one.partition_index, low_watermark=-1, error_code=ErrorCode.REQUEST_TIMED_OUT)
            topic.partitions.append(result)
            known = services.topic(asked.name)
            partition = services.broker.partitions.get(asked.name, one.partition_index) if known is not None else None
            if partition is None:
                result.error_code = services.not_here(asked.name, one.partition_index)[0]
            elif known is not None and known.internal:
                result.error_code = ErrorCode.INVALID_TOPIC_EXCEPTION  # these records are the state of the coordinators
            elif known is not None and not _deletes(services, known):
                result.error_code = ErrorCode.POLICY_VIOLATION  # as in Kafka: records of a topic that is only compacted are not deleted
            else:
                future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
                waiting.append(future)
                partition.advance_log_start(one.offset, _completion(result, future))
    if waiting:
        timeout_ms = min(max(body.timeout_ms, TIMEOUT_MS_MIN), TIMEOUT_MS_MAX)
        await asyncio.wait(waiting, timeout=timeout_ms / 1000)
        for future in waiting:
            future.cancel()
    return response


def _deletes(services: Services, topic: TopicImage) -> bool:
    (policy,) = services.settings().topic(topic.configs, ["cleanup.policy"])
    return "delete" in (policy.value or "").split(",")


def _completion(result: DeleteRecordsPartitionResult, future: asyncio.Future[None]) -> Callable[[ErrorCode, int], None]:
    def done(error: ErrorCode, log_start_offset: int) -> None:
        if not future.done():  # else the request has timed out, and the response is sent
            result.error_code = error
            result.low_watermark = log_start_offset if error == ErrorCode.NONE else -1
            future.set_result(None)

    return done


def on_error(body: DeleteRecordsRequest, code: int, message: str) -> DeleteRecordsResponse:
    return DeleteRecordsResponse(
        topics=[
            DeleteRecordsTopicResult(
                name=topic.name,
                partitions=[
                    DeleteRecordsPartitionResult(partition_index=partition.partition_index, low_watermark=-1, error_code=code)
                    for partition in topic.partitions
                ],
            )
            for topic in body.topics
        ]
    )


API = Api(
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    versions=(0, 2),
    rights=Rule(each=each_topic(Operation.DELETE)),
    handler=returning(handle),
    on_error=on_error,
    splits=[Split(PARTITIONS, PARTITIONS)],
)
