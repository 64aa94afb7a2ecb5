"""aiokafka's consumer, on the node's tunnels. Only this file uses internals of aiokafka."""

from __future__ import annotations

import asyncio
from typing import Any

from aiokafka import AIOKafkaClient, AIOKafkaConsumer, TopicPartition

from gateway.loop import TunnelHost

LAST_COMMIT_S = 30.0
METADATA_AGE_MS = 10_000
"""A consumer finds new topics and partitions after this time."""


class _Client(AIOKafkaClient):  # type: ignore[misc]
    def __init__(self, host: TunnelHost) -> None:
        super().__init__(client_id="chronik-gateway", metadata_max_age_ms=METADATA_AGE_MS)
        self._tunnel = host
        advertised = self.cluster.broker_metadata
        self.cluster.broker_metadata = lambda node_id: (found := advertised(node_id)) and found._replace(host=host, port=node_id)

    @property
    def hosts(self) -> list[tuple[TunnelHost, int, int]]:
        return [(self._tunnel, self._tunnel.node.node_id, 0)]


class TunneledConsumer(AIOKafkaConsumer):  # type: ignore[misc]
    def __init__(self, host: TunnelHost, **options: Any) -> None:
        super().__init__(**options)
        self._client = _Client(host)

    async def stop(self) -> None:
        """aiokafka's own last commit never ends if the coordinator has moved, because a closing consumer does not look for it."""
        try:
            if self._coordinator is not None and self._enable_auto_commit:
                self._coordinator._enable_auto_commit = False
                if self.assignment():
                    await asyncio.wait_for(self.commit(), LAST_COMMIT_S)
        finally:
            await super().stop()

    async def committed_with_metadata(self, partitions: list[TopicPartition]) -> Any:
        return await self._coordinator.fetch_committed_offsets(partitions)
