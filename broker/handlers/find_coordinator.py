"""FindCoordinator (key 10), versions 0-6: return the broker that coordinates a group or a transactional id.

v1 key type, error message · v3 flexible · v4 many keys (KIP-699) · v5 TRANSACTION_ABORTABLE · v6 share groups (KIP-932, not served: INVALID_REQUEST).
The first request creates the internal topic. While the partition has no leader, a request for one key waits a short time for the election. Then the
response is COORDINATOR_NOT_AVAILABLE, and clients retry.
"""

from __future__ import annotations

import asyncio

from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC, TRANSACTIONS_TOPIC
from broker.coordinator.runtime.partitioning import partition_for
from broker.errors import ErrorCode, KafkaError
from broker.handlers.isolation import is_cut_off
from broker.handlers.routes import typed_route
from broker.handlers.services import Services
from broker.metadata.controller import sleep
from broker.network.request import Request, Route
from broker.protocol._generated.find_coordinator import Coordinator, FindCoordinatorRequest, FindCoordinatorResponse

KEY = 10
VERSIONS = (0, 6)
TOPICS = {0: GROUPS_TOPIC, 1: TRANSACTIONS_TOPIC}
FIRST_VERSION_MANY_KEYS = 4
CHARACTERS_PER_TURN = 50_000
ELECTION_WAIT_MS = 1_500
"""librdkafka asks three times within 0.3 s. After three errors, `send_offsets_to_transaction` hangs, even beyond its timeout."""
_POLL_MS = 100


def route(services: Services) -> Route:
    return typed_route(services, KEY, VERSIONS, FindCoordinatorRequest, handle, on_error)


async def handle(services: Services, request: Request, body: FindCoordinatorRequest) -> FindCoordinatorResponse:
    many = request.api_version >= FIRST_VERSION_MANY_KEYS
    topic = TOPICS.get(body.key_type)
    if topic is None:
        return on_error(body, ErrorCode.INVALID_REQUEST, f"Key type {body.key_type} is not supported.")
    try:
        await services.broker.coordination.internal_topics.ensure(topic)
    except KafkaError as error:
        code = ErrorCode.COORDINATOR_NOT_AVAILABLE if error.code is ErrorCode.REQUEST_TIMED_OUT else error.code
        return on_error(body, code, error.message)
    keys = body.coordinator_keys if many else [body.key]
    found: list[Coordinator] = []
    hashed = 0
    for key in keys:
        hashed += len(key)
        if hashed > CHARACTERS_PER_TURN:
            hashed = 0
            await asyncio.sleep(0)  # let other requests run
        found.append(await _find(services, request, topic, key, ELECTION_WAIT_MS if len(keys) == 1 else 0))
    return FindCoordinatorResponse(coordinators=found) if many else _single(found[0])


async def _find(services: Services, request: Request, topic: str, key: str, wait_ms: int) -> Coordinator:
    broker = services.broker
    image = broker.image.topics.get(topic)
    if image is None or not image.partitions:
        return _missing(key, ErrorCode.COORDINATOR_NOT_AVAILABLE, "The coordinator is not available.")
    group = image.partitions[partition_for(key, len(image.partitions))].group_id
    end_ms = broker.clock.now_ms() + wait_ms
    while (leader_id := broker.leaders.leader_of(group)[0]) < 0 and broker.clock.now_ms() < end_ms and not is_cut_off(broker):
        await sleep(broker.clock, _POLL_MS)
    leader = broker.image.brokers.get(leader_id)
    if leader is None:
        return _missing(key, ErrorCode.COORDINATOR_NOT_AVAILABLE, "The coordinator is not available.")
    host, port = services.address(leader, request)
    return Coordinator(key=key, node_id=leader_id, host=host, port=port, error_message=None)


def _missing(key: str, code: int, message: str) -> Coordinator:
    return Coordinator(key=key, node_id=-1, host="", port=-1, error_code=code, error_message=message)


def _single(found: Coordinator) -> FindCoordinatorResponse:
    message = found.error_message
    return FindCoordinatorResponse(error_code=found.error_code, error_message=message, node_id=found.node_id, host=found.host, port=found.port)


def on_error(body: FindCoordinatorRequest, code: int, message: str) -> FindCoordinatorResponse:
    answer = _single(_missing(body.key, code, message))
    answer.coordinators = [_missing(key, code, message) for key in body.coordinator_keys]
    return answer
