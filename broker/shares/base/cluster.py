"""Gives the queues of a node their way to the rest of the cluster: the leaders of partitions, the coordinators of groups, and the controller."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeVar

from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.groups.share.group import ShareGroup
from broker.coordinator.runtime.coordinators import Coordinators
from broker.io.tasks import OneAtATime, Tasks
from broker.metadata.image import MetadataImage
from broker.metadata.operations.controller import Controller
from broker.metadata.peers import Peers, called_back
from chronik._kafka.errors import ErrorCode, KafkaError

R = TypeVar("R")


class Cluster:
    """Finds the coordinator of a group, reaches the group on that node, and waits for the current metadata. All methods raise KafkaError."""

    def __init__(self, peers: Peers, coordinators: Coordinators[GroupsMachine], controller: Controller, tasks: Tasks) -> None:
        self.peers = peers
        self.coordinators = coordinators
        self.controller = controller
        self.tasks = tasks
        self._awaiting_sync: list[asyncio.Future[KafkaError | None]] = []
        self._syncing = OneAtATime(tasks.spawn)

    def coordinator_of(self, group: str, image: MetadataImage) -> int:
        """Return the node that coordinates a group, or NO_LEADER."""
        number = self.coordinators.partition_of(group)
        if number is None:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        return self.peers.leader_of(image.topics[self.coordinators.topic].partitions[number].group_id)

    def find_group(self, group: str) -> ShareGroup | None:
        """Return a share group that this node coordinates, if it exists."""
        found = self.coordinators.machine(group).managed.groups.get(group)
        return found if isinstance(found, ShareGroup) else None

    async def run(self, group: str, action: Callable[[ShareGroup], R], create: bool = False) -> R:
        """Run `action` on a group that this node coordinates, and return its result when its changes are committed."""
        managed = self.coordinators.machine(group).managed
        result: R = await called_back(lambda done: managed.run(ShareGroup, group, action, done, done, create))
        return result

    async def sync_metadata(self) -> None:
        """Return when the image shows every change that was confirmed before this call. A decision that cannot be undone waits for this.

        Callers that wait at the same time share one request to the leader of `__meta`.
        """
        future: asyncio.Future[KafkaError | None] = asyncio.get_running_loop().create_future()
        self._awaiting_sync.append(future)
        self._syncing.maybe_start(self._sync)
        if (error := await future) is not None:
            raise KafkaError(error.code, "The current settings are unknown, because the leader of __meta does not respond.")

    async def _sync(self) -> None:
        while self._awaiting_sync:
            waiting, self._awaiting_sync, failure = self._awaiting_sync, [], None
            try:
                await self.controller.confirm_removals(())  # every release knows this operation, and an empty one writes nothing
            except KafkaError as error:
                failure = error
            for future in waiting:
                if not future.done():
                    future.set_result(failure)
