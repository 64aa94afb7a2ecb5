"""ElectLeaders (key 43), versions 0-2: transfer leadership to the preferred replicas. Any broker accepts the request and asks the present leaders.

v1 election type (KIP-460) · v2 flexible. Null partitions mean all; then partitions that need no election are left out of the response. Unclean
elections are refused: Raft never elects a replica that lacks acknowledged records.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import nullcontext
from typing import NamedTuple

from broker.io.steps import LOOK, SEND, Steps
from broker.metadata.image import PartitionImage
from broker.metadata.operations.controller import sleep
from broker.network.request import Request
from broker.serving.api import Api, only_code
from broker.serving.permissions import on_cluster
from broker.serving.routes import returning
from broker.serving.services import Services
from broker.serving.turns import in_turns
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.elect_leaders import (
    ElectLeadersRequest,
    ElectLeadersResponse,
    PartitionResult,
    ReplicaElectionResult,
)
from chronik._kafka.security.acls import Operation
from wal.entry import META_TOPIC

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


_UNKNOWN = _Outcome(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "There is no such partition.")


async def handle(services: Services, request: Request, body: ElectLeadersRequest) -> ElectLeadersResponse:
    if body.election_type not in (_PREFERRED, _UNCLEAN):
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unknown election type {body.election_type}; use 0 (preferred).")
    topics: dict[str, ReplicaElectionResult] = {}
    transfers: list[tuple[PartitionImage, PartitionResult]] = []
    refuse = _refuse_unclean if body.election_type == _UNCLEAN else _refuse_preferred

    def check() -> Steps[None]:
        for name, number in _asked(services, body):
            yield LOOK
            topic = services.topic(name)
            partition = topic.partitions[number] if topic is not None and 0 <= number < len(topic.partitions) else None
            code, message = refuse(services, partition) if partition is not None else _UNKNOWN
            if body.topic_partitions is None and code == ErrorCode.ELECTION_NOT_NEEDED:
                continue
            result = PartitionResult(partition_id=number, error_code=code, error_message=message)
            topics.setdefault(name, ReplicaElectionResult(topic=name)).partition_result.append(result)
            if partition is not None and not code:
                transfers.append((partition, result))

    async with services.long_responses.alone(request) if body.topic_partitions is None else nullcontext():
        await in_turns(check())
    await _transfer(services, transfers, min(max(body.timeout_ms, _TIMEOUT_MS_MIN), _TIMEOUT_MS_MAX))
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


def _asked(services: Services, body: ElectLeadersRequest) -> Iterable[tuple[str, int]]:
    if body.topic_partitions is not None:
        return dict.fromkeys((topic.topic, partition) for topic in body.topic_partitions for partition in topic.partitions)
    topics = services.broker.image.topics.values()
    return ((topic.name, one.partition) for topic in topics if topic.name != META_TOPIC for one in topic.partitions)


def _refuse_unclean(services: Services, partition: PartitionImage) -> _Outcome:
    if services.broker.leaders.leader_of(partition.group_id)[0] >= 0:
        return _Outcome(ErrorCode.ELECTION_NOT_NEEDED, "The partition has a leader.")
    return _Outcome(ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE, _UNCLEAN_TEXT)


def _refuse_preferred(services: Services, partition: PartitionImage) -> _Outcome:
    """No error if the leadership must be transferred."""
    broker = services.broker
    group, preferred = partition.group_id, partition.replicas[0]
    if broker.leaders.leader_of(group)[0] == preferred:
        return _Outcome(ErrorCode.ELECTION_NOT_NEEDED, "The preferred replica is the leader already.")
    isr = broker.leaders.isr_of(group)
    if preferred not in broker.administration.alive() or (isr and preferred not in isr):
        text = f"The preferred leader, broker {preferred}, is not running or not in sync."
        return _Outcome(ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE, text)
    return _Outcome()


async def _transfer(services: Services, waiting: list[tuple[PartitionImage, PartitionResult]], timeout_ms: int) -> None:
    """Ask the leaders until the preferred replicas lead. Sets the error of those that do not in time."""
    broker = services.broker
    clock = broker.clock
    end_ms, poll_ms = clock.now_ms() + timeout_ms, _POLL_MS_MIN
    repeat_ms: dict[bytes, int] = {}

    def ask() -> Steps[None]:
        nonlocal waiting
        checked, waiting = waiting, []
        for partition, result in checked:
            yield SEND
            group, preferred = partition.group_id, partition.replicas[0]
            leader, _ = broker.leaders.leader_of(group)
            if leader == preferred:
                continue
            waiting.append((partition, result))
            if leader >= 0 and clock.now_ms() >= repeat_ms.get(group, 0):
                repeat_ms[group] = clock.now_ms() + _REPEAT_MS
                broker.administration.transfer_leader(group, leader, preferred)

    while waiting and clock.now_ms() < end_ms:
        await in_turns(ask())
        if waiting:
            await sleep(clock, poll_ms)
            poll_ms = min(2 * poll_ms, _POLL_MS_MAX)
    for partition, result in waiting:
        result.error_code = ErrorCode.REQUEST_TIMED_OUT
        result.error_message = f"Broker {partition.replicas[0]} did not become leader within {timeout_ms} ms; the transfer may still succeed."


API = Api(
    ElectLeadersRequest,
    ElectLeadersResponse,
    versions=(0, 2),
    rights=on_cluster(Operation.ALTER),
    handler=returning(handle),
    on_error=on_error,
    error_body=only_code(ElectLeadersResponse),
    request_bytes_max=REQUEST_BYTES_MAX,
)
