"""Places the partitions of a backup on the brokers of a new cluster, so that all nodes download about the same. Pure.

A broker *restores* if its node runs with `--restore-from`. Only such brokers are first voters, so no voter is ever empty. The other seeds get
replicas too, but join as learners and copy them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from broker.backup.archive import Chain
from broker.config import WORKER_STRIDE
from broker.metadata.image import MetadataImage, TopicImage
from raft.core.replica_id import replica_of
from wal.entry import GroupId

PARTITION_BYTES = 4096
"""Added to each partition, so that empty ones are spread too."""


class Seat(NamedTuple):
    """A broker of the new cluster. Without a rack, its node is its rack."""

    broker: int
    rack: str | None = None
    restores: bool = True

    @property
    def node(self) -> int:
        return self.broker % WORKER_STRIDE


def size_of(chain: Chain) -> int:
    return sum(piece.size_bytes for piece in chain.all_pieces())


def replicas_max(saved: MetadataImage, seats: Sequence[Seat]) -> int:
    """The most replicas that a partition gets. Workers of one node share a disk, so a node gets several only if an old node had as many."""
    assignments = {one.replicas for topic in saved.topics.values() for one in topic.partitions}
    on_one_node = max((count for replicas in assignments for count in Counter(broker % WORKER_STRIDE for broker in replicas).values()), default=1)
    return sum(min(workers, on_one_node) for workers in Counter(seat.node for seat in seats).values())


def place(image: MetadataImage, chains: Mapping[bytes, Chain], seats: Sequence[Seat]) -> dict[str, TopicImage]:
    """The topics with their new replicas. The largest partitions are placed first, so that the small ones even out the rest."""
    most = replicas_max(image, seats)
    partitions = [one for topic in image.topics.values() for one in topic.partitions]
    sizes = {one.group_id: size_of(chains.get(one.group_id, Chain())) + PARTITION_BYTES for one in partitions}
    load = _Load(seats)
    chosen: dict[GroupId, list[Seat]] = {}
    for one in sorted(partitions, key=lambda one: -sizes[one.group_id]):
        chosen[one.group_id] = load.add(min(len(one.replicas), most), sizes[one.group_id])
    leaders: Counter[int] = Counter()
    return {name: _with_replicas(topic, chosen, leaders) for name, topic in image.topics.items()}


class _Load:
    """The bytes that nodes and brokers have got so far."""

    def __init__(self, seats: Sequence[Seat]) -> None:
        self._seats = seats
        self._node_bytes: Counter[int] = Counter()
        self._broker_bytes: Counter[int] = Counter()

    def add(self, replicas: int, size_bytes: int) -> list[Seat]:
        """Choose the brokers of one partition: in different racks, then on different nodes, then those with the least. The first one restores."""
        chosen: list[Seat] = []
        racks: Counter[str | int] = Counter()
        nodes: Counter[int] = Counter()

        def cost(seat: Seat) -> tuple[int, ...]:
            return racks[seat.rack or seat.node], nodes[seat.node], self._node_bytes[seat.node], self._broker_bytes[seat.broker]

        for _ in range(replicas):
            seat = min((one for one in self._seats if one not in chosen and (chosen or one.restores)), key=cost)
            chosen.append(seat)
            racks[seat.rack or seat.node] += 1
            nodes[seat.node] += 1
            self._node_bytes[seat.node] += size_bytes
            self._broker_bytes[seat.broker] += size_bytes
        return chosen


def _with_replicas(topic: TopicImage, chosen: Mapping[GroupId, list[Seat]], leaders: Counter[int]) -> TopicImage:
    """The preferred leader is the replica that leads the least of this topic, then of the cluster. Updates `leaders`."""
    in_topic: Counter[int] = Counter()
    partitions = []
    for one in topic.partitions:
        seats = sorted(chosen[one.group_id], key=lambda seat: (in_topic[seat.broker], leaders[seat.broker]))
        in_topic[seats[0].broker] += 1
        leaders[seats[0].broker] += 1
        voters = tuple(replica_of(seat.broker) for seat in seats if seat.restores)
        partitions.append(replace(one, replicas=tuple(seat.broker for seat in seats), first_voters=voters, original=(), leaving=()))
    return replace(topic, partitions=tuple(partitions))
