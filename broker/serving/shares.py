"""Shared code of ShareFetch and ShareAcknowledge: authorization, acknowledgements and leader hints."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from broker.metadata.image import TopicImage
from broker.network.request import Request
from broker.serving.permissions import Access, Limited, Rule
from broker.serving.services import Services
from broker.shares.delivery import verdicts
from broker.shares.delivery.partition_queues import PartitionQueues
from broker.shares.delivery.sessions import Session
from broker.shares.state.acknowledgements import Batch, read_acknowledgements
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol.produce import PARTITIONS_FREE, Endpoint, LeaderHint
from chronik._kafka.security.acls import Operation, Resource
from wal.entry import GroupId

RESPONSE_RECORDS_MAX = 10_000
ELEMENTS_MAX = 10 * RESPONSE_RECORDS_MAX
"""Enough for a request that acknowledges the records of several responses one by one."""
NO_HINT = LeaderHint(-1, -1)
"""The default of the fields is 0, which franz-go takes for a broker."""
Problem = tuple[int, str | None]
"""Error code and message."""
NO_PROBLEM: Problem = (0, None)


def _check_group(access: Access, body: Any) -> Limited:
    access.need(Operation.READ, Resource.GROUP, body.group_id or "")
    return body, None


SHARE_CONSUMER = Rule(limit=_check_group, text="READ on the group; READ on each topic")


def partition_id_of(topic_id: bytes, index: int) -> GroupId:
    """Also for the negative numbers that a client may send."""
    return GroupId(topic_id + index.to_bytes(4, "big", signed=True))


def topic_and_index(partition_id: GroupId) -> tuple[bytes, int]:
    return partition_id[:16], int.from_bytes(partition_id[16:], "big", signed=True)


def problem_of(error: KafkaError) -> Problem:
    return error.code, error.message or None


def readable_topic(services: Services, request: Request, name: str) -> TopicImage:
    """For a request about single jobs, whose keys and exceptions are as private as their records. Raises KafkaError."""
    rights = services.authorizer.rights(request.connection)
    if rights is not None and not rights.may(Operation.READ, Resource.TOPIC, name):
        raise services.authorizer.refuse(rights, Operation.READ, Resource.TOPIC, name)
    topic = services.topic(name)
    if topic is None:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    return topic


def named_partitions(services: Services, topics: Sequence[Any]) -> dict[GroupId, list[Batch]]:
    """The partitions of a request, with their acknowledgements."""
    if (count := sum(len(topic.partitions) for topic in topics)) > PARTITIONS_FREE:
        services.check_partitions(count)
    named: dict[GroupId, list[Batch]] = {}
    for topic in topics:
        for one in topic.partitions:
            named.setdefault(partition_id_of(topic.topic_id, one.partition_index), []).extend(one.acknowledgement_batches)
    return named


class ShareRequest:
    """One request of a session. `acknowledged`: the result for each partition with acknowledgements."""

    def __init__(self, services: Services, request: Request, session: Session) -> None:
        self.services = services
        self.request = request
        self.session = session
        self.shares = services.broker.shares
        self.acknowledged: dict[GroupId, Problem] = {}
        self._leaders: set[int] = set()

    @property
    def lock_ms(self) -> int:
        return self.shares.context.settings(self.session.group).lock_ms

    def queues(self, partition_id: GroupId) -> PartitionQueues:
        """Raises KafkaError unless the client may read the partition here and now."""
        topic_id, index = topic_and_index(partition_id)
        topic, authorizer = self.services.topic(topic_id), self.services.authorizer
        if topic is None:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
        rights = authorizer.rights(self.request.connection)
        if rights is not None and not rights.may(Operation.READ, Resource.TOPIC, topic.name):
            raise authorizer.refuse(rights, Operation.READ, Resource.TOPIC, topic.name)
        if not 0 <= index < len(topic.partitions):
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        return self.shares.table.get(partition_id)

    def acknowledge(self, named: dict[GroupId, list[Batch]], renewing: bool, then: Callable[[], None]) -> None:
        """Calls `then` when each partition has its result."""

        def finish(partition_id: GroupId, code: ErrorCode, message: str = "") -> None:
            self.acknowledged[partition_id] = code, message or None
            if len(self.acknowledged) == len(named):
                self.soon(then)

        if not named:
            then()
        for partition_id, batches in named.items():
            try:
                queue = self.queues(partition_id).queues.get(self.session.group)
                acknowledgements = read_acknowledgements(batches, renewing)
                if not acknowledgements:
                    finish(partition_id, ErrorCode.NONE)
                elif queue is None:
                    finish(partition_id, ErrorCode.INVALID_RECORD_STATE, "The group holds no records of this partition.")
                else:
                    if self.session.prefetches:
                        self.session.holding[partition_id] = None
                        verdicts.check_same_records(queue, acknowledgements)
                        verdicts.reclaim(queue, self.session.member, acknowledgements, self.session.calls)
                    verdicts.acknowledge(queue, self.session.member, acknowledgements, partial(finish, partition_id))
            except KafkaError as error:
                finish(partition_id, error.code, error.message)

    def maybe_let_pass(self) -> None:
        """A worker that prefetches acknowledges records while its fetch waits. Other clients' later requests wait, as in Kafka."""
        if self.session.prefetches and not self.request.done:
            self.request.connection.resume(self.request)

    def soon(self, work: Callable[[], None]) -> None:
        """Go on outside the callback of a partition, unless the client has left."""
        self.services.broker.clock.call_soon(partial(self.request.resume, partial(self._guarded, work)))

    def _guarded(self, work: Callable[[], None]) -> None:
        try:
            if not self.request.done:
                work()
        except Exception as error:  # noqa: BLE001 - logged by `fail`, which responds
            self.request.fail(error)

    def hint(self, partition_id: GroupId, *codes: int) -> LeaderHint:
        leader = self.services.leader(partition_id) if ErrorCode.NOT_LEADER_OR_FOLLOWER in codes else None
        if leader is None:
            return NO_HINT
        self._leaders.add(leader.leader_id)
        return leader

    def endpoints(self) -> list[Endpoint]:
        """Of the leaders in the hints."""
        return self.services.endpoints(self._leaders, self.request) if self._leaders else []
