"""The names of topics and partitions, for all parts of the client."""

from __future__ import annotations

from collections.abc import Collection, Iterable

NO_TOPIC_ID = bytes(16)

TopicPartition = tuple[str, int]
"""A topic and the number of one of its partitions. As in Kafka's clients, variables of this type are called `tp`."""


def by_topic(tps: Iterable[TopicPartition]) -> dict[str, list[int]]:
    """The numbers of the partitions, by topic. Keeps their order."""
    topics: dict[str, list[int]] = {}
    for name, number in tps:
        topics.setdefault(name, []).append(number)
    return topics


def last_version(topic_ids: Collection[bytes]) -> int:
    """The version of Fetch or Produce for these topics. Version 13 names them by id, which brokers before Kafka 2.8 do not give."""
    return 12 if NO_TOPIC_ID in topic_ids else 13
