"""Three brokers' shards over a replicated log in memory, with client requests to the current leader."""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from itertools import count
from random import Random
from typing import Any, Generic, TypeVar

from broker.coordinator.coordination import KINDS, MEMBERS_BYTES_MAX
from broker.coordinator.groups.config import GroupConfig
from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.groups.members import JoinRequest, JoinResult, Protocol, SyncResult
from broker.coordinator.groups.offsets import CommitRequest, FetchedOffset
from broker.coordinator.groups.rebalance import SyncRequest
from broker.coordinator.groups.records import StoredOffset
from broker.coordinator.runtime.machine import Machine
from broker.coordinator.runtime.reader import RecordFormatError
from broker.coordinator.runtime.shard import Shard
from broker.coordinator.runtime.size_limit import SizeLimit
from broker.metadata.image import MetadataImage
from broker.partition.api import AppendResult
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.records.batch import CONTROL_BIT, TRANSACTIONAL_BIT, prepared_batches, stamp
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from tests.support.clock import ManualClock

WALL_MS = 1_700_000_000_000
TOPIC_ID = b"t" * 16


T = TypeVar("T")


class Answer(Generic[T]):
    """Records the result of one request, and that there is only one."""

    def __init__(self) -> None:
        self.values: list[T] = []
        self.failed: ErrorCode | None = None

    def __call__(self, value: T) -> None:
        assert not self.values and self.failed is None, "answered twice"
        self.values.append(value)

    def fail(self, error: KafkaError) -> None:
        assert not self.values and self.failed is None, "answered twice"
        self.failed = error.code

    @property
    def done(self) -> bool:
        return bool(self.values) or self.failed is not None

    @property
    def value(self) -> T:
        assert self.values, f"no answer ({self.failed})"
        return self.values[0]


def subscription(*topics: str) -> bytes:
    """ConsumerProtocolSubscription version 0."""
    names = b"".join(struct.pack(">h", len(topic)) + topic.encode() for topic in topics)
    return struct.pack(">hi", 0, len(topics)) + names + struct.pack(">i", -1)


def assignment(topic: str, partitions: Sequence[int], user_data: bytes = b"") -> bytes:
    """ConsumerProtocolAssignment version 0."""
    numbers = struct.pack(f">i{len(partitions)}i", len(partitions), *partitions)
    return struct.pack(">hih", 0, 1, len(topic)) + topic.encode() + numbers + struct.pack(">i", len(user_data)) + user_data


class FakeLog:
    """One broker's replica of the log. Implements `broker.partition.observer.ObservedLog`."""

    def __init__(self, cluster: Replicas, number: int) -> None:
        self._cluster = cluster
        self._number = number

    @property
    def leader_epoch(self) -> int:
        return self._cluster.term

    def leadership(self) -> tuple[bool, bool]:
        leads = self._cluster.leader == self._number
        return leads, leads and self._cluster.lease

    def read_index(self, done) -> None:
        done(0 if self.leadership()[1] else -1)

    def check_transaction(self, producer_id: int, epoch: int) -> None:
        if producer_id in self._cluster.fenced:
            raise KafkaError(ErrorCode.INVALID_PRODUCER_EPOCH)

    def stop_waiting_for_replicas(self) -> None:
        waiting, self._cluster.short_of_replicas = self._cluster.short_of_replicas, []
        for done in waiting:
            done(AppendResult(ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND))

    def append_prepared(self, batches: Sequence[bytearray], done: Callable[[AppendResult], None]) -> None:
        cluster = self._cluster
        if cluster.leader != self._number:
            done(AppendResult(ErrorCode.NOT_LEADER_OR_FOLLOWER))
        elif cluster.refuse is not None:
            done(AppendResult(cluster.refuse))
        else:
            cluster.pending.append((bytearray().join(batches), done))
            if cluster.auto:
                cluster.clock.call_soon(cluster.commit)


class Replicas:
    """The shards of all brokers. With `auto` appends commit in the next turn of the loop, otherwise when `commit` is called."""

    def __init__(self, make: Callable[[], Machine], attach: Callable[[Any, Shard], None], clock: ManualClock, brokers: int = 3) -> None:
        self.clock = clock
        self.wall_ms = WALL_MS
        self.leader = 0
        self.term = 1
        self.lease = True
        self.auto = True
        self.refuse: ErrorCode | None = None
        self.fenced: set[int] = set()  # producers whose transactions the partition refuses
        self.wants_replicas = False  # later appends commit, but lack min.insync.replicas
        self.short_of_replicas: list[Callable[[AppendResult], None]] = []
        self.pending: list[tuple[bytearray, Callable[[AppendResult], None]]] = []
        self.batches: list[bytes] = []
        self.end_offset = 0
        self.make = make
        self.attach = attach
        self.shards = [self._open(number) for number in range(brokers)]
        self.shards[0].on_leadership(True)

    def _open(self, number: int) -> Shard:
        machine = self.make()
        shard = Shard(0, machine, self.clock, lambda: self.wall_ms)
        self.attach(machine, shard)
        shard.attach(FakeLog(self, number))
        shard.restore(b"")
        return shard

    @property
    def machine(self) -> Any:
        return self.shards[self.leader].machine

    def _apply(self, data: bytearray) -> None:
        view = memoryview(data)
        self.end_offset = stamp(view, list(prepared_batches(view)), self.end_offset, self.term)
        self.batches.append(bytes(data))
        for shard in self.shards:
            shard.on_data([data])

    def commit(self) -> None:
        pending, self.pending = self.pending, []
        for data, done in pending:
            self._apply(data)
            if self.wants_replicas:
                self.short_of_replicas.append(done)
            else:
                done(AppendResult(ErrorCode.NONE))

    def inject(self, data: bytearray) -> None:
        """Append a batch that the coordinator did not write, such as a transaction marker."""
        self._apply(data)

    def fail_over(self, leader: int, survives: bool = True) -> None:
        """Elect another leader. Uncommitted batches commit or are lost (`survives`); the old leader does not learn which."""
        pending, self.pending = self.pending, []
        old = self.leader
        self.leader = -1
        self.shards[old].on_leadership(False)
        for data, done in pending:
            if survives:
                self._apply(data)
            done(AppendResult(ErrorCode.REQUEST_TIMED_OUT))
        self.leader = leader
        self.term += 1
        self.shards[leader].on_leadership(True)

    def restart(self, number: int) -> None:
        """Restart a follower from its snapshot."""
        assert number != self.leader
        state = self.shards[number].capture()
        self.shards[number] = self._open(number)
        self.shards[number].restore(state)


CONFIG = GroupConfig(initial_rebalance_delay_ms=3_000, session_timeout_ms_min=1_000)


class Groups(Replicas):
    """Group coordinators, with short methods for client requests."""

    def __init__(self, config: GroupConfig = CONFIG, clock: ManualClock | None = None) -> None:
        clock = clock if clock is not None else ManualClock()
        ids = count(1)
        memory = self.memory = SizeLimit(MEMBERS_BYTES_MAX, lambda: int(self.machine.members_bytes()), clock)
        self.image = MetadataImage()
        self.settings: dict[str, object] = {}

        def make() -> GroupsMachine:
            return GroupsMachine(
                config, clock, lambda: self.wall_ms, lambda: str(next(ids)), memory, image=lambda: self.image, settings=self.settings, kinds=KINDS
            )

        super().__init__(make, GroupsMachine.attach, clock)

    def advance(self, delay_ms: int) -> None:
        self.wall_ms += delay_ms
        self.clock.advance(delay_ms)

    def join(self, group: str = "g", member: str = "", **wishes: Any) -> Answer[JoinResult]:
        answer: Answer[JoinResult] = Answer()
        request = JoinRequest(
            group,
            member,
            wishes.get("instance"),
            wishes.get("client", "c"),
            "/127.0.0.1",
            wishes.get("session_ms", 10_000),
            wishes.get("rebalance_ms", 60_000),
            wishes.get("type", "consumer"),
            [Protocol(name, wishes.get("metadata", subscription("t"))) for name in wishes.get("protocols", ("range",))],
            wishes.get("known", False),
            wishes.get("can_skip", True),
        )
        self.machine.join(request, answer)
        self.clock.turn()
        return answer

    def sync(self, joined: JoinResult, assignments: Mapping[str, bytes] | None = None, group: str = "g", **wishes: Any) -> Answer[SyncResult]:
        answer: Answer[SyncResult] = Answer()
        request = SyncRequest(
            group,
            wishes.get("generation", joined.generation_id),
            wishes.get("member", joined.member_id),
            wishes.get("instance"),
            wishes.get("type"),
            wishes.get("protocol"),
            assignments or {},
        )
        self.machine.sync(request, answer)
        self.clock.turn()
        return answer

    def beat(self, generation: int, member: str, group: str = "g", instance: str | None = None) -> ErrorCode:
        answer: Answer[ErrorCode] = Answer()
        self.machine.heartbeat(group, generation, member, instance, answer)
        self.clock.turn()
        return answer.value

    def leave(self, member: str, instance: str | None = None, group: str = "g") -> ErrorCode:
        answer: Answer[Sequence[ErrorCode]] = Answer()
        self.machine.leave(group, [(member, instance)], answer, answer.fail)
        self.clock.turn()
        return answer.value[0]

    def commit_offset(self, offset: int, group: str = "g", generation: int = -1, member: str = "", **more: Any) -> ErrorCode:
        answer = self.commit_later(offset, group, generation, member, **more)
        self.clock.turn()
        return answer.failed or answer.value[more.get("topic", "t"), more.get("partition", 0)]

    def commit_later(self, offset: int, group: str = "g", generation: int = -1, member: str = "", **more: Any) -> Answer[Any]:
        answer: Answer[Any] = Answer()
        value = StoredOffset(offset, 7, more.get("metadata", "m"), -1, more.get("expires", -1), more.get("topic_id", TOPIC_ID))
        where = (more.get("topic", "t"), more.get("partition", 0))
        request = CommitRequest(
            group, generation, member, more.get("instance"), {where: value}, more.get("version", 9), more.get("producer", (-1, -1))
        )
        self.machine.commit(request._replace(client_id=more.get("client")), answer, answer.fail)
        return answer

    def fetch(self, group: str = "g", partition: int = 0, stable: bool = False, topic_id: bytes = TOPIC_ID) -> FetchedOffset:
        found: FetchedOffset = self.machine.fetch(group, [("t", topic_id, [partition])], stable)[0][0]
        return found

    def stable_group(self, members: int = 2, group: str = "g", **wishes: Any) -> list[JoinResult]:
        """Create a stable group, leader first. Each member's assignment is its own member id."""
        joins = [self.join(group, **wishes) for _ in range(members)]
        self.advance(min(6_000, wishes.get("rebalance_ms", 60_000)))
        results = [join.value for join in joins]
        leader = next(one for one in results if one.leader == one.member_id)
        given = {member_id: member_id.encode() for member_id, _, _ in leader.members}
        synced = [self.sync(one, given if one is leader else None, group) for one in results]
        self.clock.turn()
        assert [one.value.assignment for one in synced] == [one.member_id.encode() for one in results]
        return [leader, *(one for one in results if one is not leader)]

    def state(self, group: str = "g") -> str:
        found = self.machine.describe(group)
        return found.state if found is not None else "none"


def read_damaged(read, data):
    random = Random(len(data))
    for _ in range(300):
        place = random.randrange(len(data))
        with suppress(RecordFormatError):
            read(data[:place] + random.randbytes(random.randrange(3)) + data[place + random.choice((1, 2, 999)) :])


def marker(producer_id: int, epoch: int, commit: bool) -> bytearray:
    key, value = struct.pack(">hh", 0, 1 if commit else 0), struct.pack(">hi", 0, 0)
    return build_batch([Record(0, 0, key, value)], producer=(producer_id, epoch, -1), attributes=TRANSACTIONAL_BIT | CONTROL_BIT)
