"""Rebuilds the replicas of nodes that stay away on others, if `chronik.replace.node.after.ms` is set. Starts and ends the task, and reports why it
waits.

Runs on every node, and acts on the leader of `__meta`. That leader has a majority, so the smaller side of a cut network changes nothing. One node is
replaced at a time. A node counts as away only if no other node reaches it either. Loop thread only.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Sequence
from functools import partial

import msgspec

from broker.io.tasks import OneAtATime
from broker.metadata.image import MetadataImage, TaskImage
from broker.metadata.operations.operations import CancelTask, StartTask
from broker.metadata.planning.replacement import plan_replacement, replicas_on
from broker.metadata.tasks import CANCELLED, DONE, FAILED, REPLACE, Step, default_rate, running_task, step_of
from broker.node.health.disk_watch import DiskWatch
from broker.node.health.problems import DEGRADED, Problem, nodes_text, reserve_bytes
from broker.node.parts.base import NodeBase
from broker.replicas.group_views import alive_nodes
from broker.settings import int_setting
from broker.settings.broker import REPLACE_AFTER
from chronik._kafka.errors import KafkaError
from chronik._values.count import named
from raft.driver import Driver

log = logging.getLogger("chronik_cluster")

METHOD_SURVEY = "node.survey"
CALL_TIMEOUT_MS = 3_000
CHANGE_TIMEOUT_MS = 30_000
CHECK_EVERY_MS = 2_000
PLAN_EVERY_MS = 10_000
"""Pause after a plan that could not be carried out."""
STEADY_MS = 10_000
"""A node is back when it has responded for this time. One that crashes again and again stays away."""
FREE_SHARE_USED = 0.8
"""How much of its free disk space a node may give to rebuilt replicas."""


def _away(node: int) -> str:
    return f"node {node} has been away for longer than {REPLACE_AFTER}"


class Absences:
    """Since when nodes are away, as this node sees it. If this node was paused itself, the time begins again."""

    def __init__(self) -> None:
        self._updated_ms = 0
        self._away_ms: dict[int, int] = {}
        self._back_ms: dict[int, int] = {}

    def update(self, now_ms: int, known: Collection[int], alive: Collection[int]) -> None:
        if now_ms - self._updated_ms >= STEADY_MS:
            self._away_ms = {}
        self._updated_ms = now_ms
        self._away_ms = {node: self._away_ms.get(node, now_ms) for node in known if node in self._away_ms or node not in alive}
        self._back_ms = {node: self._back_ms.get(node, now_ms) for node in self._away_ms if node in alive}
        for node, since_ms in list(self._back_ms.items()):
            if now_ms - since_ms >= STEADY_MS:
                del self._back_ms[node], self._away_ms[node]

    def is_away(self, node: int) -> bool:
        return node in self._away_ms

    def longer_than(self, after_ms: int, now_ms: int) -> list[int]:
        """Nodes that do not respond now and have been away for this time, the longest first."""
        found = [(since_ms, node) for node, since_ms in self._away_ms.items() if node not in self._back_ms and now_ms - since_ms >= after_ms]
        return [node for _, node in sorted(found)]


class Survey(msgspec.Struct, frozen=True, array_like=True):
    """What a node knows about one that is away. `sizes`: bytes of the partitions that they share."""

    reaches_it: bool
    free_bytes: int
    sizes: dict[bytes, int]


_decoder = msgspec.msgpack.Decoder(Survey)


class Waiting(Exception):
    """Why a node is not replaced now, and what an operator can do."""

    def __init__(self, reason: str, action: str) -> None:
        super().__init__(reason)
        self.action = action


class Replacement:
    """`problems`: why the replicas of absent nodes are not rebuilt. Only on the leader of `__meta`; the other nodes get them with its reports."""

    def __init__(self, base: NodeBase, driver: Driver, disk: DiskWatch) -> None:
        self._base = base
        self._driver = driver
        self._disk = disk
        self._absences = Absences()
        self._change = OneAtATime(base.tasks.spawn)
        self._next_ms = 0
        self._next_plan_ms = 0
        self.problems: Sequence[Problem] = ()
        base.links.serve(METHOD_SURVEY, self._serve_survey)

    def run(self, now_ms: int) -> None:
        """Called about twice a second."""
        base, image = self._base, self._base.image()
        self._absences.update(now_ms, image.brokers.keys(), alive_nodes(self._driver))
        if not base.machine.serving:
            self.problems = ()
        elif not self._change.is_running() and now_ms >= self._next_ms:
            self._next_ms = now_ms + CHECK_EVERY_MS
            after_ms = int_setting(base.settings, REPLACE_AFTER)
            away = self._absences.longer_than(after_ms, now_ms) if after_ms > 0 else []
            task = running_task(image)
            if task is not None and task.kind == REPLACE:
                if ending := self._why_end(image, task, away):
                    self._change.maybe_start(partial(self._end, task, *ending))
                return
            due = [node for node in away if not self._was_cancelled(image, node, after_ms) and (task is None or task.node_id != node)]
            if not due:
                self.problems, self._next_plan_ms = (), 0
            elif now_ms >= self._next_plan_ms:
                self._next_plan_ms = now_ms + PLAN_EVERY_MS
                self._change.maybe_start(partial(self._replace_one, image, due, task))

    def _was_cancelled(self, image: MetadataImage, node: int, after_ms: int) -> bool:
        """An operator who cancels the task has the whole time again."""
        oldest_ms = self._base.wall_time_ms() - after_ms
        tasks = [task for task in image.tasks.values() if task.kind == REPLACE and task.node_id == node]
        return any(task.state == CANCELLED and task.ended_ms > oldest_ms for task in tasks)

    # -- the running task -------------------------------------------------------------------------------------------

    def _why_end(self, image: MetadataImage, task: TaskImage, away: Collection[int]) -> tuple[str, str] | None:
        """The state in which the task must end before its work is done, and why."""
        if task.node_id in image.brokers and not self._absences.is_away(task.node_id):
            return DONE, f"node {task.node_id} is back"
        open_moves = [move for move in task.moves if step_of(image, move) is not Step.DONE]
        if lost := {node for move in open_moves for node in move.replicas if node not in move.current}.intersection(away):
            return FAILED, f"{nodes_text(lost)} stopped responding, too; a new plan follows"
        return None

    async def _end(self, task: TaskImage, state: str, why: str) -> None:
        try:
            operation = CancelTask(task.task_id, self._base.wall_time_ms(), state, why)
            await self._base.controller.submit(operation, CHANGE_TIMEOUT_MS)
            log.info("Task %d, %s: %s, %s", task.task_id, task.what, state, why)
        except KafkaError as error:
            log.info("Task %d, %s, was not ended: %s", task.task_id, task.what, error.message)

    # -- a new task -------------------------------------------------------------------------------------------------

    async def _replace_one(self, image: MetadataImage, due: Sequence[int], running: TaskImage | None) -> None:
        """Start the task for the first of these nodes that has replicas which can be rebuilt."""
        problems = []
        for node in due:
            if not replicas_on(image, node):
                continue
            try:
                if running is not None:
                    raise Waiting(f"task {running.task_id} ({running.what}) is running", f"wait, or run chronik task cancel {running.task_id}")
                problem, started = await self._replace(image, node)
                problems += [problem] if problem is not None else []
                if started:
                    self._next_plan_ms = 0  # what is left follows at once
                    break
            except Waiting as waiting:
                text = f"{_away(node)}, but its replicas are not rebuilt on others yet: {waiting}"
                problems.append(Problem("replacement_waits", DEGRADED, text, waiting.action))
        self.problems = problems

    async def _replace(self, image: MetadataImage, node: int) -> tuple[Problem | None, bool]:
        """Returns the problem with replicas that stay, and whether a task was started. Raises Waiting."""
        alive = alive_nodes(self._driver) & image.brokers.keys()
        if 2 * len(alive) <= len(image.brokers):
            missing = image.brokers.keys() - alive
            raise Waiting(f"only {len(alive)} of {len(image.brokers)} nodes respond, which is no majority", f"start {nodes_text(missing)}")
        surveys = await self._ask_all(node, alive)
        if witnesses := [other for other, survey in surveys.items() if survey.reaches_it]:
            raise Waiting(f"{nodes_text(witnesses)} can reach it", f"repair the network between node {self._base.node_id} and node {node}")
        unfit = self._base.machine.policy.unfit()
        room = {other: int(FREE_SHARE_USED * survey.free_bytes) for other, survey in surveys.items() if other not in unfit}
        sizes: dict[tuple[bytes, int], int] = {}
        for survey in surveys.values():
            for group, size in survey.sizes.items():
                place = (group[:16], int.from_bytes(group[16:], "big"))
                sizes[place] = max(size, sizes.get(place, 0))
        plan = plan_replacement(image, node, lambda group: self._base.leaders.leader_of(group)[0], room, sizes)
        problem = None
        if plan.stay:
            reasons = "; ".join(f"{named(names)} {reason}" for reason, names in plan.stay.items())
            text = f"{_away(node)}, but these replicas cannot be rebuilt on others: {reasons}"
            problem = Problem("replacement_impossible", DEGRADED, text, f"start node {node}, or add a node")
        if not plan.moves:
            return problem, False
        operation = StartTask(
            REPLACE, f"replace node {node}", self._base.wall_time_ms(), plan.moves, node, bytes_per_second=default_rate(self._base.settings)
        )
        try:
            task_id = (await self._base.controller.submit(operation, CHANGE_TIMEOUT_MS)).value
        except KafkaError as error:
            raise Waiting(error.message, "wait; the node retries automatically") from error
        log.warning(
            "%s: %d of its replicas are being rebuilt on other nodes. To stop this, start node %d or run: chronik task cancel %d",
            _away(node),
            len(plan.moves),
            node,
            task_id,
        )
        return problem, True

    async def _ask_all(self, node: int, alive: Collection[int]) -> dict[int, Survey]:
        """Raises Waiting unless all of them answer."""
        others = sorted(set(alive) - {self._base.node_id})
        payload = node.to_bytes(4, "big")
        answers = await asyncio.gather(*(self._ask(other, payload) for other in others))
        surveys = {self._base.node_id: self._survey(node)}
        for other, found in zip(others, answers, strict=True):
            if found is None:
                raise Waiting(
                    f"node {other} did not say whether it reaches it", f"see the log of node {other}; upgrade it if it runs an older version"
                )
            surveys[other] = found
        return surveys

    async def _ask(self, other: int, payload: bytes) -> Survey | None:
        try:
            return _decoder.decode(await self._base.links.call(other, METHOD_SURVEY, payload, CALL_TIMEOUT_MS))
        except OSError, msgspec.MsgspecError:
            return None

    def _survey(self, node: int) -> Survey:
        """What this node knows about `node`."""
        base = self._base
        shared = {one.group_id for topic in base.image().topics.values() for one in topic.partitions if node in one.replicas}
        sizes = {bytes(group): log_.size_bytes for group, log_ in base.store.groups.items() if group in shared}
        free = max(0, self._disk.free_bytes - base.store.space_needed_bytes - reserve_bytes(self._disk.total_bytes))
        return Survey(node in alive_nodes(self._driver), free, sizes)

    async def _serve_survey(self, _sender: int, payload: bytes) -> bytes:
        return msgspec.msgpack.encode(self._survey(int.from_bytes(payload, "big")))
