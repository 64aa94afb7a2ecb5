"""OffsetCommit (key 8), versions 2-10: commit the offsets of a consumer group.

v2-4 retention time · v6 leader epoch · v7 static members · v8 flexible · v9 GROUP_ID_NOT_FOUND (KIP-848) · v10 topic ids. The response is sent when
the offsets are committed to the log. While a coordinator starts or hands over, the request waits for the outcome.
"""

from __future__ import annotations

from collections.abc import Callable

from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.groups.offsets import CommitRequest, TopicPartition
from broker.coordinator.groups.records import StoredOffset
from broker.metadata.operations.controller import sleep
from broker.network.request import Request
from broker.serving.api import PARTITIONS, Api, Split
from broker.serving.commit_failures import CommitFailures
from broker.serving.groups import coordinator, name_and_id
from broker.serving.permissions import Need, Rule, each_topic
from broker.serving.routes import Reply, Waiting, replying
from broker.serving.services import Services
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
)
from chronik._kafka.security.acls import Operation, Resource

FIRST_VERSION_TOPIC_ID = 10
LAST_VERSION_RETENTION = 4
INT64_MAX = 2**63 - 1
MOVE_WAIT_MS = 5_000
"""librdkafka tries a commit three times within 0.3 s, and then reports the error to the application."""
REST_MS = 10_000
"""After a wait in vain, nobody waits for that coordinator for so long. A request that waits delays the later ones of its connection."""
_POLL_MS = 20

_CODES = {ErrorCode.MESSAGE_TOO_LARGE: ErrorCode.INVALID_COMMIT_OFFSET_SIZE}
_Reply = Callable[[OffsetCommitResponse], None]


class _Commits:
    """Passes commits to their coordinators, holds them while one moves, and logs their errors."""

    def __init__(self) -> None:
        self._rest_until_ms: dict[int | None, int] = {}  # by the coordinator's partition
        self._failures = CommitFailures()

    def handle(self, services: Services, request: Request, body: OffsetCommitRequest, reply: Reply) -> Waiting:
        def log_and_reply(response: OffsetCommitResponse) -> None:
            code = _first_error(response)
            if code:
                self._log(services, request, body, code)
            reply(response)

        try:
            machine = _ready_coordinator(services, body.group_id)
            if machine is None:
                request.exclusive = True  # a later commit must not overtake this one
                return self._wait(services, request, body, log_and_reply)
            _commit(machine, services, request, body, log_and_reply)
        except KafkaError as error:
            self._log(services, request, body, error.code)
            raise
        return None

    def _log(self, services: Services, request: Request, body: OffsetCommitRequest, code: int) -> None:
        self._failures.note(services.broker.clock.now_ms(), request, body.group_id, ErrorCode(code))

    async def _wait(self, services: Services, request: Request, body: OffsetCommitRequest, reply: _Reply) -> None:
        try:
            _commit(await self._next_coordinator(services, body), services, request, body, reply)
        except KafkaError as error:
            self._log(services, request, body, error.code)
            raise

    async def _next_coordinator(self, services: Services, body: OffsetCommitRequest) -> GroupsMachine:
        clock, partition = services.broker.clock, services.broker.coordination.groups.partition_of(body.group_id)
        end_ms = clock.now_ms() + MOVE_WAIT_MS
        while (machine := _ready_coordinator(services, body.group_id)) is None:
            if clock.now_ms() >= end_ms:
                self._rest_until_ms[partition] = clock.now_ms() + REST_MS
            if clock.now_ms() < self._rest_until_ms.get(partition, 0):
                raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
            await sleep(clock, _POLL_MS)
        return machine


def _first_error(response: OffsetCommitResponse) -> int:
    for topic in response.topics:
        for partition in topic.partitions:
            if partition.error_code:
                return partition.error_code
    return 0


def _ready_coordinator(services: Services, group_id: str) -> GroupsMachine | None:
    """None while this node leads the group's partition but may not respond. Otherwise like `coordinator`."""
    try:
        return coordinator(services, group_id, may_be_empty=True)
    except KafkaError as error:
        if error.code is not ErrorCode.COORDINATOR_LOAD_IN_PROGRESS:
            raise
        return None


def _commit(machine: GroupsMachine, services: Services, request: Request, body: OffsetCommitRequest, reply: _Reply) -> None:
    version = request.api_version
    by_id = version >= FIRST_VERSION_TOPIC_ID
    expires_ms = -1
    if 2 <= version <= LAST_VERSION_RETENTION and body.retention_time_ms >= 0:
        expires_ms = min(services.broker.wall_time_ms() + body.retention_time_ms, INT64_MAX)
    offsets: dict[TopicPartition, StoredOffset] = {}
    missing = ErrorCode.UNKNOWN_TOPIC_ID if by_id else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    names: list[str | None] = []
    restoring: set[str] = set()
    # A member that the restore has removed must give up. aiokafka would retry without its generation, until that overwrites the restored offset.
    closed = ErrorCode.UNKNOWN_MEMBER_ID if body.generation_id_or_member_epoch < 0 else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    for topic in body.topics:
        found = name_and_id(services, topic.name, topic.topic_id, by_id)
        names.append(found[0] if found is not None else None)
        if found is None:
            continue
        name, topic_id = found
        if services.broker.image.topics[name].restoring:
            restoring.add(name)  # the client's position belongs to the topic that had the name before
            continue
        for partition in topic.partitions:
            if services.broker.image.partition(name, partition.partition_index) is None:
                continue
            value = StoredOffset(
                partition.committed_offset, partition.committed_leader_epoch, partition.committed_metadata or "", -1, expires_ms, topic_id
            )
            offsets[name, partition.partition_index] = value

    def done(errors: dict[TopicPartition, ErrorCode]) -> None:
        topics = []
        for topic, name in zip(body.topics, names, strict=True):
            partitions = []
            not_stored = closed if name in restoring else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            for partition in topic.partitions:
                error = missing if name is None else errors.get((name, partition.partition_index), not_stored)
                partitions.append(OffsetCommitResponsePartition(partition_index=partition.partition_index, error_code=error))
            topics.append(OffsetCommitResponseTopic(name=topic.name, topic_id=topic.topic_id, partitions=partitions))
        reply(OffsetCommitResponse(topics=topics))

    def failed(error: KafkaError) -> None:
        reply(on_error(body, _CODES.get(error.code, error.code), error.message))

    generation_id = body.generation_id_or_member_epoch
    commit = CommitRequest(body.group_id, generation_id, body.member_id, body.group_instance_id, offsets, version, client_id=request.client_id or "")
    machine.commit(commit, done, failed, request_bytes=request.kept_bytes)


def on_error(body: OffsetCommitRequest, code: int, message: str) -> OffsetCommitResponse:
    return OffsetCommitResponse(
        topics=[
            OffsetCommitResponseTopic(
                name=topic.name,
                topic_id=topic.topic_id,
                partitions=[
                    OffsetCommitResponsePartition(partition_index=partition.partition_index, error_code=code) for partition in topic.partitions
                ],
            )
            for topic in body.topics
        ]
    )


API = Api(
    OffsetCommitRequest,
    OffsetCommitResponse,
    versions=(2, 10),
    rights=Rule([Need(Operation.READ, Resource.GROUP, "group_id")], each=each_topic(Operation.READ)),
    handler=lambda services, api: replying(_Commits().handle)(services, api),
    on_error=on_error,
    steady=True,
    pipelined=True,
    splits=[Split(PARTITIONS, PARTITIONS, elements=100)],
)
