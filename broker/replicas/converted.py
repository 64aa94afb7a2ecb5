"""Keeps the records of topics from data format 1, whose release deleted nothing: each retention limit that such a topic only inherits becomes -1.

The values are ordinary settings of the topic, so that all replicas obey them, and users can see and change them.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from broker.io.tasks import OneAtATime, Tasks
from broker.metadata.builder import RESOURCE_TOPIC
from broker.metadata.image import MetadataImage
from broker.metadata.operations.controller import Controller
from broker.metadata.operations.operations import ConfigOp
from chronik._kafka.errors import KafkaError
from wal.filesystem import FileSystem
from wal.logs.converted import read_converted, remove_converted

log = logging.getLogger("chronik_cluster")

LIMITS = ("retention.ms", "retention.bytes")
TIMEOUT_MS = 10_000


class ConvertedTopics:
    """One per node. Invariant: the node deletes no expired records while there are `pending` topic ids."""

    def __init__(self, files: FileSystem, directory: str, controller: Controller, image: Callable[[], MetadataImage], tasks: Tasks) -> None:
        self._files = files
        self._directory = directory
        self._controller = controller
        self._image = image
        self._attempt = OneAtATime(tasks.spawn)
        self.pending = read_converted(files, directory)

    def run(self) -> None:
        """Start an attempt unless one is running. The node's image must be current."""
        self._attempt.maybe_start(self._keep_all)

    async def _keep_all(self) -> None:
        try:
            for topic_id in sorted(self.pending):
                await self._keep(topic_id)
            await asyncio.to_thread(remove_converted, self._files, self._directory)
            self.pending = frozenset()
        except KafkaError as error:
            log.error("the retention of topics from data format 1 is not set yet, so this node deletes no records; retrying: %s", error)

    async def _keep(self, topic_id: bytes) -> None:
        topic = self._image().topics_by_id.get(topic_id)
        if topic is None or topic.internal or not (inherited := [name for name in LIMITS if name not in topic.configs]):
            return
        changes = [(name, "-1", int(ConfigOp.SET)) for name in inherited]
        await self._controller.alter_configs(RESOURCE_TOPIC, topic.name, changes, TIMEOUT_MS, validate_only=False, replace=False)
        log.warning(
            "topic %s comes from a release that deleted no records, so it now has %s. For the brokers' defaults: chronik config unset topic %s %s",
            topic.name,
            " and ".join(f"{name}=-1" for name in inherited),
            topic.name,
            " ".join(inherited),
        )
