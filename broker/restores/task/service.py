"""The restores of topics on one node: fills the partitions that it leads, and as controller ends each task when all leaders are done, and
the groups have their positions.

Keeps nothing that a successor needs. The task is in `__meta`, and the progress of a partition is the end of its log. Loop thread only.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import msgspec

from broker.backup.archive import BackupError
from broker.io.tasks import OneAtATime
from broker.metadata.image import TopicImage
from broker.metadata.operations.controller import INTERNAL_TIMEOUT_MS, Controller
from broker.metadata.operations.operations import EndTask
from broker.metadata.operations.restores import MarkRestoreWhole
from broker.metadata.records import Restoration
from broker.metadata.restores import running_restores
from broker.metadata.tasks import CANCELLED, DONE, FAILED
from broker.remote.bucket import BucketError
from broker.restores.cluster.positions import GroupPositions
from broker.restores.task.positions import PositionsStage
from broker.restores.task.running import RETRY_MS, NodeRestore, Report, RestoreContext
from chronik._base.correlation import correlated, id_of_task
from chronik._kafka.errors import KafkaError

log = logging.getLogger("chronik_cluster")

METHOD_REPORT = "restore.report"
CALL_TIMEOUT_MS = 3_000
FAILURES_SHOWN = 10


class Standing(NamedTuple):
    """The offsets that a restore has written, and what it waits for."""

    done: int = 0
    note: str = ""


class ControllerContext(NamedTuple):
    """The parts of a node by which the controller runs a restore."""

    controller: Controller
    is_leading: Callable[[], bool]
    """Whether this node leads `__meta`."""
    groups: GroupPositions
    wall_time_ms: Callable[[], int]


class TopicRestores:
    """Runs all restores on this node. On the controller, `standings` has their progress by task id, which health reports carry to the others."""

    def __init__(self, context: RestoreContext, control: ControllerContext) -> None:
        self._context = context
        self._cluster = context.cluster
        self._control = control
        self._running: dict[int, NodeRestore] = {}
        self._stages: dict[int, PositionsStage] = {}
        self._watching = OneAtATime(context.spawn)
        self.standings: dict[int, Standing] = {}
        self._cluster.peers.links.serve(METHOD_REPORT, self._serve_report)

    def run(self, _now_ms: int) -> None:
        """Advance the restores. Called about twice a second, once the node's metadata is current."""
        running = running_restores(self._cluster.image())
        self._running = {task_id: self._running.get(task_id) or NodeRestore(self._context, task_id, one) for task_id, one in running.items()}
        for restore in self._running.values():
            restore.run()
        watched = running if self._control.is_leading() else {}
        self.standings = {task_id: standing for task_id, standing in self.standings.items() if task_id in watched}
        self._stages = {task_id: one for task_id, one in self._stages.items() if task_id in watched}
        for task_id, restoration in watched.items():
            self._watching.maybe_start(partial(self._watch_with_id, task_id, restoration), key=task_id)

    def saved_sizes(self) -> dict[bytes, int]:
        """Return the size in the backup of each partition that is being restored."""
        return {group: size for restore in self._running.values() for group, size in restore.saved_sizes.items()}

    async def _watch_with_id(self, task_id: int, restoration: Restoration) -> None:
        with correlated(id_of_task(task_id)):
            await self._watch(task_id, restoration)

    async def _watch(self, task_id: int, restoration: Restoration) -> None:
        topic = self._cluster.image().topics_by_id.get(restoration.topic_id)
        if topic is None:
            await self._end(task_id, CANCELLED)
            return
        if task_id not in self._stages:  # before the task is whole, if possible: then no other controller has removed members
            self._stages[task_id] = PositionsStage(restoration, self._context.requests, self._control.groups, self._context.replaced)
        if restoration.whole:
            await self._set_positions(task_id, restoration, topic)
            return
        reports = await asyncio.gather(*(self._ask(node, task_id) for node in sorted(self._cluster.alive())))
        failures = [report.failure for report in reports if report.failure]
        whole = {number for report in reports for number in report.whole}
        if failures:
            await self._end(task_id, FAILED, failures[0])
        elif len(whole) < len(topic.partitions):
            self._note(task_id, topic, reports, restoration.offsets)
        elif restoration.positions:
            await self._mark_whole(task_id)
        else:
            await self._end(task_id, DONE)

    async def _mark_whole(self, task_id: int) -> None:
        try:
            await self._control.controller.submit(MarkRestoreWhole(task_id), INTERNAL_TIMEOUT_MS)
        except KafkaError as error:  # as in `_end`
            log.info("Task %d does not go on to the positions of groups: %s", task_id, error.message)

    async def _set_positions(self, task_id: int, restoration: Restoration, topic: TopicImage) -> None:
        self.standings[task_id] = self.standings.get(task_id, Standing())._replace(done=restoration.offsets)
        try:
            failures = await self._stages[task_id].run(topic)
        except (KafkaError, BackupError, BucketError) as error:
            self._show(task_id, topic, restoration.offsets, [error.message if isinstance(error, KafkaError) else str(error)])
            await asyncio.sleep(RETRY_MS / 1000)
            return
        await self._end(task_id, FAILED if failures else DONE, "; ".join(failures[:FAILURES_SHOWN]))

    def _note(self, task_id: int, topic: TopicImage, reports: list[Report], total: int) -> None:
        done = {number: offsets for report in reports for number, offsets in report.done.items()}
        notes = [report.obstacle for report in reports if report.obstacle]
        notes += [f"no leader of {topic.name}-{one.partition} has answered yet" for one in topic.partitions if one.partition not in done]
        self._show(task_id, topic, min(sum(done.values()), total), notes)

    def _show(self, task_id: int, topic: TopicImage, done: int, notes: list[str]) -> None:
        before = self.standings.get(task_id, Standing())
        standing = Standing(max(before.done, done), f"waiting: {notes[0]}" if notes else "")
        if standing.note and standing.note != before.note:
            log.info("Task %d, the restore of %s, is %s", task_id, topic.name, standing.note)
        self.standings[task_id] = standing

    async def _end(self, task_id: int, state: str, message: str = "") -> None:
        try:
            await self._control.controller.submit(EndTask(task_id, state, self._control.wall_time_ms(), message), INTERNAL_TIMEOUT_MS)
        except KafkaError as error:  # it was cancelled meanwhile, or the next turn tries again
            log.info("Task %d is not ended as %s: %s", task_id, state, error.message)
            return
        task = self._cluster.image().tasks.get(task_id)
        if task is not None:
            level = logging.ERROR if task.state == FAILED else logging.INFO
            log.log(level, "Task %d, %s: %s%s", task_id, task.what, task.state, f": {task.message}" if task.message else "")

    async def _ask(self, node: int, task_id: int) -> Report:
        if node == self._cluster.peers.node_id:
            return self._report(task_id)
        try:
            answer = await self._cluster.peers.links.call(node, METHOD_REPORT, msgspec.msgpack.encode(task_id), CALL_TIMEOUT_MS)
        except OSError:
            return Report()  # its partitions are shown as without a leader
        return msgspec.msgpack.decode(answer, type=Report)

    def _report(self, task_id: int) -> Report:
        restore = self._running.get(task_id)
        return restore.report() if restore is not None else Report()

    async def _serve_report(self, _sender: int, payload: bytes) -> bytes:
        return msgspec.msgpack.encode(self._report(msgspec.msgpack.decode(payload, type=int)))
