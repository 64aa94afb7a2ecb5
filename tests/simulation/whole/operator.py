"""An operator of whole nodes under load, who moves partitions, restarts nodes and removes one, while any of them is killed."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

from broker.metadata.image import MetadataImage, TaskImage
from broker.metadata.operations.operations import CancelTask, StartTask
from broker.metadata.planning.balance import plan_balance, plan_without
from broker.metadata.records import PartitionMove
from broker.metadata.tasks import CANCELLED, DECOMMISSION, DONE, REASSIGN, REBALANCE, RESTART, RUNNING, partition_of
from chronik._kafka.errors import ErrorCode, KafkaError
from tests.simulation.invariants import Broken
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.cluster import STEP_US, TOPICS, WholeCluster
from tests.simulation.whole.process import Process

WAIT_US = 150 * SECOND_US
KILLS_US = 40 * SECOND_US
"""Nodes are killed for this long in each task, then the task must end."""
LATER = (ErrorCode.INVALID_UPDATE_VERSION, ErrorCode.REASSIGNMENT_IN_PROGRESS, ErrorCode.REQUEST_TIMED_OUT, ErrorCode.INVALID_REPLICATION_FACTOR)


class Operator:
    """Starts one task after the other. Invariant: at most one node is down at a time, so no task may fail."""

    def __init__(self, seed: int) -> None:
        self.cluster = cluster = WholeCluster(seed)
        self.random, self.scheduler = cluster.random, cluster.scheduler
        cluster.late, cluster.seeds = 0, (1, 2, 3)
        for node in range(1, 5):
            cluster.nodes.setdefault(node, Process(cluster, node))
        cluster.network.nodes = dict(cluster.nodes)  # type: ignore[arg-type]  # it still has messages for a node that is removed
        self.kill_until_us = 0
        self.lost = 0  # the node that never comes back
        self.ended: list[str] = []

    @property
    def counts(self) -> Counter[str]:
        return self.cluster.counts

    def run(self) -> None:
        cluster = self.cluster
        self.scheduler.after_event = cluster.invariants.after_event
        try:
            for process in cluster.nodes.values():
                process.start()
            for name in TOPICS:
                cluster.administrator.create(name, 2)
            self._wait("all topics and nodes", lambda: len(cluster.topics) == len(TOPICS) and all(one.serving for one in cluster.nodes.values()))
            self._kill_sometimes()
            self._restart_on_request()
            kinds = [REASSIGN, REBALANCE, RESTART]
            self.random.shuffle(kinds)
            for kind in (*kinds, DECOMMISSION):
                self._carry_out(kind)
            cluster._heal()
            cluster.check_records()
        finally:
            for process in cluster.nodes.values():
                process.clock.alive = False

    def _image(self) -> MetadataImage:
        return max((process.image for process in self.cluster.nodes.values()), key=lambda image: image.version)

    def _wait(self, what: str, condition: Callable[[], object]) -> None:
        end_us = self.scheduler.now_us + WAIT_US
        while not condition():
            if self.scheduler.now_us > end_us:
                raise Broken(f"NoProgress: waiting for {what}: {self._image().tasks}, {self.cluster.why_not_settled()}")
            self.scheduler.run_until(self.scheduler.now_us + STEP_US)

    # -- processes ------------------------------------------------------------------------------------------------

    def _kill_sometimes(self) -> None:
        process = self.random.choice(list(self.cluster.nodes.values()))
        others_serve = all(one.serving for one in self.cluster.nodes.values() if one is not process)
        if self.scheduler.now_us < self.kill_until_us and others_serve and process.clock.alive:
            self.cluster.counts["killed"] += 1
            process.crash(self.random.choice(("random", "none", "all")))
            self._start_again(process, 4 * SECOND_US)
        self.scheduler.at(self.random.randrange(SECOND_US // 2, 4 * SECOND_US), self._kill_sometimes)

    def _start_again(self, process: Process, within_us: int) -> None:
        """Unless it is lost or removed meanwhile."""

        def start() -> None:
            if process.id in self.cluster.nodes and process.id != self.lost:
                process.start()

        self.scheduler.at(self.random.randrange(10_000, within_us), start)

    def _restart_on_request(self) -> None:
        """As `cli.start` does it."""

        async def stop(process: Process) -> None:
            await process.node.stop()  # type: ignore[union-attr]
            self.cluster.counts["restarted"] += 1
            process.crash("all")
            self._start_again(process, SECOND_US)

        for process in self.cluster.nodes.values():
            if process.serving and process.node is not None and process.node.restart.is_set():
                process.clock.run(lambda one=process: one.begin(stop(one)))
        self.scheduler.at(100_000, self._restart_on_request)

    # -- tasks ----------------------------------------------------------------------------------------------------

    def _operation(self, kind: str, image: MetadataImage, node: int) -> StartTask:
        nodes, moves = sorted(image.brokers), []
        if kind == RESTART:
            return StartTask(kind, kind, 1, nodes=tuple(nodes))
        if kind == DECOMMISSION:
            return StartTask(kind, kind, 1, tuple(plan_without(image, node, nodes)), node)
        if kind == REBALANCE:
            moves = plan_balance(image, nodes, {})
        else:
            for topic in image.topics.values():
                for one in topic.partitions:
                    moves.append(PartitionMove(topic.topic_id, one.partition, one.replicas, tuple(self.random.sample(nodes, 3))))
        return StartTask(kind, kind, 1, tuple(moves), at_a_time=self.random.choice((1, 2, 10)))

    def _carry_out(self, kind: str) -> None:
        """Start a task, kill nodes meanwhile, cancel some. Raises Broken unless it ends as it must."""
        before, node = max(self._image().tasks, default=0), self.random.choice(list(self.cluster.nodes))
        if kind == DECOMMISSION:
            self.cluster.nodes[node].retired = True
            if self.random.random() < 0.5:  # a lost node can be removed in the same way
                self.lost = node
                self.cluster.nodes[node].crash()
        self.kill_until_us = self.scheduler.now_us + KILLS_US
        self._start(kind, node, before)
        self._wait(f"the start of {kind}", lambda: before + 1 in self._image().tasks)
        task = self._image().tasks[before + 1]
        if kind != DECOMMISSION and self.random.random() < 0.3:
            self.scheduler.at(self.random.randrange(1, 5 * SECOND_US), lambda: self._cancel(task.task_id))
        self._wait(f"the end of {kind}", lambda: self._image().tasks[task.task_id].state != RUNNING)
        state = self._image().tasks[task.task_id].state
        self.ended.append(state)
        if state not in (DONE, CANCELLED):
            raise Broken(f"TaskFailed: {self._image().tasks[task.task_id]}")
        if state == DONE:
            self._check(task, self._image())
        if kind == DECOMMISSION:
            self._wait("the removed node to end", lambda: not self.cluster.nodes[node].clock.alive)
            self.kill_until_us = 0
            del self.cluster.nodes[node]

    def _start(self, kind: str, node: int, before: int) -> None:
        async def work(process: Process) -> Any:
            return await process.node.base.controller.submit(self._operation(kind, process.image, node), 5_000)  # type: ignore[union-attr]

        def answered(result: Any) -> None:
            if before + 1 in self._image().tasks:
                return
            if not isinstance(result, KafkaError) or result.code not in LATER:
                raise Broken(f"TaskRefused: {kind}: {result}")
            self.scheduler.at(SECOND_US, lambda: self._start(kind, node, before))

        self.cluster.administrator.ask(work, answered)

    def _cancel(self, task_id: int) -> None:
        async def work(process: Process) -> Any:
            return await process.node.base.controller.submit(CancelTask(task_id, 2), 5_000)  # type: ignore[union-attr]

        def answered(result: Any) -> None:
            if isinstance(result, KafkaError) and result.code != ErrorCode.INVALID_REQUEST:  # it has ended
                self._cancel(task_id)

        self.cluster.administrator.ask(work, answered)

    def _check(self, task: TaskImage, image: MetadataImage) -> None:
        for move in task.moves:
            found = partition_of(image, move)
            if found is None or found.replicas != move.replicas:
                raise Broken(f"NotAsPlanned: {move}, but {found}")
        held = [one for topic in image.topics.values() for one in topic.partitions if task.node_id in (*one.replicas, *one.leaving)]
        if task.kind == DECOMMISSION and (held or task.node_id in image.brokers):
            raise Broken(f"NotRemoved: node {task.node_id} has {held}")
