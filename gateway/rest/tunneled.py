"""aiokafka's consumer, on the node's tunnels. Only this file uses internals of aiokafka."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from aiokafka import AIOKafkaClient, AIOKafkaConsumer, ConsumerRecord, TopicPartition
from aiokafka.structs import OffsetAndMetadata

from gateway.loop import TunnelHost

LAST_COMMIT_S = 30.0
METADATA_AGE_MS = 10_000
"""A consumer finds new topics and partitions after this time."""


def first_offsets(records: Sequence[ConsumerRecord]) -> dict[TopicPartition, int]:
    return {TopicPartition(one.topic, one.partition): one.offset for one in reversed(records)}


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

    async def getmany(self, timeout_ms: int, max_records: int) -> dict[TopicPartition, list[ConsumerRecord]]:
        """A poll that fails moves no position. aiokafka would drop what it has taken before a record that it cannot unpack."""
        first = await super().getmany(timeout_ms=timeout_ms, max_records=1)
        if not first or max_records == 1:
            return dict(first)
        ((place, records),) = first.items()
        consumed = self._subscription.subscription.assignment.all_consumed_offsets()
        try:
            rest = await super().getmany(timeout_ms=0, max_records=max_records - 1)
        except Exception:
            for partition, position in consumed.items():
                self.seek(partition, records[0].offset if partition == place else position.offset)
            raise
        return {place: records + rest.pop(place, []), **rest}

    @contextmanager
    def uncommitted(self, records: Sequence[ConsumerRecord]) -> Iterator[None]:
        """Keep records that were just polled out of the commits that aiokafka makes in the background, also before a rebalance."""
        if not records:
            yield
            return
        assignment = self._subscription.subscription.assignment
        consumed = assignment.all_consumed_offsets
        assignment.all_consumed_offsets = lambda: consumed() | {one: OffsetAndMetadata(first, "") for one, first in first_offsets(records).items()}
        try:
            yield
        finally:
            del assignment.all_consumed_offsets

    async def committed_with_metadata(self, partitions: list[TopicPartition]) -> Any:
        return await self._coordinator.fetch_committed_offsets(partitions)
