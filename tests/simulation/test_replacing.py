"""A node stays away in the simulator: its replicas are rebuilt on the others, which are killed and cut off meanwhile. Later it returns.

`CHRONIK_SIM_TASK_SEEDS` sets how many seeds run (1).
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any
from unittest.mock import patch

import pytest

from broker.metadata.operations.operations import ConfigChange, LimitTask, SetConfigs
from broker.metadata.tasks import DONE, REPLACE, RUNNING
from broker.settings.broker import BROKER_SETTINGS, MOVE_RATE, REPLACE_AFTER
from broker.settings.definition import Range
from tests.simulation.invariants import Broken
from tests.simulation.scheduler import SECOND_US
from tests.simulation.seeds import FIRST_SEED, SEEDS
from tests.simulation.whole.cluster import TOPICS
from tests.simulation.whole.operator import Operator
from tests.simulation.whole.process import Process

pytestmark = pytest.mark.slow

AFTER_MS = 4_000


class Absence(Operator):
    """`away`: the node that is away. `returns_early`: while its replicas are rebuilt."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.away = self.random.choice(list(self.cluster.nodes))
        self.returns_early = self.random.random() < 0.4

    def run(self) -> None:
        cluster = self.cluster
        self.scheduler.after_event = cluster.invariants.after_event
        try:
            for process in cluster.nodes.values():
                process.start()
            for name in TOPICS:
                cluster.administrator.create(name, 2)
            self._wait("all topics and nodes", lambda: len(cluster.topics) == len(TOPICS) and all(one.serving for one in cluster.nodes.values()))
            self._configure({REPLACE_AFTER: str(AFTER_MS), MOVE_RATE: "1000000"})
            self._cut_one_link()
            away = cluster.nodes[self.away]
            away.crash()
            self.kill_until_us = self.scheduler.now_us + 40 * SECOND_US
            self._kill_sometimes()
            self._wait("a task", lambda: self._tasks(RUNNING) or self._tasks(DONE))
            if self.returns_early:
                self._start_again(away, 4 * SECOND_US)
            else:
                self._change_limit()
                self._wait("other replicas", lambda: not self._held())
                self._wait("the end of the task", lambda: self._tasks(DONE) and not self._tasks(RUNNING))
                away.start()
            self._wait("the node", lambda: away.serving)
            self.kill_until_us = 0
            self._wait("the end of all tasks", lambda: not self._tasks(RUNNING))
            cluster._heal()
            self._wait("the end of all limits", lambda: not any(group.throttled for one in cluster.nodes.values() for group in one.groups.values()))
            cluster.check_records()
        finally:
            for process in cluster.nodes.values():
                process.clock.alive = False

    def _tasks(self, state: str) -> list[int]:
        return [task.task_id for task in self._image().tasks.values() if task.kind == REPLACE and task.state == state]

    def _held(self) -> list[str]:
        return [name for name, topic in self._image().topics.items() for one in topic.partitions if self.away in one.replicas]

    def _ask(self, operation: Any) -> None:
        async def work(process: Process) -> Any:
            return await process.node.base.controller.submit(operation, 5_000)  # type: ignore[union-attr]

        self.cluster.administrator.ask(work, lambda _: None)

    def _configure(self, settings: dict[str, str]) -> None:
        self._ask(SetConfigs(4, "", tuple(ConfigChange(key, value) for key, value in settings.items())))
        self._wait("the settings", lambda: self._image().broker_configs)

    def _change_limit(self) -> None:
        for task_id in self._tasks(RUNNING):
            self._ask(LimitTask(task_id, self.random.choice((1, 3)), self.random.choice((0, 2_000_000))))

    def _cut_one_link(self) -> None:
        """Two nodes do not reach each other, but others reach both: nothing may be replaced."""
        one, other = self.random.sample(sorted(self.cluster.nodes), 2)
        pairs = [(one, other), (other, one)]
        self.cluster.network.cuts.update(pairs)
        self.scheduler.run_until(self.scheduler.now_us + 3 * AFTER_MS * 1000)
        if tasks := self._image().tasks:
            raise Broken(f"ReplacedTooSoon: nodes {one} and {other} do not reach each other, but others do: {tasks}")
        self.cluster.network.cuts.subtract(pairs)

    def _kill_sometimes(self) -> None:
        process = self.random.choice([one for one in self.cluster.nodes.values() if one.id != self.away])
        others_serve = all(one.serving for one in self.cluster.nodes.values() if one is not process and one.id != self.away)
        if self.scheduler.now_us < self.kill_until_us and others_serve and process.clock.alive:
            self.cluster.counts["killed"] += 1
            process.crash(self.random.choice(("random", "none", "all")))
            self._start_again(process, 2 * SECOND_US)
        self.scheduler.at(self.random.randrange(4 * SECOND_US, 12 * SECOND_US), self._kill_sometimes)


def run(seed: int) -> Absence:
    absence = Absence(seed)
    sooner = replace(BROKER_SETTINGS[REPLACE_AFTER], valid=Range(AFTER_MS, off=-1))  # minutes take too long to simulate
    with patch.dict(BROKER_SETTINGS, {REPLACE_AFTER: sooner}):
        absence.run()
    return absence


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + SEEDS))
def test_replicas_are_rebuilt_although_more_nodes_are_killed(seed: int) -> None:
    absence = run(seed)
    assert absence.cluster.counts["killed"] and absence.cluster.counts["acknowledged"]
