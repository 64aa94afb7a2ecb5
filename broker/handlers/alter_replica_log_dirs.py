"""AlterReplicaLogDirs (key 34), versions 1-2: move replicas between the data directories of this broker, which has only one.

v2 flexible. Moving a replica to that directory succeeds and does nothing; any other path is LOG_DIR_NOT_FOUND.
"""

from __future__ import annotations

import os
from collections.abc import Callable

from broker.metadata.topic_names import is_topic_name
from broker.network.request import Request
from broker.serving.api import Api, Split
from broker.serving.permissions import on_cluster
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.alter_replica_log_dirs import (
    AlterReplicaLogDirPartitionResult,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    AlterReplicaLogDirTopicResult,
)
from chronik._kafka.security.acls import Operation


def handle(services: Services, request: Request, body: AlterReplicaLogDirsRequest) -> AlterReplicaLogDirsResponse:
    own = os.path.abspath(services.broker.administration.log_dir)
    return _answer(body, lambda path, topic, partition: _outcome(services, os.path.isabs(path) and os.path.abspath(path) == own, topic, partition))


def _outcome(services: Services, known_path: bool, topic: str, partition: int) -> int:
    if not is_topic_name(topic):
        return ErrorCode.INVALID_TOPIC_EXCEPTION
    if not known_path:
        return ErrorCode.LOG_DIR_NOT_FOUND
    found = services.topic(topic)
    if found is None or not 0 <= partition < len(found.partitions):
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    return ErrorCode.NONE if services.broker.partitions.get(topic, partition) is not None else ErrorCode.REPLICA_NOT_AVAILABLE


def on_error(body: AlterReplicaLogDirsRequest, code: int, message: str) -> AlterReplicaLogDirsResponse:
    return _answer(body, lambda path, topic, partition: code)


def _answer(body: AlterReplicaLogDirsRequest, outcome: Callable[[str, str, int], int]) -> AlterReplicaLogDirsResponse:
    topics: dict[str, AlterReplicaLogDirTopicResult] = {}
    for directory in body.dirs:
        for asked in directory.topics:
            topic = topics.setdefault(asked.name, AlterReplicaLogDirTopicResult(topic_name=asked.name))
            topic.partitions += [
                AlterReplicaLogDirPartitionResult(partition_index=partition, error_code=outcome(directory.path, asked.name, partition))
                for partition in asked.partitions
            ]
    return AlterReplicaLogDirsResponse(results=list(topics.values()))


API = Api(
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    versions=(1, 2),
    rights=on_cluster(Operation.ALTER),
    handler=returning(handle),
    on_error=on_error,
    splits=[Split(("dirs", "topics", "partitions"), ("results", "partitions"))],
)
