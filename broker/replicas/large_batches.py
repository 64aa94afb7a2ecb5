"""Allows batches above 16 MiB once all brokers can receive and store them (docs/adr/0083)."""

from __future__ import annotations

import logging
from collections.abc import Callable

from broker.io.tasks import OneAtATime, Tasks
from broker.metadata.image import MetadataImage
from broker.metadata.levels import LARGE_BATCHES
from broker.metadata.operations.controller import INTERNAL_TIMEOUT_MS, Controller
from broker.metadata.operations.operations import UseLevel
from chronik._kafka.errors import ErrorCode, KafkaError
from wal.api import WalStore
from wal.troubles import Trouble, Troubles

log = logging.getLogger("chronik_cluster")

NO_SPACE = Trouble("large_batch_refused", "delete topics or records, or make the disk larger; smaller batches are accepted")


def space_error(store: WalStore, troubles: Troubles, size_bytes: int) -> KafkaError | None:
    """The error for a batch that would wait for disk space. Once appended, it would hold up all records of this node."""
    missing_bytes = store.missing_space_bytes(size_bytes)
    if not missing_bytes:
        return None
    text = f"a batch of {size_bytes >> 20} MiB is refused until {-(-missing_bytes >> 20)} MiB more are free on the disk"
    troubles.report(NO_SPACE, text)
    return KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"{text}; nothing was appended")


class LargeBatches:
    """One per node."""

    __slots__ = ("_asking", "_controller", "_image")

    def __init__(self, controller: Controller, image: Callable[[], MetadataImage], tasks: Tasks) -> None:
        self._controller = controller
        self._image = image
        self._asking = OneAtATime(tasks.spawn)

    def ask(self) -> KafkaError | None:
        """Why a large batch cannot be appended now, or None. Starts to raise the feature level if only that is missing."""
        image = self._image()
        if image.feature_level >= LARGE_BATCHES:
            return None
        if any(broker.feature_level < LARGE_BATCHES for broker in image.brokers.values()):
            return KafkaError(ErrorCode.MESSAGE_TOO_LARGE, "nodes of an older version take batches of at most 16 MiB; upgrade all nodes first")
        self._asking.maybe_start(self._raise_level)
        return KafkaError(ErrorCode.REQUEST_TIMED_OUT, "the cluster is switching on batches above 16 MiB; nothing was appended, retry")

    async def _raise_level(self) -> None:
        try:
            await self._controller.submit(UseLevel(LARGE_BATCHES), INTERNAL_TIMEOUT_MS)
        except KafkaError as error:
            log.debug("large batches are not allowed yet: %s", error)
