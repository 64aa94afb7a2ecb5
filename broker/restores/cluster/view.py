"""Finds the leaders of partitions for the calls of a restore, and on each leader what a call is about. Loop thread only."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from typing import NamedTuple, TypeVar

from broker.coordinator.runtime.coordinators import Coordinators, M
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.peers import Peers
from broker.partition.partition import Partition
from broker.shares.operators.positions import Positions
from chronik._kafka.errors import ErrorCode, KafkaError
from wal.entry import GroupId

_T = TypeVar("_T")


class ClusterView(NamedTuple):
    """The cluster as this node sees it. The methods raise KafkaError, after which a call can be repeated."""

    peers: Peers
    image: Callable[[], MetadataImage]
    replicas: Mapping[GroupId, Partition]
    """Partitions on this node."""
    queues: Positions
    alive: Callable[[], Collection[int]]
    """Ids of this node and of those that respond."""

    async def ask_leaders(self, partitions: Iterable[GroupId], ask: Callable[[int, list[bytes]], Awaitable[list[_T]]]) -> list[_T]:
        """Call each leader once with the partitions that it leads, and join the answers."""
        by_node: dict[int, list[bytes]] = {}
        for partition in partitions:
            by_node.setdefault(self.peers.leader_of(partition), []).append(partition)
        answers = []
        for node in sorted(by_node):  # partitions without a leader come first, and fail before anything is changed
            answers += await ask(node, by_node[node])
        return answers

    def led(self, partition_id: bytes) -> Partition:
        """Return a partition that this node leads."""
        partition = self.replicas.get(GroupId(partition_id))
        if partition is None or not partition.leadership()[1]:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER, "A partition is changing its leader; try again.")
        return partition

    def machines(self, coordinators: Coordinators[M], partitions: Iterable[bytes], refusal: str = "") -> list[M]:
        """Return this node's coordinator for each of these partitions of an internal topic."""
        serving = coordinators.serving()
        numbers = [self.led(one).index for one in partitions]
        if not serving.keys() >= set(numbers):
            raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, refusal)
        return [serving[number] for number in numbers]

    def topic(self, topic_id: bytes, restoring: bool | None = None) -> TopicImage:
        """Return a topic. `restoring`: whether a restore must have closed it, if that matters."""
        topic = self.image().topics_by_id.get(topic_id)
        if topic is None or restoring not in (None, topic.restoring):
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID, "The topic has changed meanwhile; try again.")
        return topic
