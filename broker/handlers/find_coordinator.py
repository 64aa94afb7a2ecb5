"""FindCoordinator (key 10), versions 0-6: return the broker that coordinates a group or a transactional id.

v1 key type, error message · v3 flexible · v4 many keys (KIP-699) · v5 TRANSACTION_ABORTABLE · v6 share coordinators (none exist: INVALID_REQUEST).
The first request creates the internal topic. While the partition has no leader, a request for one key waits a short time for the election. Then the
response is COORDINATOR_NOT_AVAILABLE, and clients retry.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC, TRANSACTIONS_TOPIC
from broker.coordinator.runtime.partitioning import partition_for
from broker.io.steps import Steps
from broker.metadata.operations.controller import sleep
from broker.network.request import Request
from broker.serving.api import Api, Split
from broker.serving.broker import Broker
from broker.serving.isolation import is_cut_off
from broker.serving.permissions import Access, Each, Limited, Need, Rule
from broker.serving.routes import returning
from broker.serving.services import Services
from broker.serving.turns import in_turns
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.find_coordinator import Coordinator, FindCoordinatorRequest, FindCoordinatorResponse
from chronik._kafka.security.acls import Operation, Resource
from wal.entry import GroupId

TOPICS = {0: GROUPS_TOPIC, 1: TRANSACTIONS_TOPIC}
FIRST_VERSION_MANY_KEYS = 4
ELECTION_WAIT_MS = 1_500
"""librdkafka asks three times within 0.3 s. After three errors, `send_offsets_to_transaction` hangs, even beyond its timeout."""
OUTAGE_MS = 10_000
"""Nobody waits for a partition that has had no leader for so long. A request that waits delays the later ones of its connection."""
FORGET_MS = 60_000
"""After this time without a request, the next one belongs to a new outage. A leader may have returned in its term meanwhile."""
_POLL_MS = 100


class _Elections:
    """Waits for the leaders of the coordinators' partitions."""

    def __init__(self) -> None:
        self._missed: dict[GroupId, tuple[int, int, int]] = {}  # partition without a leader -> its term, times of the first and last request

    async def wait(self, broker: Broker, group: GroupId) -> None:
        _, term = broker.leaders.leader_of(group)
        now_ms = broker.clock.now_ms()
        missed_term, first_ms, last_ms = self._missed.get(group, (term, now_ms, now_ms))
        if missed_term != term or now_ms - last_ms >= FORGET_MS:
            first_ms = now_ms
        self._missed[group] = (term, first_ms, now_ms)
        end_ms = min(now_ms + ELECTION_WAIT_MS, first_ms + OUTAGE_MS)
        while broker.leaders.leader_of(group)[0] < 0:
            if broker.clock.now_ms() >= end_ms or is_cut_off(broker):
                return
            await sleep(broker.clock, _POLL_MS)
        self._missed.pop(group, None)


async def handle(elections: _Elections, services: Services, request: Request, body: FindCoordinatorRequest) -> FindCoordinatorResponse:
    many = request.api_version >= FIRST_VERSION_MANY_KEYS
    topic = TOPICS.get(body.key_type)
    if topic is None:
        return on_error(body, ErrorCode.INVALID_REQUEST, f"Key type {body.key_type} is not supported.")
    try:
        await services.broker.coordination.internal_topics.ensure(topic)
    except KafkaError as error:
        code = ErrorCode.COORDINATOR_NOT_AVAILABLE if error.code is ErrorCode.REQUEST_TIMED_OUT else error.code
        request.close_after |= is_cut_off(services.broker)
        return on_error(body, code, error.message)
    keys = body.coordinator_keys if many else [body.key]
    if len(keys) == 1 and (group := _partition_of(services.broker, topic, keys[0])) is not None:
        await elections.wait(services.broker, group)
    found: list[Coordinator] = []

    def find_all() -> Steps[None]:
        for key in keys:
            found.append(_find(services, request, topic, key))
            yield len(key) // 20  # for its hash

    await in_turns(find_all())
    if len(found) == 1 and found[0].error_code and is_cut_off(services.broker):
        request.close_after = True  # librdkafka would repeat its request only here
    return FindCoordinatorResponse(coordinators=found) if many else _single(found[0])


def _partition_of(broker: Broker, topic: str, key: str) -> GroupId | None:
    image = broker.image.topics.get(topic)
    if image is None or not image.partitions:
        return None
    return image.partitions[partition_for(key, len(image.partitions))].group_id


def _find(services: Services, request: Request, topic: str, key: str) -> Coordinator:
    broker = services.broker
    group = _partition_of(broker, topic, key)
    leader_id = -1 if group is None else broker.leaders.leader_of(group)[0]
    leader = services.brokers(request).get(leader_id)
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


def _coordinators(access: Access, body: Any) -> Limited:
    resource = Resource.TRANSACTIONAL_ID if body.key_type == 1 else Resource.GROUP
    if access.version < 4:
        access.need(Operation.DESCRIBE, resource, body.key)
        return body, None
    return Each("coordinator_keys", "coordinators", Need(Operation.DESCRIBE, resource)).limit(access, body)


API = Api(
    FindCoordinatorRequest,
    FindCoordinatorResponse,
    versions=(0, 6),
    rights=Rule(limit=_coordinators, text="DESCRIBE on each group or transactional id"),
    handler=lambda services, api: returning(partial(handle, _Elections()))(services, api),
    on_error=on_error,
    splits=[Split(("coordinator_keys",), ("coordinators",), since=4)],
)
