"""Reports to `__meta` that this node has deleted all replicas of a deleted topic."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

from broker.io.tasks import OneAtATime, Tasks
from broker.metadata.image import MetadataImage
from broker.metadata.operations.controller import Controller
from broker.replicas.table import Replicas
from chronik._kafka.errors import KafkaError

log = logging.getLogger("chronik_cluster")


class Deletions:
    """One per node. Sends at most one report at a time, and repeats it until it is recorded in `__meta`."""

    __slots__ = ("_controller", "_image", "_replicas", "_report")

    def __init__(self, replicas: Replicas, controller: Controller, image: Callable[[], MetadataImage], tasks: Tasks) -> None:
        self._replicas = replicas
        self._controller = controller
        self._image = image
        self._report = OneAtATime(tasks.spawn)

    def run(self) -> None:
        """Called about twice a second while the node serves."""
        deleting = self._image().deleting
        if not deleting or self._report.is_running():
            return
        node, held = self._replicas.node, self._replicas.held_topics()
        gone = [topic_id for topic_id, deletion in deleting.items() if node in deletion.pending and topic_id not in held]
        if gone:
            self._report.maybe_start(partial(self._confirm, gone))

    async def _confirm(self, topic_ids: list[bytes]) -> None:
        try:
            await self._controller.confirm_deletion(topic_ids)
        except KafkaError as error:
            log.debug("the deletion of %d topics is not confirmed yet: %s", len(topic_ids), error)
