"""The name of a partition, for all parts of the client."""

from __future__ import annotations

from collections.abc import Iterable

TopicPartition = tuple[str, int]
"""A topic and the number of one of its partitions. As in Kafka's clients, variables of this type are called `tp`."""


def by_topic(tps: Iterable[TopicPartition]) -> dict[str, list[int]]:
    """The numbers of the partitions, by topic. Keeps their order."""
    topics: dict[str, list[int]] = {}
    for name, number in tps:
        topics.setdefault(name, []).append(number)
    return topics
