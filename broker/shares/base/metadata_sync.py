"""Brings this node's metadata up to date before a decision that cannot be undone."""

from __future__ import annotations

import asyncio

from broker.io.tasks import OneAtATime, Tasks
from broker.metadata.operations.controller import Controller
from chronik._kafka.errors import KafkaError


class MetadataSync:
    """Waits for the current metadata. Callers that wait at the same time share one request to the leader of `__meta`."""

    def __init__(self, controller: Controller, tasks: Tasks) -> None:
        self._controller = controller
        self._waiting: list[asyncio.Future[KafkaError | None]] = []
        self._asking = OneAtATime(tasks.spawn)

    async def wait(self) -> None:
        """Return when the image shows every change that was confirmed before this call. Raises KafkaError."""
        future: asyncio.Future[KafkaError | None] = asyncio.get_running_loop().create_future()
        self._waiting.append(future)
        self._asking.maybe_start(self._run)
        if (error := await future) is not None:
            raise KafkaError(error.code, "The current settings are unknown, because the leader of __meta does not respond.")

    async def _run(self) -> None:
        while self._waiting:
            waiting, self._waiting, failure = self._waiting, [], None
            try:
                await self._controller.confirm_removals(())  # every release knows this operation, and an empty one writes nothing
            except KafkaError as error:
                failure = error
            for future in waiting:
                if not future.done():
                    future.set_result(failure)
