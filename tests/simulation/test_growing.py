"""Whole nodes in the simulator: a cluster forms, grows and shrinks while its nodes are killed. A plain model says how many replicas each topic has.

`CHRONIK_SIM_TASK_SEEDS` sets how many seeds run (1).
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any
from unittest.mock import patch

import pytest

from broker.config import NodeConfig
from broker.metadata.operations import reassignments
from broker.metadata.operations.operations import NewTopic
from broker.metadata.tasks import DECOMMISSION
from broker.node.joining import Joining
from broker.settings.broker import DEFAULT_FACTOR
from tests.simulation.invariants import Broken
from tests.simulation.scheduler import SECOND_US
from tests.simulation.seeds import FIRST_SEED, SEEDS
from tests.simulation.whole.cluster import TOPICS, WholeCluster
from tests.simulation.whole.operator import KILLS_US, Operator
from tests.simulation.whole.process import Process

pytestmark = pytest.mark.slow

CALM_US = 8 * SECOND_US
"""Longer than the cluster waits before it adds replicas."""


def _without_factor(config: NodeConfig) -> NodeConfig:
    return replace(config, kafka={name: text for name, text in config.kafka.items() if name != DEFAULT_FACTOR})


class Growth(Operator):
    """A cluster that begins with one node. `model`: the number of replicas that somebody has named for each topic, or None."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.cluster.seeds = (1,)
        self.waiting = [self.cluster.nodes.pop(node) for node in sorted(self.cluster.nodes)]
        self.cluster.network.nodes = {process.id: process for process in self.waiting}  # type: ignore[misc]
        self.model: dict[str, int | None] = {}

    def run(self) -> None:
        cluster = self.cluster
        self.scheduler.after_event = cluster.invariants.after_event
        default, named, moved = TOPICS
        try:
            self._add_node()
            self._create(default, None)
            self._create(named, 1)
            self._create(moved, None)
            self._kill_sometimes()
            moves_at = self.random.choice((2, 3))
            while len(cluster.nodes) < 3:
                self._add_node()
                if len(cluster.nodes) == moves_at:
                    self._move(moved)
                if self.random.random() < 0.5:  # otherwise the next node joins in the middle of it all
                    self._check_model()
            self._check_model()
            self._carry_out(DECOMMISSION)
            self._check_model()
            self._add_node()
            self._check_model()
            cluster._heal()
            cluster.check_records()
        finally:
            for process in cluster.nodes.values():
                process.clock.alive = False

    def _add_node(self) -> None:
        process = self.waiting.pop(0)
        process.configure = _without_factor
        self.cluster.seeds = (min(self.cluster.nodes, default=process.id),)
        self.cluster.nodes[process.id] = process
        process.start()
        self._wait(f"node {process.id}", lambda: process.serving)
        self.kill_until_us = self.scheduler.now_us + KILLS_US if self.model else 0

    def _create(self, name: str, factor: int | None) -> None:
        async def work(process: Process) -> Any:
            return await process.node.base.controller.create_topics([NewTopic(name, 2, factor or -1)], 5_000, False)  # type: ignore[union-attr]

        self.cluster.administrator.ask(work, lambda _: None)
        self._wait(f"topic {name}", lambda: name in self._image().topics)
        self.cluster.produce(name, self._image().topics[name].topic_id, 2)
        self.model[name] = factor

    def _move(self, name: str) -> None:
        """The operator puts the topic on the newest node alone."""
        target = max(self.cluster.nodes)

        def is_moved() -> bool:
            if all(one.replicas == (target,) for one in self._image().topics[name].partitions):
                return True
            self.cluster.administrator.move(name, 2, [target])
            return False

        self._wait(f"the move of {name}", is_moved)
        self.model[name] = 1

    def _carry_out(self, kind: str) -> None:
        """No node is lost here, because two topics have one replica."""
        node = self.random.choice(sorted(self.cluster.nodes))
        self.cluster.nodes[node].retired = True
        self.kill_until_us = self.scheduler.now_us + KILLS_US
        self._start(kind, node, max(self._image().tasks, default=0))
        self._wait("the removal", lambda: node not in self._image().brokers)
        self.kill_until_us = 0
        self._wait("the removed node to end", lambda: not self.cluster.nodes[node].clock.alive)
        del self.cluster.nodes[node]

    def _differences(self) -> list[str]:
        topics, default = self._image().topics, min(3, len(self.cluster.nodes))
        partitions = ((name, factor or default, one) for name, factor in self.model.items() for one in topics[name].partitions)
        return [f"{name} has {one}, not {count} replicas" for name, count, one in partitions if len(one.replicas) != count or one.original]

    def _check_model(self) -> None:
        self.scheduler.run_until(self.scheduler.now_us + CALM_US)
        self.kill_until_us = 0
        self._wait("all nodes", lambda: all(process.serving for process in self.cluster.nodes.values()))
        self.scheduler.run_until(self.scheduler.now_us + CALM_US)
        self._wait("the end of all moves", lambda: not any(one.original for topic in self._image().topics.values() for one in topic.partitions))
        if found := self._differences():
            raise Broken(f"WrongReplicas: {found}")


def form(seed: int) -> None:
    """A seed dies just after the cluster was created, and the first node restarts meanwhile. Then the node that is ready first is lost for good."""
    cluster = WholeCluster(seed, nodes=3)
    cluster.seeds = (1, 2, 3)
    scheduler, nodes = cluster.scheduler, cluster.nodes
    scheduler.after_event = cluster.invariants.after_event

    def run_until(what: str, condition: Any) -> None:
        end_us = scheduler.now_us + 60 * SECOND_US
        while not condition():
            if scheduler.now_us > end_us:
                raise Broken(f"NoProgress: waiting for {what}")
            scheduler.run_until(scheduler.now_us + 500)

    def rest_unready() -> None:
        scheduler.run_until(scheduler.now_us + CALM_US)
        if any(process.serving for process in nodes.values()):
            raise Broken("ReadyTooSoon: a node serves while a seed is missing")

    try:
        for process in nodes.values():
            process.start()
        run_until("the cluster", lambda: nodes[1].up)
        absent = nodes[cluster.random.choice((2, 3))]
        absent.crash()
        rest_unready()
        nodes[1].crash()
        nodes[1].start()
        rest_unready()
        absent.start()
        run_until("a ready node", lambda: any(process.serving for process in nodes.values()))
        lost = next(process for process in nodes.values() if process.serving)
        lost.crash()
        cluster.administrator.create("orders", 1)
        run_until("a record", lambda: cluster.counts["acknowledged"] and all(one.serving for one in nodes.values() if one is not lost))
    finally:
        for process in nodes.values():
            process.clock.alive = False


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + SEEDS))
def test_only_topics_without_a_number_follow_the_nodes(seed: int) -> None:
    growth = Growth(seed)
    growth.run()
    assert growth.counts["killed"] and growth.counts["acknowledged"]


def test_the_model_notices_when_an_operators_choice_is_forgotten() -> None:
    with patch.object(reassignments, "mark_chosen"), pytest.raises(Broken, match="WrongReplicas"):
        Growth(FIRST_SEED).run()


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + SEEDS))
def test_a_new_cluster_that_is_ready_survives_the_loss_of_a_node(seed: int) -> None:
    form(seed)


def test_a_cluster_that_is_ready_without_its_voters_is_noticed() -> None:
    with patch.object(Joining, "wait_until_formed"), pytest.raises(Broken, match="ReadyTooSoon"):
        form(FIRST_SEED)
