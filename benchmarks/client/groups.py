"""Consumer groups over raw connections: joins and heartbeats of many groups, and offset commits.

Members follow the classic protocol (member ids of KIP-394, rejoin when a heartbeat requires it). The assignment has only a few bytes, because the
coordinator is measured. A first join includes the broker's initial delay for new groups, 3 s by default in every system.
"""

from __future__ import annotations

import asyncio
import struct
import time

from benchmarks.client.job import Job, latencies_ms
from chronik._kafka.protocol._generated.heartbeat import HeartbeatRequest, HeartbeatResponse
from chronik._kafka.protocol._generated.join_group import JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse
from chronik._kafka.protocol._generated.leave_group import LeaveGroupRequest, LeaveGroupResponse, MemberIdentity
from chronik._kafka.protocol._generated.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from chronik._kafka.protocol._generated.sync_group import SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse
from tools.harness.wire import Connection, find_coordinator, greet

COORDINATOR_LOADING, NOT_COORDINATOR, REBALANCE_IN_PROGRESS, MEMBER_ID_REQUIRED = 14, 16, 27, 79
SESSION_MS, REBALANCE_MS = 45_000, 300_000
AT_ONCE = 100
LOADING_SECONDS = 60


class RefusedError(Exception):
    """The coordinator responded with an error that a retry cannot solve."""


class Member:
    """One member with its own connection. Invariant: after `join` it has an assignment of `generation`."""

    def __init__(self, group: str, topic: str) -> None:
        self.group = group
        self.generation = -1
        self.beats: list[float] = []
        self._id = ""
        self._connection: Connection | None = None
        name = topic.encode()
        self._subscription = struct.pack(">hih", 0, 1, len(name)) + name + struct.pack(">i", -1)

    async def connect(self, place: tuple[str, int]) -> None:
        self._connection = await greet(*place)

    @property
    def connection(self) -> Connection:
        if self._connection is None:
            raise ConnectionError("the member is not connected")
        return self._connection

    async def join(self) -> None:
        """Join or rejoin until the member has an assignment."""
        while True:
            joined = await self.connection.call(
                JoinGroupRequest(
                    group_id=self.group,
                    session_timeout_ms=SESSION_MS,
                    rebalance_timeout_ms=REBALANCE_MS,
                    member_id=self._id,
                    protocol_type="consumer",
                    protocols=[JoinGroupRequestProtocol(name="range", metadata=self._subscription)],
                ),
                JoinGroupResponse,
                5,
            )
            if joined.error_code == MEMBER_ID_REQUIRED:
                self._id = joined.member_id
            elif joined.error_code in (COORDINATOR_LOADING, NOT_COORDINATOR):
                await asyncio.sleep(0.1)
            elif joined.error_code:
                raise RefusedError(f"JoinGroup of {self.group}: error {joined.error_code}")
            elif await self._synchronize(joined):
                return

    async def _synchronize(self, joined: JoinGroupResponse) -> bool:
        self._id, self.generation = joined.member_id, joined.generation_id
        assigned = b"generation %d" % self.generation
        # Only the leader receives the list of members.
        assignments = [SyncGroupRequestAssignment(member_id=member.member_id, assignment=assigned) for member in joined.members]
        request = SyncGroupRequest(group_id=self.group, generation_id=self.generation, member_id=self._id, assignments=assignments)
        synced = await self.connection.call(request, SyncGroupResponse, 3)
        if synced.error_code == REBALANCE_IN_PROGRESS:
            return False
        if synced.error_code or synced.assignment != assigned:
            raise RefusedError(f"SyncGroup of {self.group}: error {synced.error_code}")
        return True

    async def beat(self) -> bool:
        """Send a heartbeat. False when the member must rejoin."""
        sent = time.perf_counter()
        request = HeartbeatRequest(group_id=self.group, generation_id=self.generation, member_id=self._id)
        answer = await self.connection.call(request, HeartbeatResponse, 3)
        self.beats.append(time.perf_counter() - sent)
        if answer.error_code not in (0, REBALANCE_IN_PROGRESS):
            raise RefusedError(f"Heartbeat of {self.group}: error {answer.error_code}")
        return answer.error_code == 0

    async def leave(self) -> None:
        request = LeaveGroupRequest(group_id=self.group, members=[MemberIdentity(member_id=self._id)])
        await self.connection.call(request, LeaveGroupResponse, 3)
        self.connection.close()

    async def beat_until(self, end: float, every_seconds: float, first_after_seconds: float) -> None:
        due = time.perf_counter() + first_after_seconds
        while due < end:
            await asyncio.sleep(max(0.0, due - time.perf_counter()))
            if not await self.beat():
                await self.join()
            due += every_seconds


async def _make_members(job: Job, groups: int, size: int, prefix: str = "") -> list[Member]:
    """Create members and connect them, AT_ONCE at a time."""
    members = []
    for number in range(groups):
        group = f"{prefix}{job.topic}-{number}"
        place = await find_coordinator(job.bootstrap, group)
        members += [(Member(group, job.topic), place) for _ in range(size)]
    for first in range(0, len(members), AT_ONCE):
        await asyncio.gather(*(member.connect(place) for member, place in members[first : first + AT_ONCE]))
    return [member for member, _ in members]


async def _warm_up(job: Job) -> None:
    """Let some groups join, send heartbeats and leave."""
    members = await _make_members(job, job.count("warm_groups"), job.count("members"), "warm-")
    await asyncio.gather(*(member.join() for member in members))
    await asyncio.gather(*(member.beat_until(time.perf_counter() + 2, 0.2, 0) for member in members))
    await asyncio.gather(*(member.leave() for member in members))


async def _groups(job: Job) -> None:
    await _warm_up(job)
    members = await _make_members(job, job.count("groups"), job.count("members"))
    job.begin()
    start = time.perf_counter()
    await asyncio.gather(*(member.join() for member in members))
    job.end("join", seconds=time.perf_counter() - start, members=len(members))
    seconds, every = job.number("seconds", 10), job.number("beat_seconds", 3)
    # All members have an assignment. One heartbeat of each member completes any rebalance that a late member started.
    await asyncio.gather(*(member.beat_until(time.perf_counter() + every, every, every * n / len(members)) for n, member in enumerate(members)))
    for member in members:
        member.beats.clear()
    job.begin()
    start = time.perf_counter()
    await asyncio.gather(*(member.beat_until(start + seconds, every, every * n / len(members)) for n, member in enumerate(members)))
    took = time.perf_counter() - start
    beats = [one for member in members for one in member.beats]
    job.end("steady", seconds=took, beats_per_s=len(beats) / took, **latencies_ms(beats, 0))


async def _one_more(members: list[Member], late: Member, every_seconds: float) -> float:
    """Seconds until `late` and all `members` have an assignment of a new generation."""
    start = time.perf_counter()
    before = max(member.generation for member in members)

    async def follow(member: Member) -> None:
        while member.generation <= before:
            if not await member.beat():
                await member.join()
            elif member.generation <= before:
                await asyncio.sleep(every_seconds)

    await asyncio.gather(late.join(), *(follow(member) for member in members))
    return time.perf_counter() - start


async def _commits(job: Job) -> None:
    connections, seconds = job.count("connections", 100), job.number("seconds", 5)
    places = [await find_coordinator(job.bootstrap, f"{job.topic}-{number}") for number in range(connections)]
    opened = await asyncio.gather(*(greet(*place) for place in places))
    taken: list[float] = []
    failed = 0

    async def commit(number: int, end: float) -> None:
        nonlocal failed
        offset = 0
        while (sent := time.perf_counter()) < end:
            offset += 1
            partition = OffsetCommitRequestPartition(partition_index=number % job.partitions, committed_offset=offset, committed_metadata="")
            request = OffsetCommitRequest(
                group_id=f"{job.topic}-{number}",
                generation_id_or_member_epoch=-1,
                topics=[OffsetCommitRequestTopic(name=job.topic, partitions=[partition])],
            )
            answer = await opened[number].call(request, OffsetCommitResponse, 6)
            failed += answer.topics[0].partitions[0].error_code != 0
            taken.append(time.perf_counter() - sent)

    warm_end = time.perf_counter() + max(1.0, job.number("warm_seconds"))
    await asyncio.gather(*(commit(number, warm_end) for number in range(connections)))
    taken.clear()
    failed = 0
    job.begin()
    start = time.perf_counter()
    await asyncio.gather(*(commit(number, start + seconds) for number in range(connections)))
    took = time.perf_counter() - start
    job.end(seconds=took, commits_per_s=len(taken) / took, failed=failed, **latencies_ms(taken, 0))


async def _commit_all_partitions(job: Job, connection: Connection, group: str, offset: int) -> tuple[float, bool]:
    """Return the seconds until the response, and whether it has an error."""
    sent = time.perf_counter()
    partitions = [OffsetCommitRequestPartition(partition_index=index, committed_offset=offset) for index in range(job.partitions)]
    topics = [OffsetCommitRequestTopic(name=job.topic, partitions=partitions)]
    answer = await connection.call(OffsetCommitRequest(group_id=group, generation_id_or_member_epoch=-1, topics=topics), OffsetCommitResponse, 7)
    return time.perf_counter() - sent, any(partition.error_code for partition in answer.topics[0].partitions)


async def _paced_commits(job: Job) -> None:
    groups = [f"{job.topic}-{number}" for number in range(job.count("groups"))]
    opened = {group: await greet(*await find_coordinator(job.bootstrap, group)) for group in groups}

    async def commit_all(offset: int) -> list[tuple[float, bool]]:
        return await asyncio.gather(*(_commit_all_partitions(job, connection, group, offset) for group, connection in opened.items()))

    loaded_by = time.perf_counter() + LOADING_SECONDS
    while any(failed for _, failed in await commit_all(0)):
        if time.perf_counter() > loaded_by:
            raise RefusedError(f"the coordinators still refuse commits after {LOADING_SECONDS} s")
        await asyncio.sleep(0.1)
    results: list[tuple[float, bool]] = []
    job.begin()
    start = time.perf_counter()
    for offset in range(1, job.count("commits") + 1):
        results += await commit_all(offset)
        await asyncio.sleep(start + offset * job.number("every_seconds") - time.perf_counter())
    took = time.perf_counter() - start
    job.end(commits_per_s=len(results) / took, failed=sum(failed for _, failed in results), **latencies_ms([taken for taken, _ in results]))


def run_groups(job: Job) -> None:
    """Job keys: groups, members, seconds, beat_seconds, warm_groups. Phases: join, steady."""
    asyncio.run(_groups(job))


def run_commits(job: Job) -> None:
    """Job keys: connections (each with its own group and one commit at a time), seconds, warm_seconds (not measured)."""
    asyncio.run(_commits(job))


def run_paced_commits(job: Job) -> None:
    """Job keys: groups (each with its own connection), commits (of each group), every_seconds. All groups commit all partitions at once."""
    asyncio.run(_paced_commits(job))
