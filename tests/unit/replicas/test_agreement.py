"""The leader finds out which tombstones all replicas can remove."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from broker.partition.config import TopicConfig
from broker.replicas.agreement import INTERVAL_MS, Agreement
from raft.core.replica_id import node_of
from wal.entry import GroupId

GROUP = GroupId(bytes(20))


class Replicas:
    """Three nodes, each with an `Agreement` and a stand-in for the group. Node 1 leads. `ends`: how far each log is compacted."""

    def __init__(self, *ends: int) -> None:
        self.lost: set[int] = set()
        self.asked = 0
        self.nodes: dict[int, Agreement] = {}
        self.groups: dict[int, Any] = {}
        self.tasks: list[asyncio.Task[None]] = []
        members = frozenset(ids := range(1, 4))
        assert [node_of(node) for node in ids] == [1, 2, 3]
        for node, end in zip(ids, ends, strict=True):
            core = SimpleNamespace(membership=SimpleNamespace(members=members), replica=node)
            log = SimpleNamespace(rewritten_offset=end, quarantined="")
            self.groups[node] = SimpleNamespace(
                group_id=GROUP, name="topic-0", log=log, core=core, term=5, serving=node == 1, lease_valid=lambda: True
            )
            tasks = SimpleNamespace(spawn=lambda work: self.tasks.append(asyncio.ensure_future(work)))
            self.nodes[node] = Agreement(SimpleNamespace(groups={GROUP: self.groups[node]}), self, tasks, lambda _: members)  # type: ignore[arg-type]

    async def call(self, node: int, method: str, payload: bytes, timeout_ms: int) -> bytes:
        self.asked += 1
        if node in self.lost:
            raise OSError("no response")
        return await self.nodes[node].serve(1, payload)

    async def round(self) -> list[int]:
        """Run one round on all nodes; returns the offset that each knows."""
        partitions: Any = {GROUP: SimpleNamespace(config=TopicConfig(compacted=True))}
        for agreement in self.nodes.values():
            agreement.run(agreement._next_ms + INTERVAL_MS, partitions)
        await asyncio.gather(*self.tasks)
        self.tasks.clear()
        return [agreement.removable.get(GROUP, 0) for agreement in self.nodes.values()]


async def test_the_smallest_offset_counts_on_all_replicas() -> None:
    replicas = Replicas(50, 30, 40)
    assert await replicas.round() == [30, 30, 30]
    replicas.groups[2].log.rewritten_offset = 60
    assert await replicas.round() == [40, 40, 40]


async def test_nobody_is_asked_while_the_leader_has_compacted_nothing_new() -> None:
    replicas = Replicas(0, 30, 40)
    assert await replicas.round() == [0, 0, 0] and replicas.asked == 0


async def test_a_replica_that_starts_again_changes_nothing() -> None:
    replicas = Replicas(50, 30, 40)
    await replicas.round()
    replicas.groups[2].log.rewritten_offset = 0
    assert await replicas.round() == [30, 30, 30], "what no replica has cannot come back"


async def test_without_a_response_nothing_changes_until_the_next_round() -> None:
    replicas = Replicas(50, 30, 40)
    replicas.lost = {3}
    assert await replicas.round() == [0, 0, 0]
    replicas.lost = set()
    assert await replicas.round() == [30, 30, 30]


async def test_nothing_is_agreed_while_a_removed_replica_may_return() -> None:
    replicas = Replicas(50, 40, 30)
    replicas.groups[1].core.membership.members -= {3}
    assert await replicas.round() == [0, 0, 0]
    replicas.groups[1].core.membership.members |= {3}
    assert await replicas.round() == [30, 30, 30]


@pytest.mark.parametrize("change", ["term", "members", "lease"])
async def test_a_change_while_the_replicas_are_asked_voids_the_round(change: str) -> None:
    replicas = Replicas(50, 30, 40)
    group, serve = replicas.groups[1], replicas.nodes[3].serve

    async def changing(sender: int, payload: bytes) -> bytes:
        if change == "term":
            group.term = 6
        elif change == "members":
            group.core.membership.members |= {4}
        else:
            group.lease_valid = lambda: False
        return await serve(sender, payload)

    replicas.nodes[3] = SimpleNamespace(serve=changing, run=lambda *_: None, _next_ms=0, removable={})  # type: ignore[assignment]
    assert await replicas.round() == [0, 0, 0]
