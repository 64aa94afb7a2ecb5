"""The client's knowledge of the cluster: its brokers, and the ids and leaders of topics. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from math import inf

from chronik._kafka.client.connection.doubts import doubts
from chronik._kafka.client.connection.inquiries import Inquiries
from chronik._kafka.client.connection.setup_cache import SetupCache
from chronik._kafka.client.errors import Cause, RefusedError, check
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.metadata import MetadataResponsePartition, MetadataResponseTopic
from chronik._kafka.security.rights import Needs

AGE_S_MAX = 30.0
"""Added partitions are found after this time. A new leader is found at the first error."""
DOUBTED_AGE_S_MAX = 0.5
"""The same for a topic with a doubted leader, which returns no error."""

Address = tuple[str, int]


def check_topic(name: str, code: int, needs: Needs | None = None) -> None:
    """Raise the error of a topic in a response to Metadata."""
    if code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
        raise RefusedError(f"topic {name}", code, "there is no such topic", Cause.NO_TOPIC)
    check(code, f"topic {name}", needs=needs)


@dataclass(frozen=True, slots=True)
class TopicMetadata:
    """One topic at the time `read_s`. `leaders`: node ids by partition, without the partitions whose leader does not run."""

    name: str
    topic_id: bytes
    error_code: int
    partitions: list[MetadataResponsePartition]
    leaders: Mapping[int, int]
    read_s: float

    @classmethod
    def of(cls, topic: MetadataResponseTopic, brokers: Mapping[int, Address], now_s: float) -> TopicMetadata:
        leaders = {one.partition_index: one.leader_id for one in topic.partitions if one.leader_id in brokers}
        return cls(topic.name or "", bytes(topic.topic_id), topic.error_code, topic.partitions, leaders, now_s)

    def check_partition(self, number: int) -> None:
        count = len(self.partitions)
        if not 0 <= number < count:
            what = f"partition {number} of topic {self.name}"
            raise RefusedError(what, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"the topic has {count} partitions", Cause.NO_PARTITION)

    def leader(self, number: int) -> int:
        """Raises RefusedError if the partition does not exist or has no leader."""
        if number not in self.leaders:
            self.check_partition(number)
            raise RefusedError(f"partition {self.name}-{number}", ErrorCode.LEADER_NOT_AVAILABLE)
        return self.leaders[number]


@dataclass(frozen=True)
class MetadataSnapshot:
    """Several topics as of one response. `topics` includes those with an error. `matching`: the names that fit the pattern."""

    topics: Mapping[str, TopicMetadata] = field(default_factory=dict)
    matching: frozenset[str] = frozenset()
    leaders: Mapping[TopicPartition, int] = field(default_factory=dict)
    brokers: Mapping[int, Address] = field(default_factory=dict)

    def count(self, name: str) -> int:
        """The number of partitions; 0 for a topic that does not exist."""
        return len(self.topics[name].partitions) if name in self.topics else 0

    def topic_id(self, name: str) -> bytes | None:
        return self.topics[name].topic_id if self.count(name) else None


class MetadataCache:
    """The last metadata of one cluster, shared by a client and its copies.

    It has no lock, so that native threads, greenlets and the child of a fork can all use it. Each change is one operation on a dictionary.
    """

    def __init__(self) -> None:
        self.cluster_id: str | None = None
        self.brokers: Mapping[int, Address] = {}
        """Those of the last response."""
        self.addresses: dict[int, Address] = {}
        """Of all brokers that a response has named. The leader of a cached topic may be missing in a later response."""
        self.clock_due_s = -inf
        """When a producer next compares its clock with the cluster's."""
        self.inquiries = Inquiries()
        self.setup = SetupCache()
        self._topics: dict[str, TopicMetadata] = {}
        self._pruned_s = 0.0

    def topic(self, name: str, now_s: float) -> TopicMetadata | None:
        """None unless the topic has existed a short while ago."""
        found = self._topics.get(name)
        if found is None:
            return None
        age_s = now_s - found.read_s
        if doubts and age_s >= DOUBTED_AGE_S_MAX and self._has_doubted_leader(found):
            return None
        return found if age_s < AGE_S_MAX else None

    def _has_doubted_leader(self, topic: TopicMetadata) -> bool:
        return any(node in self.addresses and self.addresses[node] in doubts for node in set(topic.leaders.values()))

    def set_brokers(self, cluster_id: str | None, brokers: Mapping[int, Address]) -> None:
        self.cluster_id = cluster_id
        self.addresses.update(brokers)
        self.brokers = brokers

    def set_topics(self, topics: Iterable[TopicMetadata], now_s: float) -> None:
        if now_s - self._pruned_s > AGE_S_MAX:
            self._pruned_s = now_s
            self._topics = {name: one for name, one in self._topics.copy().items() if now_s - one.read_s < AGE_S_MAX}
        for topic in topics:
            if topic.error_code:
                self._topics.pop(topic.name, None)
            else:
                self._topics[topic.name] = topic

    def expire(self) -> None:
        """The next use of each topic asks a broker."""
        self._topics = {}
