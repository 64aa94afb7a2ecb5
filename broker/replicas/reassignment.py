"""Reassignment of partitions: moves replicas to the brokers that `__meta` assigns, and deletes replicas that were moved away.

The leader of a group executes the steps of `plan_partition` one at a time: add a learner, promote it, remove an old voter. When the membership is as
assigned, it reports the end of the reassignment.

The old broker deletes its replica only for an explicit record in `__meta`, and only after the group's leader has confirmed, by a ReadIndex, that the
replica is no longer a member. Then it reports the deletion to `__meta`. Runs on the loop thread; requests to other nodes are tasks.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple

from broker.io.links import Links
from broker.io.steps import CHANGE, Steps
from broker.io.tasks import OneAtATime, Tasks
from broker.metadata.image import MetadataImage, PartitionImage, TopicImage
from broker.metadata.operations.controller import Controller
from broker.metadata.planning.reconciler import plan_partition
from broker.metadata.tasks import running_task
from broker.replicas.group_views import alive_nodes, view_of
from broker.replicas.leadership import Leadership
from broker.replicas.table import Replicas
from chronik._base.correlation import correlated, id_of_task
from chronik._kafka.errors import KafkaError
from raft.core.membership import Membership
from raft.group import RaftGroup
from wal.entry import META_GROUP, GroupId

log = logging.getLogger("chronik_cluster")

METHOD_IS_MEMBER = "group.is_member"
CALL_TIMEOUT_MS = 3_000
_MEMBER, _GONE, _UNKNOWN = b"\x01", b"\x00", b""


class _Settled(NamedTuple):
    """State of a group for which no step was left. While all its fields are the same objects, the group is skipped."""

    partition: PartitionImage
    membership: Membership
    brokers: object
    generations: object


class Reassignments:
    """One per node. Invariant: at most one task per group is running."""

    __slots__ = ("_controller", "_driver", "_image", "_leadership", "_links", "_removals", "_replicas", "_reports", "_seen", "_settled")

    def __init__(
        self,
        replicas: Replicas,
        leadership: Leadership,
        controller: Controller,
        image: Callable[[], MetadataImage],
        links: Links,
        tasks: Tasks,
    ) -> None:
        self._replicas = replicas
        self._driver = replicas.driver
        self._leadership = leadership
        self._controller = controller
        self._image = image
        self._links = links
        self._reports = OneAtATime(tasks.spawn)
        self._removals = OneAtATime(partial(tasks.spawn, essential=True))
        self._seen: object = None
        self._settled: dict[GroupId, _Settled] = {}

    def is_settled(self, group: RaftGroup) -> bool:
        """Whether the group had the assigned members when `lead` saw it last."""
        return group.group_id in self._settled

    def lead(self, groups: Iterable[RaftGroup]) -> None:
        """Do the next step of those groups that this node leads. Called about twice a second while the node serves."""
        image = self._image()
        for group in groups:
            if group.serving and group.group_id != META_GROUP and not self._has_task(group.group_id):
                self._lead(group, image)

    def remove_moved(self) -> Steps[None]:
        """Do the next step of all removals from this node. Part of a job of `Housekeeping`."""
        image = self._image()
        if self._seen is not image.topics:
            self._seen = image.topics
            self._settled = {group: settled for group, settled in self._settled.items() if group[:16] in image.topics_by_id}
        own = [key for key in image.removals if key[1] == self._replicas.node]
        for key in own:
            if not self._has_task(key[0]) and (replica := self._image().removals.get(key)) is not None:
                self._remove(key[0], replica)
            yield 5 * CHANGE

    def _has_task(self, group_id: GroupId) -> bool:
        return self._reports.is_running(group_id) or self._removals.is_running(group_id)

    # On the leader of a group

    def _lead(self, group: RaftGroup, image: MetadataImage) -> None:
        partition = image.partition_by_id(group.group_id)
        if partition is None:
            return
        now = _Settled(partition, group.core.membership, image.brokers, image.replica_generations)
        before = self._settled.get(group.group_id)
        if before is not None and all(a is b for a, b in zip(now, before, strict=True)):
            return
        self._settled.pop(group.group_id, None)
        view = view_of(group)
        assigned = frozenset(image.replica_id(broker, group.group_id) for broker in partition.replicas)
        if not view.changing and not view.learners and view.voters == assigned:
            if partition.original or partition.leaving:
                topic = image.topics_by_id[group.group_id[:16]]
                self._reports.maybe_start(partial(self._settle, topic, partition), key=group.group_id)
            else:
                self._settled[group.group_id] = now
            return
        step = plan_partition(image, partition, view, alive_nodes(self._driver))
        if step is not None:
            self._leadership.carry_out(step)

    async def _settle(self, topic: TopicImage, partition: PartitionImage) -> None:
        try:
            with correlated(_id_of_move(self._image(), topic, partition)):
                await self._controller.settle_reassignment(topic.topic_id, partition.partition, partition.replicas)
                log.info("%s-%d: reassignment complete, replicas %s", topic.name, partition.partition, list(partition.replicas))
        except KafkaError as error:
            log.debug("%s-%d: reporting the end of the reassignment failed, retrying: %s", topic.name, partition.partition, error)

    async def serve_is_member(self, _sender: int, payload: bytes) -> bytes:
        """Serves METHOD_IS_MEMBER on the leader: a group (20 bytes) and a replica id (8 bytes)."""
        group_id, replica = GroupId(bytes(payload[:20])), int.from_bytes(payload[20:28], "big")
        group = self._driver.groups.get(group_id)
        if group is None or not group.serving:
            return _UNKNOWN
        future: asyncio.Future[int] = asyncio.get_running_loop().create_future()

        def proven(index: int) -> None:
            if not future.done():
                future.set_result(index)

        group.read_index(proven)
        try:
            index = await asyncio.wait_for(future, CALL_TIMEOUT_MS / 1000)
        except TimeoutError:
            return _UNKNOWN
        if index < 0 or not group.serving:
            return _UNKNOWN
        return _MEMBER if replica in group.core.membership.members or group.changing_membership else _GONE

    # On the broker whose replica is removed

    def _remove(self, group_id: GroupId, replica: int) -> None:
        """Next step of the removal of one replica: ask the leader and delete, or report the deletion."""
        replicas = self._replicas
        group = replicas.groups.get(group_id)
        if group is not None and group.core.replica <= replica:
            leader, _ = replicas.leaders.leader_of(group_id)
            if leader not in (-1, replicas.node):
                self._removals.maybe_start(partial(self._ask_and_delete, group_id, replica, leader), key=group_id)
        elif not replicas.store.is_removing(group_id):
            self._reports.maybe_start(partial(self._confirm, group_id), key=group_id)

    async def _ask_and_delete(self, group_id: GroupId, replica: int, leader: int) -> None:
        try:
            answer = await self._links.call(leader, METHOD_IS_MEMBER, group_id + replica.to_bytes(8, "big"), CALL_TIMEOUT_MS)
            if answer == _GONE and self._image().removals.get((group_id, self._replicas.node)) == replica:
                self._replicas.remove(group_id, "it was moved away by a reassignment")
        except OSError as error:
            log.debug("asking node %d about the membership of a removed replica failed, retrying: %s", leader, error)

    async def _confirm(self, group_id: GroupId) -> None:
        try:
            await self._controller.confirm_removals([group_id])
        except KafkaError as error:
            log.debug("reporting the removal of a replica failed, retrying: %s", error)


def _id_of_move(image: MetadataImage, topic: TopicImage, partition: PartitionImage) -> str:
    """The correlation id of the task that moves a partition; "" if none does."""
    task = running_task(image)
    if task is not None and any(move.partition == partition.partition and move.topic_id == topic.topic_id for move in task.moves):
        return id_of_task(task.task_id)
    return ""
