"""A snapshot of some topics for a consumer: their ids, and the leaders of their partitions."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.protocol._generated.metadata import MetadataResponseTopic


@dataclass(frozen=True)
class MetadataSnapshot:
    """`topics` includes those with an error. `matching`: the names that fit the pattern. `leaders` lacks partitions whose leader does not run."""

    topics: Mapping[str, MetadataResponseTopic] = field(default_factory=dict)
    matching: frozenset[str] = frozenset()
    leaders: Mapping[TopicPartition, int] = field(default_factory=dict)
    brokers: Mapping[int, tuple[str, int]] = field(default_factory=dict)

    def count(self, name: str) -> int:
        """The number of partitions; 0 for a topic that does not exist."""
        return len(self.topics[name].partitions) if name in self.topics else 0

    def topic_id(self, name: str) -> bytes | None:
        return self.topics[name].topic_id if self.count(name) else None


def read_layout(client: Client, names: Collection[str], pattern: re.Pattern[str] | None = None, create: bool = False) -> MetadataSnapshot:
    """The topics `names`, and those whose whole name fits `pattern`. `create`: where the cluster creates topics at their first use."""
    found = client.metadata(names if pattern is None else None, create).topics
    matching = frozenset(one.name for one in found if one.name and pattern and not one.is_internal and pattern.fullmatch(one.name))
    topics = {one.name: one for one in found if one.name and (one.name in names or one.name in matching)}
    leaders = {
        (name, one.partition_index): one.leader_id for name, topic in topics.items() for one in topic.partitions if one.leader_id in client.brokers
    }
    return MetadataSnapshot(topics, matching, leaders, dict(client.brokers))
