"""Replicas tell each other how far their logs are compacted, before tombstones go."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from types import SimpleNamespace
from typing import Any

from broker.replicas.agreement import INTERVAL_MS, ROUNDS_MAX, Agreement
from raft.core.replica_id import replica_of
from wal.entry import GroupId, group_id

GROUP = group_id(b"t" * 16, 0)


class Node:
    """Node 1 leads all partitions; nodes 2 and 3 follow. `others` respond to it."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.others: dict[int, Node] = {}
        self.groups: dict[GroupId, Any] = {}
        self.running: list[Coroutine[Any, Any, None]] = []
        self.agreement = Agreement(SimpleNamespace(groups=self.groups), self, SimpleNamespace(spawn=self.running.append), lambda _: frozenset())  # type: ignore[arg-type]
        self.partitions: dict[GroupId, Any] = {}
        self.now = 0

    def add(self, rewritten_offset: int, group: GroupId = GROUP) -> None:
        membership = SimpleNamespace(members=frozenset(map(replica_of, (1, 2, 3))))
        core = SimpleNamespace(replica=replica_of(self.number), membership=membership)
        log = SimpleNamespace(rewritten_offset=rewritten_offset, quarantined="")
        leads = self.number == 1
        self.groups[group] = SimpleNamespace(group_id=group, name="t-0", term=1, serving=leads, core=core, log=log, lease_valid=lambda: leads)
        self.partitions[group] = SimpleNamespace(config=SimpleNamespace(compacted=True))

    async def call(self, node: int, method: str, payload: bytes, timeout_ms: int) -> bytes:
        if node not in self.others:
            raise ConnectionRefusedError
        return await self.others[node].agreement.serve(self.number, payload)

    def run(self) -> None:
        self.agreement.run(self.now, self.partitions)
        self.now += INTERVAL_MS
        for one in self.running:
            asyncio.run(one)
        self.running.clear()


def cluster() -> tuple[Node, Node, Node]:
    leader, second, third = Node(1), Node(2), Node(3)
    leader.others = {2: second, 3: third}
    return leader, second, third


def test_the_replica_that_is_behind_decides() -> None:
    nodes = cluster()
    for node, offset in zip(nodes, (90, 50, 70), strict=True):
        node.add(offset)
    nodes[0].run()
    assert [node.agreement.removable for node in nodes] == [{GROUP: 50}] * 3


def test_nothing_goes_while_a_replica_is_away_or_damaged() -> None:
    nodes = leader, second, third = cluster()
    for node in nodes:
        node.add(90)
    third.groups[GROUP].log.quarantined = "damaged"
    leader.run()
    del leader.others[3]
    leader.run()
    assert leader.agreement.removable == second.agreement.removable == {}


def test_partitions_that_cannot_advance_do_not_delay_others() -> None:
    nodes = cluster()
    for number in range(3 * ROUNDS_MAX):
        for node in nodes:
            node.add(90 if node is nodes[0] or number == ROUNDS_MAX + 5 else 0, group_id(b"t" * 16, number))
    for _ in range(4):
        nodes[0].run()
    assert nodes[0].agreement.removable == {group_id(b"t" * 16, ROUNDS_MAX + 5): 90}
