"""Long work that operators request over the admin API: moving partitions, emptying and restarting nodes. Any node accepts it (`metadata.tasks`).

Each method returns JSON types, or raises `Refused`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from statistics import median_low
from typing import Any

import msgspec

from broker.metadata.image import MetadataImage, TaskImage
from broker.metadata.levels import LIMITS, TASKS
from broker.metadata.operations.draft import check_level
from broker.metadata.operations.operations import CancelTask, LimitTask, StartTask
from broker.metadata.planning.balance import Place, plan_balance, plan_without
from broker.metadata.records import PartitionMove
from broker.metadata.tasks import AT_A_TIME, DECOMMISSION, REASSIGN, REBALANCE, RESTART, RESTORE, RUNNING, default_rate, progress_of
from broker.node.administration.room import Room
from broker.node.health.health import Health
from broker.node.health.problems import nodes_text
from broker.node.parts.base import NodeBase
from broker.node.parts.local_tasks import TaskState
from broker.refused import Refused
from broker.replicas.loads import Loads
from chronik._base.correlation import id_of_task
from chronik._base.place import advice_for
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._values.count import named
from raft.core.replica_id import NO_NODE
from wal.entry import META_GROUP

log = logging.getLogger("chronik_cluster")

Json = Mapping[str, Any]

METHOD_SIZES = "node.sizes"
METHOD_LOADS = "node.loads"
METHOD_CANCEL = "node.cancel"
CALL_TIMEOUT_MS = 3_000
CHANGE_TIMEOUT_MS = 30_000
_CODES = {
    ErrorCode.REASSIGNMENT_IN_PROGRESS: ("task_running", "see /admin/tasks"),
    ErrorCode.INVALID_UPDATE_VERSION: ("plan_outdated", "make a new plan with dry_run"),
    ErrorCode.UNSUPPORTED_VERSION: ("older_version", "see docs/operations/upgrade.md"),
    ErrorCode.INVALID_REPLICATION_FACTOR: ("too_few_nodes", "add a node first, or reduce the replicas of these topics"),
    ErrorCode.BROKER_ID_NOT_REGISTERED: ("not_found", "see /admin/cluster/members"),
    ErrorCode.INVALID_REPLICA_ASSIGNMENT: ("invalid_request", "name members of the cluster, each once; see /admin/cluster/members"),
    ErrorCode.REQUEST_TIMED_OUT: ("timeout", "look at /admin/tasks before you try again"),
}


def refusal(error: KafkaError) -> Refused:
    code, hint = _CODES.get(error.code, ("refused", "see /health for the state of the cluster"))
    return Refused(code, error.message, hint)


def _state_of(image: MetadataImage, task: TaskImage, note: str, restores: Mapping[int, tuple[int, str]]) -> TaskState:
    done, total, unit = progress_of(image, task)
    if task.state == RUNNING and task.task_id in restores:
        restored, note = restores[task.task_id]
        done = min(restored, total)  # the markers of open transactions take further offsets
    message, rate = note if task.state == RUNNING else task.message, task.bytes_per_second or None
    return TaskState(str(task.task_id), task.what, unit, task.started_ms, task.ended_ms, task.state, done, total, message, task.at_a_time, rate)


class Movement:
    """Implements `admin_api.view.ClusterTasks`. A plan is a list of moves: topic, partition, current and new replicas, and size in bytes."""

    def __init__(self, base: NodeBase, health: Health, room: Room) -> None:
        self._base = base
        self._health = health
        self._room = room
        self.loads = Loads({})  # replaced when the node serves

    def serve(self) -> None:
        """Serve requests of other nodes."""

        async def sizes(_sender: int, _payload: bytes) -> bytes:
            return msgspec.msgpack.encode(self._own_sizes())

        async def loads(_sender: int, _payload: bytes) -> bytes:
            return msgspec.msgpack.encode(self.loads.rates(self._base.clock.now_ms()))

        async def cancel(_sender: int, id_: bytes) -> bytes:
            return msgspec.msgpack.encode(await self._health.local_tasks.cancel(id_.decode()))

        self._base.links.serve(METHOD_SIZES, sizes)
        self._base.links.serve(METHOD_LOADS, loads)
        self._base.links.serve(METHOD_CANCEL, cancel)

    # -- plans ------------------------------------------------------------------------------------------------------

    def _own_sizes(self) -> dict[bytes, int]:
        return {bytes(group): log.size_bytes for group, log in self._base.store.groups.items() if group != META_GROUP}

    async def _sizes(self) -> dict[Place, int]:
        return {place: max(sizes) for place, sizes in (await self._of_replicas(METHOD_SIZES, self._own_sizes())).items()}

    async def _loads(self) -> dict[Place, int]:
        """The median, because one replica may lag or catch up."""
        own = self.loads.rates(self._base.clock.now_ms())
        return {place: median_low(rates) for place, rates in (await self._of_replicas(METHOD_LOADS, own)).items()}

    async def _of_replicas(self, method: str, own: dict[bytes, int]) -> dict[Place, list[int]]:
        """A figure of each replica, from all nodes that respond."""
        answers = [own]
        for node in self._health.alive() - {self._base.node_id}:
            try:
                answers.append(msgspec.msgpack.decode(await self._base.links.call(node, method, b"", CALL_TIMEOUT_MS), type=dict[bytes, int]))
            except OSError, msgspec.MsgspecError:
                continue  # those of other replicas are as good
        found: dict[Place, list[int]] = {}
        for answer in answers:
            for group, figure in answer.items():
                found.setdefault((group[:16], int.from_bytes(group[16:], "big")), []).append(figure)
        return found

    async def _plan(self, image: MetadataImage, node: int | None) -> tuple[PartitionMove, ...]:
        """The moves that empty `node`, or those that balance the cluster."""
        alive = self._health.alive()
        unfit = self._health.unfit
        if node is not None:
            return tuple(plan_without(image, node, alive, unfit))
        sizes, loads = await self._sizes(), await self._loads()
        leader_of = self._base.leaders.leader_of
        led = {
            (topic.topic_id, one.partition) for topic in image.topics.values() for one in topic.partitions if leader_of(one.group_id)[0] != NO_NODE
        }
        # On a thread, because a plan for thousands of partitions takes a second.
        moves = await asyncio.to_thread(plan_balance, image, alive & image.brokers.keys(), sizes, loads, led)
        # An unfit node takes part in the plan, because moving replicas away is the remedy for its full disk.
        return tuple(move for move in moves if unfit.isdisjoint({*move.replicas} - {*move.current}))

    async def _shown(self, image: MetadataImage, moves: Sequence[PartitionMove]) -> Json:
        sizes = await self._sizes()
        rows = [
            {
                "topic": image.topics_by_id[move.topic_id].name,
                "partition": move.partition,
                "current": list(move.current),
                "replicas": list(move.replicas),
                "size_bytes": sizes.get((move.topic_id, move.partition), 0),
            }
            for move in moves
        ]
        return {"moves": rows}

    def _given(self, image: MetadataImage, plan: Sequence[Json]) -> tuple[PartitionMove, ...]:
        """Moves that the client sends. Without `current`, the replicas may be any."""
        moves = []
        for one in plan:
            partition = image.partition(one["topic"], one["partition"])
            if partition is None:
                raise Refused("not_found", f"there is no partition {one['topic']}-{one['partition']}", "see /admin/cluster/partitions")
            current, replicas = tuple(one.get("current") or partition.replicas), tuple(one["replicas"])
            moves.append(PartitionMove(image.topics[one["topic"]].topic_id, one["partition"], current, replicas))
        return tuple(moves)

    # -- starting tasks -----------------------------------------------------------------------------------------------

    def _image(self) -> MetadataImage:
        """Raises Refused if the metadata has no leader."""
        if self._health.leader_id() == NO_NODE:
            problem = next((one for one in self._health.problems() if one.code in ("no_leader", "joining")), None)
            raise Refused(
                "no_leader", problem.reason if problem else "the leader of the metadata is changing", problem.action if problem else "try again"
            )
        return self._base.image()

    async def _start(self, operation: StartTask) -> Json:
        try:
            check_level(self._base.image(), LIMITS if operation.bytes_per_second else TASKS)  # an older leader could not even read the operation
            result = await self._base.controller.submit(operation, CHANGE_TIMEOUT_MS)
        except KafkaError as error:
            raise refusal(error) from error
        log.info("Task %d has begun; its correlation id is %s", result.value, id_of_task(result.value))
        return self.task(str(result.value))

    async def _move(
        self, kind: str, what: str, moves: tuple[PartitionMove, ...], at_a_time: int, bytes_per_second: int | None, node: int = -1
    ) -> Json:
        rate = default_rate(self._base.settings) if bytes_per_second is None else bytes_per_second
        return await self._start(StartTask(kind, what, self._base.wall_time_ms(), moves, node, at_a_time=at_a_time, bytes_per_second=rate))

    def _node(self, image: MetadataImage, node: int) -> None:
        if node not in image.brokers:
            raise Refused("not_found", f"node {node} is not a member of this cluster", f"its nodes are {', '.join(map(str, sorted(image.brokers)))}")

    async def decommission(
        self, node: int, dry_run: bool, plan: Sequence[Json] | None = None, at_a_time: int = AT_A_TIME, bytes_per_second: int | None = None
    ) -> Json:
        """Move all replicas of a node away and remove it. Returns the task, or with `dry_run` the plan. `plan`: exactly these moves."""
        image = self._image()
        self._node(image, node)
        if not self._health.alive() & image.brokers.keys() - {node}:
            raise Refused("too_few_nodes", "no other node is running that could take over", "start or add another node first")
        try:
            moves = await self._plan(image, node) if plan is None else self._given(image, plan)
        except KafkaError as error:
            raise refusal(error) from error
        await self._room.check_moves(moves, at_a_time)
        if dry_run:
            return await self._shown(image, moves)
        return await self._move(DECOMMISSION, f"decommission node {node}", moves, at_a_time, bytes_per_second, node)

    async def rebalance(
        self, dry_run: bool, plan: Sequence[Json] | None = None, at_a_time: int = AT_A_TIME, bytes_per_second: int | None = None
    ) -> Json:
        """Give every node its share of replicas, data and leaders. Returns the task, or with `dry_run` the plan. `plan`: exactly these moves."""
        image = self._image()
        moves = await self._plan(image, None) if plan is None else self._given(image, plan)
        await self._room.check_moves(moves, at_a_time)
        if dry_run:
            return await self._shown(image, moves)
        return await self._move(REBALANCE, "rebalance", moves, at_a_time, bytes_per_second)

    async def reassign(self, plan: Sequence[Json], at_a_time: int = AT_A_TIME, bytes_per_second: int | None = None, dry_run: bool = False) -> Json:
        """Give partitions the replicas that the client names. Returns the task, or with `dry_run` the plan."""
        image = self._image()
        moves = self._given(image, plan)
        await self._room.check_moves(moves, at_a_time)
        if dry_run:
            return await self._shown(image, moves)
        names = named([f"{one['topic']}-{one['partition']}" for one in plan])
        return await self._move(REASSIGN, f"reassign {names}", moves, at_a_time, bytes_per_second)

    async def restart(self, nodes: Sequence[int] | None) -> Json:
        """Restart nodes (None: all) one after the other, each when the cluster can do without it. Returns the task."""
        image = self._image()
        chosen = sorted(image.brokers) if nodes is None else list(dict.fromkeys(nodes))
        for node in chosen:
            self._node(image, node)
        dead = image.brokers.keys() - self._health.alive()
        if dead:
            verb = "does" if len(dead) == 1 else "do"
            reason = f"{nodes_text(dead)} {verb} not respond; if another one stopped, clients would have to wait"
            raise Refused("node_down", reason, f"start {nodes_text(dead)}, or remove what is lost for good (docs/operations/disk-lost.md)")
        if len(image.brokers) < 3:
            reason = f"the cluster has {len(image.brokers)} nodes, and cannot work without one of them"
            command = advice_for(machine="systemctl restart chronik", container="docker restart CONTAINER", pod="kubectl delete pod POD")
            raise Refused("too_few_nodes", reason, f"restart the nodes with `{command}`; clients wait meanwhile")
        return await self._start(StartTask(RESTART, f"restart {nodes_text(chosen)}", self._base.wall_time_ms(), nodes=tuple(chosen)))

    # -- running tasks ------------------------------------------------------------------------------------------------

    def tasks(self) -> Sequence[Json]:
        """The running tasks and the last ones that ended: those of the cluster, then those of single nodes."""
        image, notes, now_ms = self._base.image(), self._health.task_notes(), self._base.wall_time_ms()
        restores = self._health.restores()
        stored = [_state_of(image, task, notes.get(task.task_id, ""), restores) for task in image.tasks.values()]
        return [task.shown(now_ms) for task in (*stored, *self._health.tasks_of_nodes())]

    def restores(self) -> Sequence[Json]:
        """The tasks that restore a topic."""
        ids = {str(task.task_id) for task in self._base.image().tasks.values() if task.kind == RESTORE}
        return [task for task in self.tasks() if task["id"] in ids]

    def task(self, id_: str) -> Json:
        found = next((task for task in self.tasks() if task["id"] == id_), None)
        if found is None:
            raise Refused("not_found", f"there is no task {id_}", "see /admin/tasks")
        return found

    async def cancel_task(self, id_: str) -> Json:
        """End a task. Moves that have begun are taken back."""
        node = self._running(id_)["node_id"]
        if node is None:
            return await self._change(id_, lambda task_id: CancelTask(task_id, self._base.wall_time_ms()))
        try:
            if node == self._base.node_id:
                state = await self._health.local_tasks.cancel(id_)
            else:
                state = msgspec.msgpack.decode(await self._base.links.call(node, METHOD_CANCEL, id_.encode(), CALL_TIMEOUT_MS), type=TaskState | None)
        except OSError as error:
            raise Refused("node_unreachable", f"node {node} does not respond: {error}", "try again; its tasks end when it stops") from error
        if state is None:
            raise Refused("not_found", f"task {id_} has ended with the process of node {node}", "see /admin/tasks")
        return state.shown(self._base.wall_time_ms())

    def _running(self, id_: str) -> Json:
        task = self.task(id_)
        if task["state"] != RUNNING:
            raise Refused("not_running", f"task {id_} is not running", "see /admin/tasks")
        return task

    async def limit_task(self, id_: str, at_a_time: int | None, bytes_per_second: int | None) -> Json:
        """Change the limits of a running task. None: as before."""
        if self._running(id_)["node_id"] is not None:
            raise Refused("refused", f"task {id_} moves no partitions, so it has no limits", "wait for it, or cancel it")
        return await self._change(id_, lambda task_id: LimitTask(task_id, at_a_time, bytes_per_second))

    async def _change(self, id_: str, operation: Callable[[int], CancelTask | LimitTask]) -> Json:
        self._image()
        try:
            change = operation(int(id_))
            if isinstance(change, LimitTask):
                check_level(self._base.image(), LIMITS)
            await self._base.controller.submit(change, CHANGE_TIMEOUT_MS)
        except KafkaError as error:
            raise refusal(error) from error
        return self.task(id_)
