"""Brokers, topics and partitions, as API v2 describes them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from chronik._kafka.client.administration import offsets, topics
from chronik._kafka.client.connection.client import Client
from gateway.rest.bodies import answer
from gateway.rest.errors import Code, RestError
from gateway.rest.threads import in_thread


def _partitions(client: Client, topic: str) -> list[dict[str, Any]]:
    return [
        {
            "partition": one.partition_index,
            "leader": one.leader_id,
            "replicas": [{"broker": node, "leader": node == one.leader_id, "in_sync": node in one.isr_nodes} for node in one.replica_nodes],
        }
        for one in sorted(client.topic(topic).partitions, key=lambda one: one.partition_index)
    ]


def _topic(client: Client, topic: str) -> Any:
    partitions = _partitions(client, topic)
    return {"name": topic, "configs": {row["name"]: row["value"] for row in topics.settings(client, "topic", topic)}, "partitions": partitions}


def _partition(client: Client, topic: str, partition: int) -> Any:
    found = _partitions(client, topic)
    if partition >= len(found):
        raise RestError(Code.NO_PARTITION, f"Partition {partition} not found: topic {topic} has {len(found)} partitions")
    return found[partition]


def _offsets(client: Client, topic: str, partition: int) -> Any:
    _partition(client, topic, partition)
    ends = {"beginning_offset": offsets.EARLIEST, "end_offset": offsets.LATEST}
    return {name: offsets.list_offsets(client, {(topic, partition): end})[topic, partition] for name, end in ends.items()}


def _get(path: str, find: Callable[..., Any], methods: tuple[str, ...] = ("GET",)) -> Route:
    def look_up(request: Request) -> Response:
        with request.app.state.writers.client(request.user) as client:
            return answer(find(client, **request.path_params))

    async def respond(request: Request) -> Response:
        return await in_thread(request, look_up, request)

    return Route(path, respond, methods=methods)


routes = [
    _get("/", lambda client: {}, ("GET", "POST")),
    _get("/brokers", lambda client: {"brokers": sorted(one.node_id for one in client.metadata([]).brokers)}),
    _get("/topics", lambda client: sorted(one.name for one in client.metadata().topics if not one.is_internal)),
    _get("/topics/{topic}", _topic),
    _get("/topics/{topic}/partitions", _partitions),
    _get("/topics/{topic}/partitions/{partition:int}", _partition),
    _get("/topics/{topic}/partitions/{partition:int}/offsets", _offsets),
]
