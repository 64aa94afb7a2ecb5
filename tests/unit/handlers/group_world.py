"""A group coordinator with a log in memory and the real handlers, and common requests of its tests."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from broker.partition.api import AppendResult
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.join_group import JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse
from chronik._kafka.protocol._generated.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from chronik._kafka.protocol._generated.sync_group import SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse
from chronik._kafka.records.batch import prepared_batches, stamp
from tests.support.clock import ManualClock
from tests.unit.coordinator.support import subscription
from tests.unit.handlers.fakes import Client, World, decode_answer

TOPIC = "__consumer_offsets"
EVENTS_ID = b"events".ljust(16, b"\0")
SETTINGS = {"group.initial.rebalance.delay.ms": "0", "offsets.topic.num.partitions": "1"}


class MemoryLog:
    """Commits everything in the next turn, while it leads."""

    leader_epoch = 3

    def __init__(self, clock: ManualClock) -> None:
        self.clock = clock
        self.leads = True
        self.serves = True
        self.end_offset = 0
        self.shard: Any = None

    def leadership(self) -> tuple[bool, bool]:
        return self.leads, self.leads and self.serves

    def read_index(self, done) -> None:
        done(0 if self.leadership()[1] else -1)

    def check_transaction(self, producer_id: int, epoch: int) -> None:
        """Accept all transactions."""

    def stop_waiting_for_replicas(self) -> None:
        """No append waits for replicas."""

    def append_prepared(self, batches: Sequence[bytearray], done: Callable[[AppendResult], None]) -> None:
        def commit() -> None:
            data = memoryview(bytearray().join(batches))
            self.end_offset = stamp(data, list(prepared_batches(data)), self.end_offset, 3)
            self.shard.on_data([data])
            done(AppendResult(ErrorCode.NONE))

        self.clock.call_soon(commit)


class GroupWorld(World):
    """Topic `events` with three partitions; all groups are coordinated here."""

    def __init__(self) -> None:
        super().__init__(SETTINGS)
        self.broker.add_topic(TOPIC, 1)
        self.broker.add_topic("events", 3)
        self.log = MemoryLog(self.clock)
        shard: Any = self.broker.coordination.groups.observe(0)
        self.log.shard = shard
        shard.attach(self.log)
        shard.restore(b"")
        shard.on_leadership(True)


def join(groups: GroupWorld, client: Client, version: int = 9, member: str = "", **more: Any) -> Any:
    """Send one JoinGroup for group "g"; returns the response."""
    request = JoinGroupRequest(
        group_id="g",
        session_timeout_ms=10_000,
        rebalance_timeout_ms=60_000,
        member_id=member,
        protocol_type="consumer",
        protocols=[JoinGroupRequestProtocol(name="range", metadata=subscription("events"))],
        **more,
    )
    correlation = client.send(11, version, request.encode(version))
    groups.clock.advance(0)
    (answer,) = client.answers()
    return decode_answer(answer, correlation, JoinGroupResponse, version)


def joined_member(groups: GroupWorld, client: Client, version: int = 9) -> Any:
    """Join group "g", with the second request that version 4 asks for."""
    joined = join(groups, client, version)
    if joined.error_code == ErrorCode.MEMBER_ID_REQUIRED:
        joined = join(groups, client, version, joined.member_id)
    assert joined.error_code == 0
    return joined


def stable_member(groups: GroupWorld, client: Client) -> Any:
    """Join group "g" and assign its partitions."""
    joined = joined_member(groups, client)
    assignments = [SyncGroupRequestAssignment(member_id=joined.member_id, assignment=b"mine")]
    request = SyncGroupRequest(group_id="g", generation_id=1, member_id=joined.member_id, assignments=assignments)
    assert client.call(request, SyncGroupResponse, 4).assignment == b"mine"
    return joined


def commit(client: Client, version: int = 9, offset: int = 7, generation: int = -1, **more: Any) -> int:
    """Commit an offset of events-0 and one of a partition that does not exist; returns the error code of the first."""
    part = OffsetCommitRequestPartition(partition_index=0, committed_offset=offset, committed_leader_epoch=2, committed_metadata="m")
    unknown = OffsetCommitRequestPartition(partition_index=9, committed_offset=1)
    topic = OffsetCommitRequestTopic(name="events", topic_id=EVENTS_ID, partitions=[part, unknown])
    request = OffsetCommitRequest(group_id="g", generation_id_or_member_epoch=generation, topics=[topic], **more)
    first, second = client.call(request, OffsetCommitResponse, version).topics[0].partitions
    assert second.error_code == (first.error_code if first.error_code else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    return int(first.error_code)
