"""ElectLeaders (key 43), versions 0-2: transfer leadership to the preferred replicas. Any broker accepts the request and asks the present leaders.

v1 election type (KIP-460) · v2 flexible. Null partitions mean all; then partitions that need no election are left out of the response. Unclean
elections are refused: Raft never elects a replica that lacks acknowledged records.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import NamedTuple

from broker.errors import ErrorCode, KafkaError
from broker.handlers.long_responses import ELEMENTS_PER_TURN
from broker.handlers.routes import typed_route
from broker.handlers.services import Services
from broker.handlers.turns import in_turns
from broker.metadata.controller import sleep
from broker.network.request import Request, Route
from broker.protocol._generated.elect_leaders import (
    ElectLeadersRequest,
    ElectLeadersResponse,
    PartitionResult,
    ReplicaElectionResult,
)
from wal.entry import META_TOPIC

KEY = 43
VERSIONS = (0, 2)

REQUEST_BYTES_MAX = 64 * 1024
"""Size limit of a request: 16,000 partitions. The response has a text for each. To elect leaders of all partitions, clients send none."""

_PREFERRED, _UNCLEAN = 0, 1
_POLL_MS_MIN, _POLL_MS_MAX = 20, 1_000
"""A request can wait for thousands of partitions, so each is checked less and less often."""
_REPEAT_MS = 1_000
_TIMEOUT_MS_MIN, _TIMEOUT_MS_MAX = 100, 300_000
_UNCLEAN_TEXT = (
    "Unclean leader election is not supported, because it loses acknowledged records. "
    "Start the stopped replicas; a majority of them elects a leader automatically."
)


class _Outcome(NamedTuple):
    code: int = ErrorCode.NONE
    message: str | None = None


def route(services: Services) -> Route:
    made = typed_route(services, KEY, VERSIONS, ElectLeadersRequest, handle, on_error, error_body)
    made.request_bytes_max = REQUEST_BYTES_MAX
    return made


async def handle(services: Services, request: Request, body: ElectLeadersRequest) -> ElectLeadersResponse:
    if body.election_type not in (_PREFERRED, _UNCLEAN):
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unknown election type {body.election_type}; use 0 (preferred).")
    asked = list(dict.fromkeys(_asked(services, body)))
    timeout_ms = min(max(body.timeout_ms, _TIMEOUT_MS_MIN), _TIMEOUT_MS_MAX)
    elect = _refuse_unclean if body.election_type == _UNCLEAN else _elect
    outcomes = await in_turns(elect(services, topic, partition, timeout_ms) for topic, partition in asked)
    topics: dict[str, ReplicaElectionResult] = {}
    for number, ((name, partition), outcome) in enumerate(zip(asked, outcomes, strict=True), 1):
        if number % ELEMENTS_PER_TURN == 0:
            await asyncio.sleep(0)
        if body.topic_partitions is None and outcome.code == ErrorCode.ELECTION_NOT_NEEDED:
            continue
        topic = topics.setdefault(name, ReplicaElectionResult(topic=name))
        topic.partition_result.append(PartitionResult(partition_id=partition, error_code=outcome.code, error_message=outcome.message))
    return ElectLeadersResponse(replica_election_results=list(topics.values()))


def on_error(body: ElectLeadersRequest, code: int, message: str) -> ElectLeadersResponse:
    """The partitions contain the error too: version 0 has no top-level error."""
    results = [
        ReplicaElectionResult(
            topic=topic.topic,
            partition_result=[
                PartitionResult(partition_id=partition, error_code=code, error_message=message or None) for partition in topic.partitions
            ],
        )
        for topic in body.topic_partitions or ()
    ]
    return ElectLeadersResponse(error_code=code, replica_election_results=results)


def error_body(version: int, code: int) -> bytes:
    return ElectLeadersResponse(error_code=code).encode(version)


def _asked(services: Services, body: ElectLeadersRequest) -> Iterable[tuple[str, int]]:
    if body.topic_partitions is not None:
        return ((topic.topic, partition) for topic in body.topic_partitions for partition in topic.partitions)
    topics = services.broker.image.topics.values()
    return ((topic.name, one.partition) for topic in topics if topic.name != META_TOPIC for one in topic.partitions)


async def _refuse_unclean(services: Services, name: str, partition: int, timeout_ms: int) -> _Outcome:
    topic = services.topic(name)
    if topic is None or not 0 <= partition < len(topic.partitions):
        return _Outcome(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "There is no such partition.")
    if services.broker.leaders.leader_of(topic.partitions[partition].group_id)[0] >= 0:
        return _Outcome(ErrorCode.ELECTION_NOT_NEEDED, "The partition has a leader.")
    return _Outcome(ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE, _UNCLEAN_TEXT)


async def _elect(services: Services, name: str, number: int, timeout_ms: int) -> _Outcome:
    topic = services.topic(name)
    if topic is None or not 0 <= number < len(topic.partitions):
        return _Outcome(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "There is no such partition.")
    broker = services.broker
    partition = topic.partitions[number]
    group, preferred = partition.group_id, partition.replicas[0]
    if broker.leaders.leader_of(group)[0] == preferred:
        return _Outcome(ErrorCode.ELECTION_NOT_NEEDED, "The preferred replica is the leader already.")
    isr = broker.leaders.isr_of(group)
    if preferred not in broker.administration.alive() or (isr and preferred not in isr):
        text = f"The preferred leader, broker {preferred}, is not running or not in sync."
        return _Outcome(ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE, text)
    clock = broker.clock
    start_ms = clock.now_ms()
    repeat_ms, poll_ms = start_ms, _POLL_MS_MIN
    while (now_ms := clock.now_ms()) < start_ms + timeout_ms:
        leader, _ = broker.leaders.leader_of(group)
        if leader == preferred:
            return _Outcome()
        if leader >= 0 and now_ms >= repeat_ms:
            repeat_ms = now_ms + _REPEAT_MS
            broker.administration.transfer_leader(group, leader, preferred)
        await sleep(clock, poll_ms)
        poll_ms = min(2 * poll_ms, _POLL_MS_MAX)
    return _Outcome(ErrorCode.REQUEST_TIMED_OUT, f"Broker {preferred} did not become leader within {timeout_ms} ms; the transfer may still succeed.")
