"""A scrape of many partitions lets the event loop do other work."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

from admin_api.metrics import MetricsText
from broker.metadata.image import MetadataImage
from broker.metrics import Family
from broker.node.health.kafka_exporter import families
from broker.node.parts.consumer_lag import GroupLag, PartitionLag


async def test_ten_thousand_partitions_are_collected_in_many_turns() -> None:
    lags = tuple(PartitionLag("orders", number, 5, 9, 4, 0, "ok") for number in range(10_000))
    member: Any = SimpleNamespace(consumer_lag=SimpleNamespace(groups={"billing": GroupLag("billing", "Stable", "ok", 0, 0, lags)}))
    by_turn = [0]

    def counted() -> Iterator[Family]:
        for family in families(member, MetadataImage(), 1, False):
            by_turn[-1] += len(family.samples)
            asyncio.get_running_loop().call_soon(by_turn.append, 0)
            yield family

    text = await MetricsText(counted).render_aside()
    assert max(by_turn) <= 1_000
    assert (text.count(b"kafka_consumergroup_lag{"), text.count(b"# TYPE kafka_consumergroup_lag ")) == (10_000, 1)
