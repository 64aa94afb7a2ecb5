"""The restores of topics on one node: fills the partitions that it leads, and as controller ends each task when all leaders are done, and
the groups have their positions.

Keeps nothing that a successor needs. The task is in `__meta`, and the progress of a partition is the end of its log. Loop thread only.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import NamedTuple

import msgspec

from broker.backup.archive import BackupError
from broker.backup.restore.topic.task.returning import Groups, ReturningPositions
from broker.backup.restore.topic.task.running import RETRY_MS, NodeRestore, Report, RestoreContext
from broker.io.links import Links
from broker.io.tasks import OneAtATime
from broker.metadata.image import TopicImage
from broker.metadata.operations.controller import INTERNAL_TIMEOUT_MS, Controller
from broker.metadata.operations.operations import EndTask
from broker.metadata.operations.restores import MarkRestoreWhole
from broker.metadata.records import Restoration
from broker.metadata.restores import running_restores
from broker.metadata.tasks import CANCELLED, DONE, FAILED
from broker.remote.bucket import BucketError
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


class RestorePeers(NamedTuple):
    """`alive()`: this node and those that respond. `controls()`: this node leads `__meta`."""

    node_id: int
    links: Links
    controller: Controller
    alive: Callable[[], Collection[int]]
    controls: Callable[[], bool]
    groups: Groups


class TopicRestores:
    """`standings`: on the controller, those of the running restores by task id. Health reports carry them to the other nodes."""

    def __init__(self, context: RestoreContext, peers: RestorePeers, wall_time_ms: Callable[[], int]) -> None:
        self._context = context
        self._peers = peers
        self._wall_time_ms = wall_time_ms
        self._running: dict[int, NodeRestore] = {}
        self._returning: dict[int, ReturningPositions] = {}
        self._watching = OneAtATime(context.spawn)
        self.standings: dict[int, Standing] = {}
        peers.links.serve(METHOD_REPORT, self._serve_report)

    def run(self, _now_ms: int) -> None:
        """Called about twice a second, once the node's metadata is current."""
        running = running_restores(self._context.image())
        self._running = {task_id: self._running.get(task_id) or NodeRestore(self._context, task_id, one) for task_id, one in running.items()}
        for restore in self._running.values():
            restore.run()
        watched = running if self._peers.controls() else {}
        self.standings = {task_id: standing for task_id, standing in self.standings.items() if task_id in watched}
        self._returning = {task_id: one for task_id, one in self._returning.items() if task_id in watched}
        for task_id, restoration in watched.items():
            self._watching.maybe_start(partial(self._watch_with_id, task_id, restoration), key=task_id)

    def saved_sizes(self) -> dict[bytes, int]:
        """See `NodeRestore`."""
        return {group: size for restore in self._running.values() for group, size in restore.saved_sizes.items()}

    async def _watch_with_id(self, task_id: int, restoration: Restoration) -> None:
        with correlated(id_of_task(task_id)):
            await self._watch(task_id, restoration)

    async def _watch(self, task_id: int, restoration: Restoration) -> None:
        topic = self._context.image().topics_by_id.get(restoration.topic_id)
        if topic is None:
            await self._end(task_id, CANCELLED)
            return
        if task_id not in self._returning:  # before the task is whole, if possible: then no other controller has removed members
            self._returning[task_id] = ReturningPositions(restoration, self._context.requests, self._peers.groups, self._context.replaced)
        if restoration.whole:
            await self._return_positions(task_id, restoration, topic)
            return
        reports = await asyncio.gather(*(self._ask(node, task_id) for node in sorted(self._peers.alive())))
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
            await self._peers.controller.submit(MarkRestoreWhole(task_id), INTERNAL_TIMEOUT_MS)
        except KafkaError as error:  # as in `_end`
            log.info("Task %d does not go on to the positions of groups: %s", task_id, error.message)

    async def _return_positions(self, task_id: int, restoration: Restoration, topic: TopicImage) -> None:
        self.standings[task_id] = self.standings.get(task_id, Standing())._replace(done=restoration.offsets)
        try:
            failures = await self._returning[task_id].run(topic)
        except (KafkaError, BackupError, BucketError) as error:
            self._show(task_id, topic, restoration.offsets, [error.message if isinstance(error, KafkaError) else str(error)])
            await asyncio.sleep(RETRY_MS / 1000)
            return
        await self._end(task_id, FAILED if failures else DONE, "; ".join(failures[:FAILURES_SHOWN]))

    def _note(self, task_id: int, topic: TopicImage, reports: list[Report], total: int) -> None:
        done = {number: offsets for report in reports for number, offsets in report.done.items()}
        notes = [report.obstacle for report in reports if report.obstacle]
        notes += _without_leader(topic, done)
        self._show(task_id, topic, min(sum(done.values()), total), notes)

    def _show(self, task_id: int, topic: TopicImage, done: int, notes: list[str]) -> None:
        before = self.standings.get(task_id, Standing())
        standing = Standing(max(before.done, done), f"waiting: {notes[0]}" if notes else "")
        if standing.note and standing.note != before.note:
            log.info("Task %d, the restore of %s, is %s", task_id, topic.name, standing.note)
        self.standings[task_id] = standing

    async def _end(self, task_id: int, state: str, message: str = "") -> None:
        try:
            await self._peers.controller.submit(EndTask(task_id, state, self._wall_time_ms(), message), INTERNAL_TIMEOUT_MS)
        except KafkaError as error:  # it was cancelled meanwhile, or the next turn tries again
            log.info("Task %d is not ended as %s: %s", task_id, state, error.message)
            return
        task = self._context.image().tasks.get(task_id)
        if task is not None:
            level = logging.ERROR if task.state == FAILED else logging.INFO
            log.log(level, "Task %d, %s: %s%s", task_id, task.what, task.state, f": {task.message}" if task.message else "")

    async def _ask(self, node: int, task_id: int) -> Report:
        if node == self._peers.node_id:
            return self._report(task_id)
        try:
            answer = await self._peers.links.call(node, METHOD_REPORT, msgspec.msgpack.encode(task_id), CALL_TIMEOUT_MS)
        except OSError:
            return Report()  # its partitions are shown as without a leader
        return msgspec.msgpack.decode(answer, type=Report)

    def _report(self, task_id: int) -> Report:
        restore = self._running.get(task_id)
        return restore.report() if restore is not None else Report()

    async def _serve_report(self, _sender: int, payload: bytes) -> bytes:
        return msgspec.msgpack.encode(self._report(msgspec.msgpack.decode(payload, type=int)))


def _without_leader(topic: TopicImage, reported: Mapping[int, int]) -> list[str]:
    missing = (one.partition for one in topic.partitions if one.partition not in reported)
    number = next(missing, None)
    return [] if number is None else [f"no leader of {topic.name}-{number} has answered yet"]
