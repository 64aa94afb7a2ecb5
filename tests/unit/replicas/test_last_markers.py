"""The last marker of an expired producer leaves a compacted log when no reader can need it. Real logs, compaction and agreement."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from crc32c import crc32c

from broker.partition.cleaning import cleaner, last_markers
from broker.partition.state import ExpireProducers, encode_command
from broker.replicas.agreement import INTERVAL_MS, METHOD_MARKERS, Agreement
from chronik._kafka.records.batch import TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.control import Marker
from chronik._kafka.records.reader import Record
from raft.api import Proposal
from tests.unit.replicas.compacted import GROUP, Inside, Node
from wal.entry import EntryKind

DAY_MS = 86_400_000


class Replicas:
    """Each node writes the same log by itself. For the agreement, node 1 leads. `older`: nodes that do not know the question about markers."""

    def __init__(self, count: int = 3) -> None:
        voters = tuple(range(1, count + 1))
        self.nodes = {one: Node(voters=voters, min_cleanable_ratio=0.0, delete_retention_ms=DAY_MS) for one in voters}
        self.older: set[int] = set()
        self.members = frozenset(voters)
        self.groups = {one: self._group(one) for one in voters}
        self.agreements = {one: self._agreement(one) for one in voters}
        self._now_ms = 0

    def _group(self, number: int) -> Any:
        core = SimpleNamespace(membership=self, replica=number)
        log = self.nodes[number].group.log
        return SimpleNamespace(group_id=GROUP, name="topic-0", log=log, core=core, term=5, leader=1, serving=number == 1, lease_valid=lambda: True)

    def _agreement(self, number: int) -> Agreement:
        node = self.nodes[number]
        agreement = Agreement(SimpleNamespace(groups={GROUP: self.groups[number]}), self, self, lambda _: node.holders)
        agreement.removable = node.removable
        agreement.last_markers = node.last_markers
        return agreement

    def spawn(self, work) -> None:
        with pytest.raises(StopIteration):
            work.send(None)

    async def call(self, node: int, method: str, payload: bytes, timeout_ms: int) -> bytes:
        if method != METHOD_MARKERS:
            return await self.agreements[node].serve(0, payload)
        if node in self.older:
            raise OSError("unknown method")
        return await self.agreements[node].serve_markers(0, payload)

    def transact(self, producer_id: int, key: bytes, commit: bool = True, expires: bool = True) -> int:
        """Returns the offset of the marker."""
        for node in self.nodes.values():
            made = build_batch([Record(0, node.wall_ms, key, b"v")], producer=(producer_id, 0, 0), attributes=TRANSACTIONAL_BIT)
            node.partition.append_transactional(memoryview(made), -1, "tx", True, lambda result: None)
            node.add_pending()
            node.partition.append_marker(Marker(producer_id, 0, 1, commit), lambda result: None)
            node.add_pending()
            if expires:
                command = encode_command(ExpireProducers((producer_id,)))
                node.add(Proposal(EntryKind.COMMAND, (command,), len(command), crc32c(command), 0))
        return self.nodes[1].partition.high_watermark - 1

    def live(self, rounds: int, key: bytes = b"a", idle: int = 0, pause_ms: int = DAY_MS) -> None:
        """In each round all nodes get a record, all but `idle` compact, and they try to agree."""
        for _ in range(rounds):
            for number, node in self.nodes.items():
                node.produce((key, b"plain"))
                node.roll()
                if number != idle:
                    node.clean()
            self.agree()
            for node in self.nodes.values():
                node.wall_ms += DAY_MS
                node.timers.advance(pause_ms)

    def agree(self) -> None:
        self._now_ms += INTERVAL_MS
        for number, agreement in self.agreements.items():
            agreement.run(self._now_ms, {GROUP: self.nodes[number].partition})

    def markers(self) -> list[set[int]]:
        return [node.markers() for node in self.nodes.values()]


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("in_helper", [False, True])
def test_only_the_markers_of_records_and_of_active_producers_stay(count, in_helper, monkeypatch):
    if in_helper:
        monkeypatch.setattr(Node, "start_helper", Inside)
        monkeypatch.setattr(cleaner, "HELPER_BYTES", 0)
    replicas = Replicas(count)
    replicas.transact(7, b"a")
    replicas.transact(8, b"b", commit=False)
    staying = {replicas.transact(9, b"kept"), replicas.transact(10, b"a", expires=False)}
    replicas.live(4)
    assert replicas.markers() == [staying] * count
    assert not any(node.partition.producers.transactions.aborted for node in replicas.nodes.values())


def test_a_marker_stays_while_another_replica_has_its_record():
    """The marker is far below the offset up to which tombstones may go. A new replica could get the record from node 3, and the rest from node 1."""
    replicas = Replicas()
    marker = replicas.transact(7, b"late")
    replicas.live(3)
    assert replicas.nodes[1].removable[GROUP] > marker
    replicas.live(4, key=b"late", idle=3)
    assert replicas.markers() == [{marker}] * 3
    replicas.live(3)
    assert replicas.markers() == [set()] * 3


def test_a_marker_outlasts_its_last_record_by_delete_retention_ms():
    """A mirror or a backup may have read the record just before it went."""
    replicas = Replicas()
    marker = replicas.transact(7, b"late")
    replicas.live(3)
    replicas.live(4, key=b"late", pause_ms=0)
    assert replicas.markers() == [{marker}] * 3
    replicas.live(2)
    assert replicas.markers() == [set()] * 3


@pytest.mark.parametrize("older", [1, 3])
def test_a_node_of_an_older_release_keeps_the_markers_on_the_others(older):
    replicas = Replicas()
    marker = replicas.transact(7, b"a")
    replicas.older = {older}
    replicas.live(4)
    assert replicas.nodes[2].markers() == {marker}
    replicas.older = set()
    replicas.live(2)
    assert replicas.markers() == [set()] * 3


@pytest.mark.parametrize("obstacle", ["replica that may return", "lease", "checkpoint", "replaced log"])
def test_nothing_is_agreed_despite(obstacle):
    replicas = Replicas()
    replicas.transact(7, b"a")
    replicas.older = {3}
    replicas.live(2)
    replicas.older = set()
    if obstacle == "replica that may return":
        replicas.members -= {3}
    elif obstacle == "lease":
        replicas.groups[1].lease_valid = lambda: False
    elif obstacle == "checkpoint":
        replicas.groups[3].log.rewritten_offset -= 1
    else:
        replicas.groups[3].log.incarnation += 1
    replicas.agree()
    assert not any(node.last_markers[GROUP].due(0) for node in replicas.nodes.values())
    assert replicas.nodes[1].last_markers[GROUP].has_question


def test_more_markers_than_one_question_holds(monkeypatch):
    monkeypatch.setattr(last_markers, "ASKED_MAX", 2)
    replicas = Replicas()
    for producer_id in range(5):
        replicas.transact(producer_id, b"a")
    replicas.live(1)
    replicas.agree()
    replicas.agree()
    replicas.live(2)
    assert replicas.markers() == [set()] * 3
