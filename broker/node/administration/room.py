"""Keeps moves and restores from filling the disks (docs/adr/0021). Loop thread only.

One comparison serves twice: what the tasks have yet to write, against the room on each disk. It refuses a task or its preview. The leader of `__meta`
repeats it while tasks run, and ends one that no longer fits. A node that does not answer, as one of an older release, is not judged.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from broker.io.tasks import OneAtATime
from broker.metadata.image import MetadataImage, TaskImage
from broker.metadata.operations.operations import CancelTask
from broker.metadata.planning.room import Copy, Shortage, best_placement, machine_of, shortages
from broker.metadata.records import Later, PartitionMove, Restoration
from broker.metadata.tasks import FAILED, RESTART, RUNNING, Step, step_of
from broker.node.health.disk_watch import MEASURE_EVERY_MS
from broker.node.health.health import Health
from broker.node.health.problems import reserve_bytes
from broker.node.parts.base import NodeBase
from broker.node.parts.progress import Progress
from broker.partition.config import TopicConfig
from broker.partition.partition import Partition
from broker.refused import Refused
from broker.restores.plan.plan import RestorePlan
from broker.restores.plan.sizing import disk_bytes, passes_through, saved_bytes, with_later
from chronik._kafka.errors import KafkaError
from chronik._values.size import size_text
from wal.entry import META_GROUP, GroupId, group_id

log = logging.getLogger("chronik_cluster")

METHOD_ROOM = "node.room"
NO_ROOM = "no_room"
CALL_TIMEOUT_MS = 3_000
CHANGE_TIMEOUT_MS = 30_000
CHECK_EVERY_MS = 1_000
PARTITIONS_PER_CHECK = 2_000
"""A check walks over all moves and replicas. For each such number of them, the pause is longer by CHECK_EVERY_MS."""
PATIENCE_MS = MEASURE_EVERY_MS + CHECK_EVERY_MS
"""A shortage must last this long. A node that has just deleted a replica has not measured its disk since."""
MARGIN_BYTES_MAX = 128 << 20
"""Tasks leave this much for producers, and less on a small disk. The disk is reported as nearly full earlier."""
NODES_SHOWN = 3
REMEDY = "delete topics or records there, make the disk larger, or add a node"


class Space(msgspec.Struct, frozen=True):
    """Holds one broker's answer to METHOD_ROOM."""

    free_bytes: int
    """What its disk can take before the margin; negative beyond it."""
    spare_bytes: int = 0
    """What it deletes by itself, at the latest when its disk is nearly full: replicas that it has given up, deleted topics, and uploaded records."""
    sizes: dict[bytes, int] = {}
    """Of the replicas that were asked for, by group."""
    saved: dict[bytes, int] = {}
    """The sizes in their backups of the partitions that are being restored, as far as it has read them."""
    uploaded: dict[bytes, int] = {}
    """The parts of `sizes` that tiering can remove, and that a new replica therefore needs no room for."""
    device: int = 0
    """Equal for the workers of a machine that share a disk."""


class Survey(NamedTuple):
    """Holds the answers of all brokers, and turns tasks into the copies that they have yet to make."""

    image: MetadataImage
    config_of: Callable[[Mapping[str, str]], TopicConfig]
    """Parses the settings of a topic."""
    spaces: Mapping[int, Space]

    def room(self) -> dict[int, int]:
        """By machine. Its workers may have disks of their own, and a full one takes no room from the others."""
        disks: dict[int, dict[int, int]] = defaultdict(dict)  # free bytes by machine and device
        spare: Counter[int] = Counter()
        for broker, space in self.spaces.items():
            machine = machine_of(broker)
            free = disks[machine]
            free[space.device] = min(space.free_bytes, free.get(space.device, space.free_bytes))
            spare[machine] += space.spare_bytes
        return {machine: _together(free.values()) + spare[machine] for machine, free in disks.items()}

    def largest(self, group: GroupId) -> int:
        return max((space.sizes.get(group, 0) for space in self.spaces.values()), default=0)

    def _to_copy(self, group: GroupId) -> int:
        return max((space.sizes.get(group, 0) - space.uploaded.get(group, 0) for space in self.spaces.values()), default=0)

    def _held(self, broker: int, group: GroupId) -> int:
        return self.spaces[broker].sizes.get(group, 0) if broker in self.spaces else 0

    def _missing(self, brokers: Iterable[int], group: GroupId, size_bytes: int) -> dict[int, int]:
        return {broker: max(size_bytes - self._held(broker, group), 0) for broker in brokers}

    def of_task(self, task: TaskImage) -> list[Copy]:
        return self.of_moves(task.moves, task.at_a_time) if task.restoration is None else self._of_restore(task.restoration)

    def of_moves(self, moves: Iterable[PartitionMove], at_a_time: int) -> list[Copy]:
        """Moves begin in their order, so the first ones that have not ended are those that run."""
        copies: list[Copy] = []
        for move in moves:
            if step_of(self.image, move) is Step.DONE:
                continue
            group = group_id(move.topic_id, move.partition)
            gaining = [broker for broker in move.replicas if broker not in move.current]
            freed = {broker: self._held(broker, group) for broker in move.current if broker not in move.replicas}
            copies.append(Copy(self._missing(gaining, group, self._to_copy(group)), freed, runs=len(copies) < at_a_time))
        return copies

    def _of_restore(self, restoration: Restoration) -> list[Copy]:
        topic = self.image.topics_by_id.get(restoration.topic_id)
        if topic is None or restoration.whole:
            return []
        config = self.config_of(topic.configs)
        copies = []
        for partition in topic.partitions:
            backup_bytes = max((space.saved.get(partition.group_id, 0) for space in self.spaces.values()), default=0)
            size_bytes = self.restored_bytes(backup_bytes, restoration.later, partition.partition, config)
            copies.append(Copy(self._missing(partition.replicas, partition.group_id, size_bytes)))
        return copies

    def restored_bytes(self, backup_bytes: int, later: Later | None, partition: int, config: TopicConfig) -> int:
        replaced_bytes = 0 if later is None else self.largest(group_id(later.topic_id, partition))
        return disk_bytes(with_later(backup_bytes, replaced_bytes, later, partition), config)


def _together(free: Collection[int]) -> int:
    """The free bytes of several disks; negative only if all are beyond their margins."""
    return sum(one for one in free if one > 0) or max(free)


def _running(image: MetadataImage) -> list[TaskImage]:
    """The tasks that write replicas, the oldest first."""
    return [task for _, task in sorted(image.tasks.items()) if task.state == RUNNING and task.kind != RESTART]


def _groups_of_moves(image: MetadataImage, moves: Iterable[PartitionMove]) -> list[GroupId]:
    return [group_id(move.topic_id, move.partition) for move in moves if step_of(image, move) is not Step.DONE]


def _groups_of_topic(image: MetadataImage, topic_id: bytes) -> list[GroupId]:
    topic = image.topics_by_id.get(topic_id)
    return [] if topic is None else [partition.group_id for partition in topic.partitions]


def _groups_of_task(image: MetadataImage, task: TaskImage) -> list[GroupId]:
    restoration = task.restoration
    if restoration is None:
        return _groups_of_moves(image, task.moves)
    replaced = [] if restoration.later is None else _groups_of_topic(image, restoration.later.topic_id)
    return _groups_of_topic(image, restoration.topic_id) + replaced


def _added_shortages(copies: Sequence[Copy], earlier: Sequence[Copy], room: Mapping[int, int]) -> list[Shortage]:
    """The disks on which `copies` do not fit beside those of `earlier` tasks."""
    written = {machine_of(broker) for copy in copies for broker in copy.missing}
    return [one for one in shortages([*earlier, *copies], room) if one.node in written]


def _explained(found: Sequence[Shortage]) -> str:
    texts = [
        f"node {one.node} needs {size_text(one.needed_bytes)} and has room for {size_text(one.room_bytes)}"
        if one.room_bytes > 0
        else f"node {one.node} has no room left"
        for one in found[:NODES_SHOWN]
    ]
    more = len(found) - NODES_SHOWN
    return ", ".join(texts) + (f", and {more} more nodes are short" if more > 0 else "")


def _tiered_bytes(partition: Partition) -> int:
    """The size of the segments that tiering can remove. A restore waits for its uploads, so its other sealed segments count, too."""
    if not passes_through(partition.config):
        return 0
    end_offset = partition.last_stable_offset if partition.config.restoring else partition.tier.end_offset
    return sum(one.size_bytes for one in partition.group.log.segments()[:-1] if one.end_offset <= end_offset)


class Room:
    """Checks the tasks that this node accepts, and on the leader of `__meta` those that run."""

    def __init__(self, base: NodeBase, progress: Progress, health: Health) -> None:
        self._base = base
        self._progress = progress
        self._health = health
        self._watching = OneAtATime(base.tasks.spawn)
        self._next_ms = 0
        self._short_since_ms: dict[int, int] = {}  # by task id

    def serve(self) -> None:
        """Serve requests of other nodes."""

        async def room(_sender: int, payload: bytes) -> bytes:
            return msgspec.msgpack.encode(self._own_space(msgspec.msgpack.decode(payload, type=list[bytes])))

        self._base.links.serve(METHOD_ROOM, room)

    # -- before a task ----------------------------------------------------------------------------------------------

    async def check_moves(self, moves: Sequence[PartitionMove], at_a_time: int) -> None:
        """Raises Refused if the moves cannot fit. A task that moves partitions now has ended before these can begin."""
        survey = await self._survey(_groups_of_moves(self._base.image(), moves))
        restores = [task for task in _running(survey.image) if task.restoration is not None]
        self._check("the moves do not fit", survey.of_moves(moves, at_a_time), restores, survey)

    async def fitting(self, moves: Sequence[PartitionMove], beside: Sequence[PartitionMove]) -> list[PartitionMove]:
        """Return those of `moves` that fit on the disks together, beside the running moves `beside` and the tasks."""
        survey = await self._survey(_groups_of_moves(self._base.image(), (*beside, *moves)))
        room = survey.room()
        earlier = survey.of_moves(beside, len(beside))
        earlier += [copy for task in _running(survey.image) for copy in survey.of_task(task)]
        found = []
        for move in moves:
            copies = survey.of_moves([move], 1)
            if not _added_shortages(copies, earlier, room):
                earlier += copies
                found.append(move)
        return found

    async def check_restore(self, plan: RestorePlan) -> None:
        """Raises Refused if the topic cannot fit, wherever its replicas are placed."""
        saved = plan.facts.saved
        later = plan.later.record if plan.later is not None else None
        survey = await self._survey([] if later is None else _groups_of_topic(self._base.image(), later.topic_id))
        config = self._config_of(plan.definition.configs)
        backups = {number: saved_bytes(chain) for number, chain in saved.chains.items()}
        sizes = [survey.restored_bytes(backups.get(number, 0), later, number, config) for number in range(plan.partitions)]
        copies = best_placement(sizes, plan.definition.replicas, survey.image.brokers, survey.room())
        self._check(f"the restore of {saved.topic.name} does not fit", copies, _running(survey.image), survey)

    @staticmethod
    def _check(what: str, copies: Sequence[Copy], running: Sequence[TaskImage], survey: Survey) -> None:
        earlier = [copy for task in running for copy in survey.of_task(task)]
        if found := _added_shortages(copies, earlier, survey.room()):
            beside = " beside the running tasks" if earlier else ""
            raise Refused(NO_ROOM, f"{what} on the disks{beside}: {_explained(found)}", REMEDY)

    # -- while tasks run --------------------------------------------------------------------------------------------

    def run(self, now_ms: int) -> None:
        """Called about twice a second."""
        tasks = _running(self._base.image()) if self._base.machine.serving else []
        if not tasks:
            self._short_since_ms = {}
        elif now_ms >= self._next_ms:
            partitions = len(self._base.store.groups) + sum(len(task.moves) for task in tasks)
            self._next_ms = now_ms + CHECK_EVERY_MS * (1 + partitions // PARTITIONS_PER_CHECK)
            self._watching.maybe_start(partial(self._watch, now_ms))

    async def _watch(self, now_ms: int) -> None:
        """An older task goes before a newer one."""
        survey = await self._survey([])
        since_before, self._short_since_ms = self._short_since_ms, {}
        earlier: list[Copy] = []
        for task in _running(survey.image):
            copies = survey.of_task(task)
            found = _added_shortages(copies, earlier, survey.room())
            if not found:
                earlier += copies
                continue
            since_ms = self._short_since_ms[task.task_id] = since_before.get(task.task_id, now_ms)
            if now_ms - since_ms >= PATIENCE_MS:
                await self._give_way(task, found)

    async def _give_way(self, task: TaskImage, found: Sequence[Shortage]) -> None:
        if self._base.image().tasks.get(task.task_id) != task:
            return  # a restore may have become whole during the survey
        why = f"the rest does not fit on the disks: {_explained(found)}; {REMEDY}, and start it again"
        try:
            await self._base.controller.submit(CancelTask(task.task_id, self._base.wall_time_ms(), FAILED, why), CHANGE_TIMEOUT_MS)
        except KafkaError as error:  # it has ended meanwhile, or the next check tries again
            log.info("Task %d, %s, was not ended: %s", task.task_id, task.what, error.message)
        else:
            log.error("Task %d, %s: %s: %s", task.task_id, task.what, FAILED, why)

    # -- measuring --------------------------------------------------------------------------------------------------

    async def _survey(self, groups: Sequence[GroupId]) -> Survey:
        """Ask all brokers for their room, and for the sizes of `groups` and of the partitions of running tasks."""
        image = self._base.image()
        wanted = [*groups, *(group for task in _running(image) for group in _groups_of_task(image, task))]
        brokers = sorted(self._health.alive() & image.brokers.keys())
        answers = await asyncio.gather(*(self._ask(broker, wanted) for broker in brokers))
        spaces = {broker: space for broker, space in zip(brokers, answers, strict=True) if space is not None}
        return Survey(image, self._config_of, spaces)

    def _config_of(self, configs: Mapping[str, str]) -> TopicConfig:
        return TopicConfig.parse(configs, self._base.settings, self._base.config.storage.segment_size_bytes)

    async def _ask(self, broker: int, groups: Sequence[GroupId]) -> Space | None:
        if broker == self._base.node_id:
            return self._own_space(groups)
        try:
            answer = await self._base.links.call(broker, METHOD_ROOM, msgspec.msgpack.encode(groups), CALL_TIMEOUT_MS)
        except OSError as error:
            log.debug("node %d did not say how much room it has: %s", broker, error)
            return None
        return msgspec.msgpack.decode(answer, type=Space | None)

    def _own_space(self, groups: Collection[bytes]) -> Space | None:
        """None while this node is joining its cluster."""
        base, disk, member = self._base, self._health.disk, self._progress.member
        if member is None:
            return None
        logs = base.store.groups
        margin_bytes = min(reserve_bytes(disk.total_bytes) // 2, MARGIN_BYTES_MAX)
        image = base.image()
        given_up = (one.size_bytes for group, one in logs.items() if group != META_GROUP and base.node_id not in image.holders(group))
        tiered = {group: _tiered_bytes(partition) for group, partition in member.replicas.by_id.items()}
        sizes = {bytes(group): logs[GroupId(group)].size_bytes for group in groups if group in logs}
        return Space(
            free_bytes=disk.free_bytes - base.store.space_needed_bytes - margin_bytes,
            spare_bytes=sum(given_up) + sum(tiered.values()),
            sizes=sizes,
            saved=member.restores.saved_sizes(),
            uploaded={bytes(group): size for group, size in tiered.items() if size and group in sizes},
            device=disk.device,
        )
