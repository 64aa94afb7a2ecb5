"""When the data of deleted topics is removed, and which of them can be restored."""

from __future__ import annotations

import asyncio
from functools import partial
from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest

from broker.io.ages import Ages
from broker.metadata.leaders import LeaderTable
from broker.metadata.operations.draft import ControllerPolicy
from broker.metadata.operations.operations import CreateTopics, DeleteTopics, NewTopic, Operation, TopicKey
from broker.node.administration.deleted_topics import CHECK_EVERY_MS, SPACE_SHOWN_MS, DeletedTopics
from broker.node.health.health import Health
from broker.node.health.problems import DEGRADED, Problem
from broker.refused import Refused
from broker.settings.broker import KEEP_DELETED
from tests.unit.metadata.support import leading, topic_id

KEEP_MS = 3_600_000
HOLDERS = {"a": (1, 2), "b": (2, 3), "c": (1, 3), "d": (2, 3)}


class Node:
    """Node 1 leads `__meta`; the topics a to d were deleted in this order, at the time 0."""

    def __init__(self) -> None:
        self.replica = leading(3, ControllerPolicy(keep_deleted_ms=lambda: KEEP_MS))
        self.now_ms = self.ahead_ms = 0
        self.problems: list[Problem] = []
        self.leaders = LeaderTable(1)
        for number, (name, replicas) in enumerate(HOLDERS.items(), 1):
            self.replica.run(CreateTopics((NewTopic(name, assignments={0: replicas}, topic_id=topic_id(number)),)))
            for partition in self.replica.machine.image.topics[name].partitions:
                self.leaders.set(partition.group_id, 1, replicas[0], replicas)
            self.replica.run(DeleteTopics((TopicKey(name),)))
        base: Any = SimpleNamespace(
            image=lambda: self.replica.machine.image,
            machine=SimpleNamespace(serving=True),
            controller=SimpleNamespace(submit=self.submit),
            leaders=self.leaders,
            clock=SimpleNamespace(now_ms=count(0, 1000).__next__),
            wall_time_ms=lambda: self.now_ms,
            time=SimpleNamespace(ages=lambda: Ages(self.now_ms)),
            settings={KEEP_DELETED: KEEP_MS},
            tasks=SimpleNamespace(spawn=lambda work: asyncio.get_running_loop().create_task(work)),
        )
        health: Any = SimpleNamespace(problems=lambda: self.problems)
        health.short_of_disk = partial(Health.short_of_disk, health)
        self.topics = DeletedTopics(base, health)

    async def submit(self, operation: Operation, timeout_ms: int) -> None:
        self.replica.run(operation).raise_error()

    async def after(self, ms: int) -> list[str]:
        """Let time pass. Returns the topics that can still be restored."""
        end_ms = self.now_ms + ms
        while self.now_ms < end_ms:
            self.now_ms = min(end_ms, self.now_ms + CHECK_EVERY_MS)
            self.topics.run(self.now_ms)
            await asyncio.sleep(0)
            await asyncio.sleep(0)
        return [one["topic"] for one in self.topics.listed()]


async def test_a_short_disk_takes_only_topics_that_are_on_it_until_their_space_shows() -> None:
    node = Node()
    node.problems = [Problem("disk_nearly_full", DEGRADED, "the disk is nearly full", "", 3)]
    assert await node.after(CHECK_EVERY_MS) == ["a", "c", "d"]
    assert await node.after(SPACE_SHOWN_MS - CHECK_EVERY_MS) == ["a", "c", "d"]
    assert await node.after(CHECK_EVERY_MS) == ["a", "d"]
    assert await node.after(10 * SPACE_SHOWN_MS) == ["a"], "its data is on other disks"


async def test_the_time_ends_for_all() -> None:
    node = Node()
    assert await node.after(KEEP_MS - CHECK_EVERY_MS) == list(HOLDERS)
    assert await node.after(CHECK_EVERY_MS) == []


async def test_partitions_whose_replicas_are_gone_are_named() -> None:
    node = Node()
    node.leaders.node_gone(2)
    assert (await node.topics.restore("b", ""))["without_leader"] == [0]
    assert (await node.topics.restore("a", "")) == {"topic": "a", "topic_id": topic_id(1).hex(), "partitions": 1, "without_leader": []}


async def test_a_partition_that_is_electing_its_leader_is_not_named():
    node = Node()
    node.leaders.node_gone(2)
    restoring = asyncio.create_task(node.topics.restore("b", ""))
    while "b" not in node.replica.machine.image.topics:
        await asyncio.sleep(0)
    await asyncio.sleep(0)
    assert not restoring.done()
    node.leaders.set(node.replica.machine.image.topics["b"].partitions[0].group_id, 2, 3, (3,))
    assert (await restoring)["without_leader"] == []


async def test_what_to_do_if_there_is_nothing_to_restore() -> None:
    with pytest.raises(Refused) as refused:
        await Node().topics.restore("other", "")
    assert KEEP_DELETED in refused.value.hint
