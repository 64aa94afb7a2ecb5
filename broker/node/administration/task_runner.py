"""Carries out the tasks of `metadata.tasks`: starts moves, some at a time, and restarts nodes, one after the other.

Runs on the leader of `__meta`. Keeps nothing that a new leader needs: each step follows from the metadata image, and a step that is repeated changes
nothing. Loop thread only.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial

from broker.io.tasks import OneAtATime
from broker.metadata.image import MetadataImage, TaskImage
from broker.metadata.operations.operations import BeginMoves, EndTask
from broker.metadata.planning.balance import moves_away, plan_without
from broker.metadata.planning.reconciler import TransferLeader
from broker.metadata.records import PartitionMove
from broker.metadata.tasks import (
    AT_A_TIME,
    DECOMMISSION,
    DONE,
    FAILED,
    REPLACE,
    RESTART,
    RUNNING,
    Step,
    not_restarted,
    partition_of,
    running_task,
    step_of,
)
from broker.node.health.problems import partition_problems
from broker.node.health.restart_watch import RestartWatch
from broker.node.parts.base import NodeBase
from broker.node.parts.member import Member
from broker.node.parts.progress import Progress
from broker.replicas.group_views import alive_nodes, view_of
from chronik._base.correlation import correlated, id_of_task
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._values.count import named
from raft.core.replica_id import node_of
from wal.entry import META_GROUP

log = logging.getLogger("chronik_cluster")

METHOD_UNSETTLED = "node.unsettled"
METHOD_RESTART = "node.restart"
CALL_TIMEOUT_MS = 3_000
CHANGE_TIMEOUT_MS = 30_000
UNSETTLED_TEXT_MAX = 300


def limit_text(task: TaskImage) -> str:
    """The limits that somebody has chosen."""
    limits = [f"{task.at_a_time} at a time"] if task.at_a_time != AT_A_TIME else []
    limits += [f"{task.bytes_per_second / 1_000_000:.3g} MB/s from and to each node"] if task.bytes_per_second else []
    return f"; at most {', '.join(limits)}" if limits else ""


class TaskRunner:
    """`notes`: what each running task is doing or waiting for, by task id. Health reports carry it to all nodes. `restart()`: restarts this node."""

    def __init__(self, base: NodeBase, progress: Progress, member: Member, notes: dict[int, str], restart: Callable[[], None]) -> None:
        self._base = base
        self._progress = progress
        self._member = member
        self._notes = notes
        self._restart = restart
        self.watch: RestartWatch | None = None  # in real processes
        self._advancing = OneAtATime(base.tasks.spawn)
        base.links.serve(METHOD_UNSETTLED, self._serve_unsettled)
        base.links.serve(METHOD_RESTART, self._serve_restart)

    def run(self, _now_ms: int) -> None:
        """Called about twice a second."""
        image = self._base.image()
        task = running_task(image) if self._base.machine.serving else None
        if task is None:
            self._notes.clear()
        else:
            self._advancing.maybe_start(partial(self._advance, image, task))

    async def _advance(self, image: MetadataImage, task: TaskImage) -> None:
        with correlated(id_of_task(task.task_id)):
            await self._take_step(image, task)

    async def _take_step(self, image: MetadataImage, task: TaskImage) -> None:
        """Take the next step of a task. Errors are noted, and the step is repeated."""
        try:
            note = await (self._restart_next(task) if task.kind == RESTART else self._move_next(image, task))
        except KafkaError as error:
            note = error.message
        except OSError as error:
            note = f"a node did not answer: {error or type(error).__name__}"
        if note and note != self._notes.get(task.task_id):
            log.info("Task %d, %s: %s", task.task_id, task.what, note)
        self._notes[task.task_id] = note

    async def _end(self, task: TaskImage, state: str, message: str = "") -> str:
        await self._base.controller.submit(EndTask(task.task_id, state, self._base.wall_time_ms(), message), CHANGE_TIMEOUT_MS)
        log.info("Task %d, %s: %s%s", task.task_id, task.what, state, f": {message}" if message else "")
        return ""

    # -- moves ------------------------------------------------------------------------------------------------------

    async def _move_next(self, image: MetadataImage, task: TaskImage) -> str:
        steps = [(step_of(image, move), move) for move in task.moves]
        moving = [move for step, move in steps if step is Step.MOVING]
        waiting = [move for step, move in steps if step is Step.WAITING]
        if not moving and not waiting and task.kind == DECOMMISSION and task.node_id in image.brokers:
            # What came meanwhile: topics that need all nodes, or moves by others.
            if moves_away(image, task.node_id):
                return f"moving the last partitions of node {task.node_id}"
            waiting = plan_without(image, task.node_id, alive_nodes(self._member.driver), self._base.machine.policy.unfit())
        begun = tuple(waiting[: max(0, task.at_a_time - len(moving))])
        if not moving and not begun:
            if task.kind == DECOMMISSION and task.node_id == self._base.node_id:
                return self._hand_over_metadata("the leader is to be removed")
            if task.kind == DECOMMISSION and self._may_vote(task.node_id):
                return f"waiting until the metadata can do without the vote of node {task.node_id}"
            return await self._end(task, DONE, f"run chronik rebalance when node {task.node_id} is back" if task.kind == REPLACE else "")
        result = await self._base.controller.submit(BeginMoves(task.task_id, begun), CHANGE_TIMEOUT_MS) if begun else None
        for item in result.items if result is not None else ():
            if item.error:
                text = f"{item.name}: {item.message}"
                return await self._end(task, FAILED, text) if item.error == ErrorCode.INVALID_REPLICA_ASSIGNMENT else text
        return self._moving_text(image, [*moving, *begun]) + limit_text(task)

    def _may_vote(self, node: int) -> bool:
        """`reconciler.plan_meta` takes the vote of a drained node. A change that is not committed may be lost."""
        group = self._member.meta_group
        return group.changing_membership or node in map(node_of, group.core.membership.voters)

    def _moving_text(self, image: MetadataImage, moves: Sequence[PartitionMove]) -> str:
        """Names the partitions, and nodes that do not respond although replicas move to them."""
        names = [f"{image.topics_by_id[move.topic_id].name}-{move.partition}" for move in moves if partition_of(image, move) is not None]
        silent = {node for move in moves for node in move.replicas} - alive_nodes(self._member.driver)
        return f"moving {named(names)}" + (f"; node {min(silent)} does not respond" if silent else "")

    # -- restarts ---------------------------------------------------------------------------------------------------

    async def _restart_next(self, task: TaskImage) -> str:
        """Restart the next node when the whole cluster can do without it. This node is the last one: another leader restarts it."""
        why = await self._unsettled(self._base.image())
        if why:
            return f"waiting: {why}"
        image, here = self._base.image(), self._base.node_id  # asking took time: the node may have restarted, or the task may have been cancelled
        left = not_restarted(image, task)
        if image.tasks[task.task_id].state != RUNNING:
            return ""
        if not left:
            return await self._end(task, DONE)
        node = next((node for node in left if node != here), here)
        if node == here:
            return self._hand_over_metadata("the leader is restarted next")
        refusal = await self._base.links.call(node, METHOD_RESTART, dict(task.restarts)[node].to_bytes(8, "big"), CALL_TIMEOUT_MS)
        return f"waiting: {refusal.decode()}" if refusal else f"restarting node {node}"

    def _hand_over_metadata(self, reason: str) -> str:
        """The new leader goes on with the task."""
        here = self._base.node_id
        others = {node_of(replica) for replica in self._member.meta_group.core.membership.voters} & alive_nodes(self._member.driver) - {here}
        if not others:
            return "waiting for another node that can lead the metadata"
        self._member.leadership.carry_out(TransferLeader(META_GROUP, here, min(others), reason))
        return "handing over the metadata"

    async def _unsettled(self, image: MetadataImage) -> str:
        """Why no node may be stopped now, "" if one may: every node serves, and every replica has everything."""
        alive = alive_nodes(self._member.driver)
        for node in image.brokers:
            if node not in alive:
                return f"node {node} does not respond; see its log"
        if problems := partition_problems(image, self._base.leaders):
            return problems[0].reason
        for node in image.brokers:
            if node == self._base.node_id:
                text = self._own_unsettled()
            else:
                text = (await self._base.links.call(node, METHOD_UNSETTLED, b"", CALL_TIMEOUT_MS)).decode()
            if text:
                return text
        return ""

    def _own_unsettled(self) -> str:
        """The same for this node and the groups that it leads."""
        if self._progress.stage != "ready":
            return f"node {self._base.node_id} is {self._progress.stage.replace('_', ' ')}"
        behind: set[int] = set()
        for group in self._member.driver.groups.values():
            if group.serving and group.group_id not in self._member.replicas.hidden:  # nobody repairs or moves replicas of deleted topics
                view = view_of(group)
                behind.update(map(node_of, view.voters - view.caught_up))
        return f"node {min(behind)} is catching up" if behind else ""

    async def _serve_unsettled(self, _sender: int, _payload: bytes) -> bytes:
        return self._own_unsettled()[:UNSETTLED_TEXT_MAX].encode()

    async def _serve_restart(self, sender: int, payload: bytes) -> bytes:
        """`payload`: incarnation of the process that must end, so that a request that arrives late does not end its successor.

        Returns why this node stays, or nothing.
        """
        if self._base.incarnation <= int.from_bytes(payload, "big"):
            if self.watch is not None and await self.watch.would_fail():
                return f"node {self._base.node_id} would not start again; see its log and its health".encode()
            log.info("Node %d requests a restart of this node", sender)
            self._restart()
        return b""
