"""DescribeLogDirs (key 35), versions 1-5: return the size of the replicas in this broker's data directory. There is one directory per broker.

v2 flexible · v3 top-level error · v4 size of the volume (KIP-827) · v5 cordoned directories (KIP-1066; there are none). Null topics mean all;
partitions without a replica here are left out.
"""

from __future__ import annotations

from functools import partial

from broker.io.steps import Steps
from broker.network.request import Request
from broker.serving.api import Api, only_code
from broker.serving.long_responses import Build
from broker.serving.permissions import on_cluster
from broker.serving.routes import returning
from broker.serving.services import Services
from chronik._kafka.protocol._generated.describe_log_dirs import (
    DescribeLogDirsPartition,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    DescribeLogDirsResult,
    DescribeLogDirsTopic,
)
from chronik._kafka.security.acls import Operation


def handle(services: Services, request: Request, body: DescribeLogDirsRequest) -> Build:
    return partial(_build, services, body)


def _build(services: Services, body: DescribeLogDirsRequest) -> Steps[DescribeLogDirsResponse]:
    administration = services.broker.administration
    wanted: dict[str, set[int]] | None = None
    if body.topics is not None:
        wanted = {}
        for asked in body.topics:
            wanted.setdefault(asked.topic, set()).update(asked.partitions)
    topics: dict[str, DescribeLogDirsTopic] = {}
    for replica in administration.replica_sizes():
        yield 1
        if wanted is not None and replica.partition not in wanted.get(replica.topic, ()):
            continue
        topic = topics.get(replica.topic)
        if topic is None:
            topic = topics[replica.topic] = DescribeLogDirsTopic(name=replica.topic)
        topic.partitions.append(
            DescribeLogDirsPartition(
                partition_index=replica.partition, partition_size=replica.size_bytes, offset_lag=replica.lag, is_future_key=False
            )
        )
    total, usable = administration.disk_bytes()
    result = DescribeLogDirsResult(log_dir=administration.log_dir, topics=list(topics.values()), total_bytes=total, usable_bytes=usable)
    return DescribeLogDirsResponse(results=[result])


def on_error(body: DescribeLogDirsRequest, code: int, message: str) -> DescribeLogDirsResponse:
    return DescribeLogDirsResponse(error_code=code)


def _injected(body: DescribeLogDirsRequest, code: int, version: int) -> DescribeLogDirsResponse:
    results = [DescribeLogDirsResult(error_code=code)] if version < 3 else []
    return DescribeLogDirsResponse(error_code=code, results=results)


API = Api(
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    versions=(1, 5),
    rights=on_cluster(Operation.DESCRIBE),
    handler=returning(handle),
    on_error=on_error,
    error_body=only_code(DescribeLogDirsResponse),
    injected=_injected,
)
