"""Plans where the replicas of a node that stays away are rebuilt. Pure.

A replica gets a new place only if nothing becomes worse by it: its partition has a leader, the target is running and has room for it, and the
partition keeps as many racks. So the loss of a whole rack moves nothing, and full disks stay usable. The other replicas stay where they are.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from broker.metadata.image import MetadataImage, PartitionImage
from broker.metadata.planning.assignment import BrokerLoad, without_broker
from broker.metadata.planning.balance import Place
from broker.metadata.records import PartitionMove
from wal.entry import GroupId

MOVES_MAX = 1_000
"""In one task, so that a plan takes some milliseconds. The next task has the others."""

NO_LEADER = "have no leader, because too many of their replicas are away"
NO_NODE = "need another node"
NO_RACK = "need another node in a rack of its own"
NO_ROOM = "need a node with more free disk space"


class Replacement(NamedTuple):
    """`stay`: partitions whose replica cannot be rebuilt, by reason."""

    moves: tuple[PartitionMove, ...]
    stay: dict[str, list[str]]


class _Places:
    """Nodes that can take replicas. `room`: bytes that each of them may still take."""

    def __init__(self, image: MetadataImage, node: int, room: Mapping[int, int]) -> None:
        self._image = image
        self._node = node
        self._room = dict(room)
        self._load = BrokerLoad.of_image(image)
        self._racks = {broker: found.rack or broker for broker, found in image.brokers.items()}

    def take(self, partition: PartitionImage, size_bytes: int) -> tuple[int, ...] | str:
        """The new replicas of `partition`, or why there are none."""
        image, node, racks = self._image, self._node, self._racks
        kept = [broker for broker in partition.replicas if broker != node]
        free = [broker for broker in self._room if broker not in partition.replicas and (partition.group_id, broker) not in image.removals]
        used = {racks.get(broker, broker) for broker in kept}
        apart = [broker for broker in free if racks[broker] not in used or racks.get(node, node) in used]
        fit = [broker for broker in apart if self._room[broker] >= size_bytes]
        if not fit:
            return NO_ROOM if apart else NO_RACK if free else NO_NODE
        allowed = {broker: image.brokers[broker] for broker in (*kept, *fit) if broker in image.brokers}
        replicas = without_broker(partition.replicas, node, allowed, self._load)
        if replicas is None:
            return NO_NODE
        (new,) = set(replicas) - set(kept)
        self._room[new] -= size_bytes
        return replicas


def plan_replacement(
    image: MetadataImage, node: int, leader_of: Callable[[GroupId], int], room: Mapping[int, int], sizes: Mapping[Place, int]
) -> Replacement:
    """Return the moves that rebuild the replicas of `node`, at most MOVES_MAX.

    Args:
        leader_of: node id of the leader of a partition, -1 if there is none.
        room: bytes that each running node may take.
        sizes: bytes of each partition; a missing one counts as empty.
    """
    places = _Places(image, node, {broker: free for broker, free in sorted(room.items()) if broker != node and broker in image.brokers})
    moves: list[PartitionMove] = []
    stay: dict[str, list[str]] = {}
    for topic in image.topics.values():
        for partition in topic.partitions:
            if node not in partition.replicas or partition.original or partition.leaving or len(moves) == MOVES_MAX:
                continue
            place = (topic.topic_id, partition.partition)
            found = places.take(partition, sizes.get(place, 0)) if leader_of(partition.group_id) >= 0 else NO_LEADER
            if isinstance(found, str):
                stay.setdefault(found, []).append(f"{topic.name}-{partition.partition}")
            else:
                moves.append(PartitionMove(*place, partition.replicas, found))
    return Replacement(tuple(moves), stay)


def replicas_on(image: MetadataImage, node: int) -> int:
    """How many partitions have a replica on `node`."""
    return sum(node in partition.replicas for topic in image.topics.values() for partition in topic.partitions)
