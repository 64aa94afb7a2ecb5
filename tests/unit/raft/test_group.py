"""One group: installed snapshots, errors while reading committed entries, and two replica ids of one node."""

from __future__ import annotations

import errno
from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any

import pytest

from chronik._base.errors import DamageError, InvariantError
from raft.api import Lane
from raft.context import Context
from raft.core.core import CoreLimits, RaftCore, Role
from raft.core.membership import encode, simple, superseded
from raft.core.message import Message, MessageType
from raft.group import RaftGroup
from raft.peer import NEVER, Peer, Timing
from tests.support.memory_log import MemoryLog
from tests.unit.raft.stage import Stage
from wal.entry import Entry, group_id

pytestmark = pytest.mark.interpreted("a group with a driver of the test's own")

LIMITS = CoreLimits(1 << 20, 10, 1 << 20, 100)
GROUP = group_id(b"t" * 16, 0)
REBORN = 3 + (1 << 32)


class Machine:
    apply_bytes_max = 8 << 20

    def __init__(self) -> None:
        self.applied: list[int] = []
        self.installed: list[tuple[int, bytes]] = []

    def apply(self, entries: Sequence[Entry]) -> None:
        self.applied += [entry.index for entry in entries]

    def install(self, index: int, data: bytes) -> None:
        self.installed.append((index, data))


class Surroundings:
    """Clock and disk. Callbacks and jobs wait until the test runs them."""

    def __init__(self) -> None:
        self.later: list[Callable[[], None]] = []
        self.reads: list[Callable[[BaseException | None], None]] = []
        self.damage: list[BaseException] = []
        self.fatals: list[BaseException] = []
        self.now = 1000

    def now_ms(self) -> int:
        return self.now

    def call_later(self, delay_ms: int, callback: Callable[[], None]) -> None:
        self.later.append(callback)

    def call_soon(self, callback: Callable[[], None]) -> None: ...

    def submit_catch_up(self, job: Any, done: Callable[[BaseException | None], None]) -> None:
        self.reads.append(done)


class Owner:
    def on_leader(self, group: RaftGroup) -> None: ...


class World:
    def __init__(self, voters: Sequence[int] = (1, 2, 3), replica: int = 1) -> None:
        self.log: Any = MemoryLog(encode(simple(voters)))
        for name, value in (("topic", "t"), ("partition", 0), ("group_id", GROUP), ("quarantined", "")):
            if not hasattr(self.log, name):
                setattr(self.log, name, value)
        self.core = RaftCore(replica, self.log, LIMITS)
        self.machine, self.driver = Machine(), Surroundings()
        driver: Any = self.driver
        self.context = Context(driver, driver, Timing(), lambda: None, driver.fatals.append)
        self.group = RaftGroup(self.context, None, self.log, self.core, self.machine, Owner(), 0, lambda group, error: driver.damage.append(error))  # type: ignore[arg-type]

    def follow(self, count: int, term: int = 1, commit: int = 0) -> None:
        """Receive `count` entries from leader 2, of which `commit` are committed."""
        entries = [Entry(term, index, 0, (), 0, 0, index - 1, 1) for index in range(1, count + 1)]
        self.core.step(Message(MessageType.APPEND, 2, self.core.replica, term, 0, 0, commit, entries), False)


@pytest.fixture
def world() -> World:
    return World()


def test_a_snapshot_beyond_the_log_replaces_log_and_state(world: World) -> None:
    world.follow(3, commit=2)
    world.group.apply_committed()
    assert world.group.install_snapshot(10, 1, encode(simple([1, 2])), 25, b"state")
    assert world.machine.installed == [(10, b"state")]
    assert (world.group.applied_index, world.core.commit_index, world.log.last_index, world.log.next_offset) == (10, 10, 10, 25)
    assert world.core.membership.voters == {1, 2}
    assert GROUP in world.context.touched


def test_a_snapshot_of_entries_in_the_log_changes_neither_log_nor_state(world: World) -> None:
    world.follow(5, commit=2)
    world.group.apply_committed()
    assert not world.group.install_snapshot(4, 1, encode(simple([1])), 4, b"state")
    assert world.machine.installed == []
    assert world.log.last_index == 5
    assert world.core.commit_index == 4  # entries of a snapshot are committed
    world.group.apply_committed()
    assert world.machine.applied == [1, 2, 3, 4]


def test_an_old_snapshot_does_not_replace_a_newer_state(world: World) -> None:
    world.follow(5, commit=5)
    world.group.apply_committed()
    assert not world.group.install_snapshot(3, 1, encode(simple([1])), 3, b"old state")
    assert (world.group.applied_index, world.machine.installed) == (5, [])


def to_be_read(world: World) -> Callable[[BaseException | None], None]:
    """Start a read of committed entries that are no longer in memory. Returns the function that ends it."""
    world.follow(4, commit=4)
    world.log.memory_slice = lambda low, size: None
    world.log.read_job = lambda low, size: SimpleNamespace(entries=[Entry(1, i, 0, (), 0, 0, i - 1, 1) for i in range(low, 5)])
    world.group.apply_committed()
    return world.driver.reads.pop()


def test_the_result_of_a_read_is_ignored_after_a_snapshot_was_installed(world: World) -> None:
    done = to_be_read(world)
    world.group.applied_index = 9  # as after the installation of a snapshot
    done(DamageError("the file is missing"))
    assert (world.driver.damage, world.driver.fatals, world.machine.applied) == ([], [], [])
    assert not world.group.reading


def test_damaged_committed_entries_quarantine_the_replica(world: World) -> None:
    error = DamageError("wal_0_1.log: position 4096: checksum is wrong")
    to_be_read(world)(error)
    assert world.driver.damage == [error]
    assert world.driver.fatals == []
    world.log.quarantined = str(error)
    world.group.apply_committed()
    assert world.driver.reads == []  # no further attempts


def test_a_read_that_failed_without_damage_is_retried(world: World) -> None:
    to_be_read(world)(OSError(errno.EMFILE, "Too many open files"))
    world.group.apply_committed()
    assert (world.driver.damage, world.driver.fatals, world.driver.reads) == ([], [], []), "no retry before the delay"
    world.driver.later.pop()()
    world.group.apply_committed()
    world.driver.reads.pop()(None)
    assert world.machine.applied == [1, 2, 3, 4]


def test_a_missing_committed_entry_is_damage(world: World) -> None:
    world.follow(4, commit=4)
    world.log.memory_slice = lambda low, size: None
    world.log.read_job = lambda low, size: SimpleNamespace(entries=[])
    world.group.apply_committed()
    world.driver.reads.pop()(None)
    assert world.driver.fatals == [] and "committed entry 1 is missing" in str(world.driver.damage[0])


def test_an_unexpected_error_while_applying_stops_the_node() -> None:
    other = World()
    done = to_be_read(other)
    other.machine.apply = lambda entries: (_ for _ in ()).throw(InvariantError("surprise"))  # type: ignore[method-assign]
    done(None)
    assert isinstance(other.driver.fatals[0], InvariantError)


def test_damage_found_by_a_fetch_quarantines_the_replica(world: World) -> None:
    seen: list[BaseException | None] = []
    world.driver.submit_read = world.driver.submit_catch_up  # type: ignore[attr-defined]
    world.group.read(SimpleNamespace(entries=[]), seen.append)  # type: ignore[arg-type]
    error = DamageError("wal_0_1.log: position 4096: checksum is wrong")
    world.driver.reads.pop()(error)
    assert (seen, world.driver.damage) == ([error], [error])


def agreed(term: int, acked_ms: int, node: int) -> Peer:
    peer = Peer(node)
    peer.agreed[GROUP] = term
    peer.acked_ms = peer.responded_ms = acked_ms
    return peer


@pytest.mark.parametrize(("timeout_ms", "lease_ms"), [(50, 25), (100, 50), (200, 100), (1000, 900)])
def test_each_allowed_election_timeout_leaves_a_lease(timeout_ms: int, lease_ms: int) -> None:
    assert Timing(beat_interval=timeout_ms // 10, election_timeout_min=timeout_ms).lease == lease_ms


def test_responses_of_a_node_do_not_count_for_its_replica_on_a_lost_disk() -> None:
    world = World(voters=(1, 2, 3, REBORN))
    assert superseded(world.core.membership) == {3}
    world.core.role, world.core.term = Role.LEADER, 5
    peers = world.context.peers
    peers[3] = agreed(5, 900, 3)
    # This replica and the new one of node 3 are two of four voters: no majority, although node 3 responds.
    assert world.group.quorum_contact_ms(1000) == NEVER
    peers[2] = agreed(5, 800, 2)
    assert world.group.quorum_contact_ms(1000) == 800
    world.group.at_end.update({2: (0, 800, 800), 3: (0, 990, 990), REBORN: (0, 900, 900)})
    by_node = [(status.node, status.contact_ms, status.at_end_ms) for status in world.group.replicas()]
    assert by_node == [(1, 1000, 1000), (2, 800, 800), (3, NEVER, NEVER), (3, 900, 900)]


def test_a_follower_that_died_idle_held_everything_until_its_last_response() -> None:
    world = World()
    world.core.role, world.core.term = Role.LEADER, 5
    peer = world.context.peers[2] = agreed(5, 800, 2)
    world.core.progress = {2: SimpleNamespace(match_index=world.group.log.last_index)}  # type: ignore[dict-item]
    assert world.group.replicas()[1].at_end_ms == 800
    peer.outgoing_reset(Lane.CONTROL)  # its session is lost
    status = world.group.replicas()[1]
    assert (status.contact_ms, status.at_end_ms, status.responds) == (800, 800, True)
    world.driver.now = 800 + 2 * world.context.timing.election_timeout_min + 1
    assert not world.group.replicas()[1].responds


def at_end_ms(stage: Stage, node: int) -> int:
    return next(status.at_end_ms for status in stage.group.replicas() if status.node == node)


def test_a_follower_that_returns_is_not_in_sync_before_it_has_caught_up(leader: Stage) -> None:
    """Its first acknowledgement reaches the place where the log ended when it left. Since then the log has grown."""
    leader.acknowledge(3)
    left_ms = leader.clock.now
    for _ in range(10):
        leader.propose(b"x")
        leader.settle()
        leader.acknowledge(2)
    leader.answer_beats(60_000, 2)
    leader.acknowledge(3, leader.log.last_index - 5)
    leader.propose(b"x")
    assert at_end_ms(leader, 3) == left_ms


def test_a_new_follower_of_a_busy_log_catches_up(leader: Stage) -> None:
    """Newer entries are always on their way, so it never holds the last one."""
    for _ in range(3):
        leader.propose(b"x")
        leader.settle()
        leader.acknowledge(3, leader.log.last_index - 1)
        leader.answer_beats(100, 2)
    assert leader.clock.now - 300 <= at_end_ms(leader, 3) < leader.clock.now
