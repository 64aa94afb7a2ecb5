"""Rebuilds damaged replicas of this node's partitions: empty, under a new replica id, as learners that catch up from their leaders.

A replica is rebuilt only after its group's leader has confirmed, by a ReadIndex, that a majority works without it, and after `__meta` has assigned
the new id. The old id never votes or acknowledges again. The old segment files are kept in `quarantine/` of the data directory, and never deleted
automatically. Runs on the loop thread; requests to other nodes are tasks.
"""

from __future__ import annotations

import asyncio
import logging
import os
import shutil
from collections.abc import Callable
from functools import partial

from broker.io.links import Links
from broker.io.tasks import OneAtATime, Tasks
from broker.metadata.image import MetadataImage, PartitionImage, TopicImage
from broker.metadata.operations.controller import Controller
from broker.replicas.lost_entries import is_unsaved
from broker.replicas.reassignment import METHOD_IS_MEMBER
from broker.replicas.table import Replicas
from chronik._kafka.errors import KafkaError
from raft.api import Disk
from raft.core.replica_id import generation_of, replica_of
from raft.group import RaftGroup
from wal.entry import Entry, GroupId
from wal.segments.segment import parse_segment_name
from wal.system import folder_name

log = logging.getLogger("chronik_cluster")

RETRY_MS = 5_000
CALL_TIMEOUT_MS = 3_000


class KeepFiles:
    """Job that links or copies the segment files of one partition to `target`, or moves them if `move`."""

    def __init__(self, directory: str, partition: int, target: str, move: bool) -> None:
        self.entries: list[Entry] = []
        self.kept = 0
        self._directory = directory
        self._partition = partition
        self._target = target
        self._move = move

    def run(self) -> None:
        try:
            names = os.listdir(self._directory)
        except FileNotFoundError:
            return
        for name in names:
            found = parse_segment_name(name)
            if found is None or found[0] != self._partition:
                continue
            os.makedirs(self._target, exist_ok=True)
            target = f"{self._target}/{name}"
            try:
                self._keep(f"{self._directory}/{name}", target)
            except FileNotFoundError:
                continue
            self.kept += 1

    def _keep(self, source: str, target: str) -> None:
        if self._move:
            os.rename(source, target)
        elif not os.path.exists(target):
            try:
                os.link(source, target)
            except FileNotFoundError:
                raise
            except OSError:
                shutil.copyfile(source, target)  # a file system without hard links


class DamagedFiles:
    """Keeps the segment files of damaged replicas in `quarantine/` of the data directory, for examination."""

    __slots__ = ("_directory", "_disk", "_quarantine")

    def __init__(self, directory: str, quarantine: str, disk: Disk) -> None:
        self._quarantine = quarantine
        self._directory = directory
        self._disk = disk

    async def keep(self, group: RaftGroup, topic: str, shared: bool = False) -> str:
        """Keep the files of a replica. Returns where they are, as text for the log. Raises OSError.

        `shared`: another log has files in the same directory, that of a deleted topic which can be restored.
        """
        name = f"{folder_name(topic)}-{group.log.partition}-{group.group_id[:4].hex()}-{generation_of(group.core.replica)}"
        target = f"{self._quarantine}/{name}"
        unknown = group.log.topic != topic and not shared  # recovery found only journal frames of the group, so no log uses these files
        job = KeepFiles(f"{self._directory}/wal/{folder_name(topic)}", group.log.partition, target, unknown)
        future: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()

        def done(error: BaseException | None) -> None:
            if not future.done():
                future.set_result(error)

        self._disk.submit_read(job, done)
        error = await future
        if error is not None:
            raise error
        return f"its files are kept in {target}" if job.kept else "it had no segment files"


class Repair:
    """One per node. Invariant: at most one task per group is running."""

    __slots__ = ("_controller", "_files", "_image", "_links", "_next_ms", "_repairs", "_replicas")

    def __init__(
        self,
        replicas: Replicas,
        controller: Controller,
        image: Callable[[], MetadataImage],
        links: Links,
        tasks: Tasks,
        files: DamagedFiles,
    ) -> None:
        self._replicas = replicas
        self._controller = controller
        self._image = image
        self._links = links
        self._files = files
        self._repairs = OneAtATime(partial(tasks.spawn, essential=True))
        self._next_ms: dict[GroupId, int] = {}

    def run(self, now_ms: int) -> None:
        """Start the repair of damaged replicas, with a pause of RETRY_MS between attempts. Called about twice a second."""
        for group_id in self._replicas.store.quarantined:
            group = self._replicas.groups.get(group_id)
            if group is not None and not self._repairs.is_running(group_id) and now_ms >= self._next_ms.get(group_id, 0):
                self._next_ms[group_id] = now_ms + RETRY_MS
                self._repairs.maybe_start(partial(self._refill, group), key=group_id)

    async def _refill(self, group: RaftGroup) -> None:
        try:
            await self._rebuild(group)
        except (KafkaError, OSError) as error:
            log.warning("%s: rebuilding the damaged replica failed, retrying: %s", group.name, error)

    async def _rebuild(self, group: RaftGroup) -> None:
        replicas, group_id, old = self._replicas, group.group_id, group.core.replica
        found = self._find(group_id)
        if found is None or is_unsaved(group.log):
            return
        leader, _ = replicas.leaders.leader_of(group_id)
        if leader in (-1, replicas.node) or not await self._majority_works(group_id, old, leader):
            log.warning("%s: the damaged replica is rebuilt once a majority of the other replicas is available", group.name)
            return
        replica = self._image().replica_id(replicas.node, group_id) or 0
        if replica <= old:
            generation = await self._controller.bump_generation(group_id, generation_of(old))
            replica = replica_of(replicas.node, generation)
        logs = [(log.topic, log.partition) for log in replicas.store.groups.values() if log is not group.log]
        folder = group.log.topic if found[0].has_had_name(group.log.topic) else found[0].name
        kept = await self._files.keep(group, folder, (folder, group.log.partition) in logs)
        found = self._find(group_id)
        if found is None or not replicas.driver.is_open(group) or not group.log.quarantined:
            return  # deleted, moved or stopped meanwhile
        log.warning(
            "%s: rebuilding the damaged replica (%s) from node %d as replica id %d; %s",
            group.name,
            group.log.quarantined,
            leader,
            replica,
            kept,
        )
        replicas.rebuild(group_id, replica, found[0])

    def _find(self, group_id: GroupId) -> tuple[TopicImage, PartitionImage] | None:
        """The partition, if this node and others are assigned as its replicas."""
        topic = self._image().topics_by_id.get(group_id[:16])
        number = int.from_bytes(group_id[16:], "big")
        if topic is None or number >= len(topic.partitions):
            return None
        partition = topic.partitions[number]
        return (topic, partition) if self._replicas.node in partition.replicas and len(partition.replicas) > 1 else None

    async def _majority_works(self, group_id: GroupId, old: int, leader: int) -> bool:
        """Whether the leader can confirm its leadership now. The damaged replica does not respond, so the others form the majority."""
        answer = await self._links.call(leader, METHOD_IS_MEMBER, group_id + old.to_bytes(8, "big"), CALL_TIMEOUT_MS)
        return answer != b""
