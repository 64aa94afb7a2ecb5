"""WriteTxnMarkers (key 27), versions 1-2: write transaction markers to single partitions, by which an administrator ends a hanging transaction
(KIP-664).

v1 flexible · v2 transaction version (KIP-890 part 2; ignored). Every partition has its own result, NOT_LEADER_OR_FOLLOWER if another broker leads it.
The marker is fenced like those of coordinators, which do not use this API.
"""

from __future__ import annotations

from broker.network.request import Request
from broker.partition.api import AppendResult
from broker.serving.api import Api, Split
from broker.serving.permissions import on_cluster
from broker.serving.routes import Reply, replying
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.write_txn_markers import (
    WritableTxnMarkerPartitionResult,
    WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from chronik._kafka.records.control import Marker
from chronik._kafka.security.acls import Operation


def handle(services: Services, request: Request, body: WriteTxnMarkersRequest, reply: Reply) -> None:
    response = on_error(body, ErrorCode.NOT_LEADER_OR_FOLLOWER, "")
    waiting = 1 + sum(len(topic.partition_indexes) for marker in body.markers for topic in marker.topics)

    def done(answer: WritableTxnMarkerPartitionResult | None, result: AppendResult) -> None:
        nonlocal waiting
        if answer is not None:
            answer.error_code = result.error
        waiting -= 1
        if not waiting:
            reply(response)

    for marker, result in zip(body.markers, response.markers, strict=True):
        end = Marker(marker.producer_id, marker.producer_epoch, marker.coordinator_epoch, marker.transaction_result)
        for topic in result.topics:
            for answer in topic.partitions:
                partition = services.broker.partitions.get(topic.name, answer.partition_index)
                if partition is None:
                    done(answer, AppendResult(services.not_here(topic.name, answer.partition_index)[0]))
                else:
                    partition.append_marker(end, lambda result, answer=answer: done(answer, result))  # type: ignore[misc]
    done(None, AppendResult(ErrorCode.NONE))


def on_error(body: WriteTxnMarkersRequest, code: int, message: str) -> WriteTxnMarkersResponse:
    return WriteTxnMarkersResponse(
        markers=[
            WritableTxnMarkerResult(
                producer_id=marker.producer_id,
                topics=[
                    WritableTxnMarkerTopicResult(
                        name=topic.name,
                        partitions=[WritableTxnMarkerPartitionResult(partition_index=index, error_code=code) for index in topic.partition_indexes],
                    )
                    for topic in marker.topics
                ],
            )
            for marker in body.markers
        ]
    )


API = Api(
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
    versions=(1, 2),
    rights=on_cluster(Operation.ALTER, Operation.CLUSTER_ACTION),
    handler=replying(handle),
    on_error=on_error,
    splits=[Split(("markers", "topics", "partition_indexes"), ("markers", "topics", "partitions"))],
)
