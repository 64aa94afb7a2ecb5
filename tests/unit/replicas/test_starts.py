"""The state that a follower behind the log start receives from its leader."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from broker.metadata.replication.membership import own_replica
from broker.partition.observer import join_state
from broker.partition.state import StateEncoder, empty_state
from broker.replicas import starts
from broker.replicas.starts import SENDING_MAX, STATE_BYTES_MAX, LogStarts, keep_member
from chronik._base.errors import DamageError, TemporaryError
from raft.core.membership import Membership, decode, encode
from raft.core.replica_id import replica_of
from wal.api import StartState
from wal.entry import META_GROUP, GroupId, group_id
from wal.frame import pack_state

GROUP = group_id(b"t" * 16, 3)
GROUPS = [group_id(b"t" * 16, number) for number in range(10)]
VOTERS = encode(Membership(frozenset({1, replica_of(2, 1), 3})))
STATE = StartState(40, 2, 90, VOTERS, join_state(StateEncoder().encode(empty_state()), b"state" * 100))


class Job:
    def __init__(self, found: StartState | None) -> None:
        self.found = found


class Group:
    """A group whose log begins with `state`."""

    def __init__(self, group_id: GroupId = GROUP, state: StartState | None = STATE) -> None:
        self.group_id, self.name = group_id, "topic-3"
        self.reports: list[bool] = []
        self.refused: list[int] = []
        self.installed: list[tuple[Any, ...]] = []
        self.begun: list[Any] = []
        self.core = SimpleNamespace(report_snapshot=lambda _, ok: self.reports.append(ok), replica=replica_of(2, 1))
        self.log = SimpleNamespace(start_state_job=lambda: Job(state), start_segment=self.begun.append, quarantined="")
        self.reads: list[Any] = []

    def read(self, job: Job, done: Any, *, for_follower: bool) -> None:
        assert for_follower
        self.reads.append(done)

    def touch(self) -> None: ...

    def refuse_snapshot(self, index: int) -> None:
        self.refused.append(index)

    def install_snapshot(self, *state: Any) -> bool:
        self.installed.append(state)
        return True


class Node:
    """`sent`: (peer, group, index, term, done) of each transfer."""

    def __init__(self) -> None:
        driver: Any = SimpleNamespace(is_open=lambda _: True, groups=dict.fromkeys(GROUPS))
        meta: Any = SimpleNamespace(source=SimpleNamespace(open=lambda *_: "meta source"), receiver=SimpleNamespace(open=lambda *_: "meta receiver"))
        self.sent: list[tuple[Any, ...]] = []
        self.starts = LogStarts(driver, meta, lambda *what: self.sent.append(what))


def transfer(sender: Node, receiver: Node, flip: int = -1) -> None:
    """Carry the state of GROUP in small chunks. `flip`: position of a byte that changes on the way."""
    reader = sender.starts.source.open(GROUP, STATE.index, STATE.term)
    writer = receiver.starts.receiver.open(GROUP, STATE.index, STATE.term, reader.size)
    for position in range(0, reader.size, 100):
        chunk = bytearray(reader.read(position, 100))
        if position <= flip < position + 100:
            chunk[flip - position] ^= 1
        writer.write(position, chunk)
    reader.close()
    writer.finish()


def test_a_follower_installs_what_the_leader_has_at_its_log_start() -> None:
    leader, follower, group, behind = Node(), Node(), Group(), Group()
    leader.starts.send(group, 2)  # type: ignore[arg-type]
    group.reads.pop()(None)
    transfer(leader, follower)
    follower.starts.install(behind, STATE.index)  # type: ignore[arg-type]
    assert behind.installed == [(40, 2, VOTERS, 90, STATE.data)] and behind.begun == [(40, STATE.data)]
    (peer, group_id, index, term, done) = leader.sent.pop()
    assert (peer, group_id, index, term) == (2, GROUP, 40, 2)
    done(True)
    assert group.reports == [True]
    with pytest.raises(DamageError, match="no state"):
        leader.starts.source.open(GROUP, 40, 2)


def test_a_new_replica_keeps_its_id_if_the_state_is_older() -> None:
    """Node 2 has lost its disk. The state names its former replica, which may have voted and acknowledged entries."""
    old = encode(Membership(frozenset({1, 2, 3})))
    kept = keep_member(old, replica_of(2, 1))
    log: Any = SimpleNamespace(configurations=[(40, kept)])
    assert own_replica(log, 2) == replica_of(2, 1)
    assert decode(kept) == Membership(frozenset({1, 2, 3}), frozenset({replica_of(2, 1)}))
    assert keep_member(kept, replica_of(2, 1)) is kept


def test_a_state_for_a_replica_that_is_closed_meanwhile_takes_no_memory() -> None:
    follower = Node()
    writer = follower.starts.receiver.open(GROUP, STATE.index, STATE.term, 1000)
    writer.write(0, pack_state(STATE, GROUP))
    follower.starts.receiver.groups.pop(GROUP)  # type: ignore[attr-defined]
    with pytest.raises(TemporaryError, match="closed"):
        writer.finish()
    assert not follower.starts.receiver.states


@pytest.mark.parametrize("flip", [3, 30, 64, 200])
def test_a_state_that_is_damaged_on_the_way_is_refused(flip: int) -> None:
    leader, follower, group, behind = Node(), Node(), Group(), Group()
    leader.starts.send(group, 2)  # type: ignore[arg-type]
    group.reads.pop()(None)
    with pytest.raises(DamageError, match="damaged"):
        transfer(leader, follower, flip)
    follower.starts.install(behind, 40)  # type: ignore[arg-type]
    assert behind.installed == [] and behind.refused == [40], "the leader has to send it again"


def test_a_failed_read_ends_the_request() -> None:
    node, group, missing = Node(), Group(), Group(state=None)
    for one, error in ((group, OSError("no descriptors")), (missing, None)):
        node.starts.send(one, 2)  # type: ignore[arg-type]
        one.reads.pop()(error)
        assert one.reports == [False] and node.sent == []
    node.starts.send(group, 2)  # type: ignore[arg-type]
    group.reads.pop()(None)
    assert len(node.sent) == 1


def test_only_some_states_are_sent_at_a_time() -> None:
    node = Node()
    groups = [Group(group_id(b"t" * 16, number)) for number in range(SENDING_MAX + 1)]
    for group in groups:
        node.starts.send(group, 2)  # type: ignore[arg-type]
    assert [group.reports for group in groups] == [[]] * SENDING_MAX + [[False]]
    groups[0].reads.pop()(None)
    node.sent.pop()[-1](True)
    node.starts.send(groups[-1], 2)  # type: ignore[arg-type]
    assert groups[-1].reads


def test_the_memory_for_received_states_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(starts, "RECEIVING_BYTES_MAX", 5000)
    receiver = Node().starts.receiver
    with pytest.raises(DamageError, match="exceeds the limit"):
        receiver.open(GROUP, 1, 1, STATE_BYTES_MAX + 1)
    writer = receiver.open(GROUP, 1, 1, 8000)
    with pytest.raises(TemporaryError, match="retry"):
        receiver.open(group_id(b"t" * 16, 4), 1, 1, 100)
    with pytest.raises(TemporaryError, match="does not have the replica"):
        receiver.open(group_id(b"x" * 16, 4), 1, 1, 100)
    writer.abort()
    assert receiver.open(group_id(b"t" * 16, 4), 1, 1, 100)


def test_snapshots_of_the_metadata_use_the_same_transfers() -> None:
    node = Node().starts
    assert (node.source.open(META_GROUP, 1, 1), node.receiver.open(META_GROUP, 1, 1, 1 << 40)) == ("meta source", "meta receiver")


def test_aborted_transactions_before_the_log_start_are_not_sent() -> None:
    old = empty_state()
    for number in range(40):
        old.transactions.aborted.add(7, 2 * number, 2 * number + 1, 2 * number + 2)
    leader, follower, group = Node(), Node(), Group(state=STATE._replace(data=join_state(StateEncoder().encode(old), b"state" * 100)))
    leader.starts.send(group, 2)  # type: ignore[arg-type]
    group.reads.pop()(None)
    transfer(leader, follower)
    assert follower.starts.receiver.states[GROUP] == STATE
