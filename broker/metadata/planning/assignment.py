"""Assigns replicas to brokers. Pure functions of the image; the error texts are those of Kafka's controller.

Placement is greedy. The leader is the broker with the fewest leaders of the topic, then of the cluster. Followers go to nodes and racks that the
partition does not use yet, then to the broker with the fewest followers of the topic, then with the fewest replicas. Ties are broken round-robin from
a start derived from the topic's id, so that small topics do not all start at the same broker. A broker without a rack counts as its own rack.

Each choice compares all brokers. In a large topic one choice therefore stands for many partitions; otherwise one request could hold the controller
for seconds.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

from broker.config import WORKER_STRIDE
from broker.metadata.image import BrokerImage, MetadataImage
from chronik._kafka.errors import ErrorCode, KafkaError

SINGLE_CHOICES_WORK = 1_500
"""While partitions times brokers are at most this, each partition gets a choice of its own."""
ROUND_SHARE = 3
"""Otherwise a round of choices, one for each broker, places a third of the remaining partitions."""


class BrokerLoad:
    """Number of replicas and preferred leaders per broker."""

    __slots__ = ("leaders", "replicas")

    def __init__(self) -> None:
        self.leaders: dict[int, int] = {}
        self.replicas: dict[int, int] = {}

    @classmethod
    def of(cls, assignments: Iterable[Sequence[int]]) -> BrokerLoad:
        load = cls()
        for replicas, times in Counter(map(tuple, assignments)).items():
            load.add(replicas, times)
        return load

    @classmethod
    def of_image(cls, image: MetadataImage) -> BrokerLoad:
        return cls.of(partition.replicas for topic in image.topics.values() for partition in topic.partitions)

    def followers(self, broker: int) -> int:
        """Count followers only: a broker that has no leaders yet must not be filled up with followers."""
        return self.replicas.get(broker, 0) - self.leaders.get(broker, 0)

    def add(self, replicas: Sequence[int], change: int = 1) -> None:
        """Count the replicas of `change` partitions; a negative number removes them."""
        self.leaders[replicas[0]] = self.leaders.get(replicas[0], 0) + change
        for broker in replicas:
            self.replicas[broker] = self.replicas.get(broker, 0) + change


def check_replication_factor(replication_factor: int, broker_count: int) -> None:
    if replication_factor > broker_count:
        raise KafkaError(
            ErrorCode.INVALID_REPLICATION_FACTOR,
            f"Unable to replicate the partition {replication_factor} time(s): The target replication factor of {replication_factor} "
            f"cannot be reached because only {broker_count} broker(s) are registered.",
        )


def place(
    brokers: Mapping[int, BrokerImage],
    load: BrokerLoad,
    topic_id: bytes,
    existing: Sequence[Sequence[int]],
    count: int,
    replication_factor: int,
    unavailable: Collection[int] = (),
) -> list[tuple[int, ...]]:
    """Return the replicas of `count` new partitions of a topic with the partitions `existing`. The first replica is the preferred leader.

    `load` is the cluster's load and is updated. Brokers in `unavailable` become leaders only if all are unavailable, and followers only if no other
    broker is in an equally good rack. A majority of available replicas comes before racks, because the partition gets no leader without it.
    Raises KafkaError(INVALID_REPLICATION_FACTOR).
    """
    check_replication_factor(replication_factor, len(brokers))
    ids = sorted(brokers)
    size = len(ids)
    start = int.from_bytes(topic_id[-8:], "big") % size
    racks = {broker: brokers[broker].rack or broker for broker in ids}
    nodes = [broker % WORKER_STRIDE for broker in ids]
    topic = BrokerLoad.of(existing)
    placed: list[tuple[int, ...]] = []
    number = len(existing)

    def choose(turn: int) -> tuple[int, ...]:
        leader = min(
            range(size),
            key=lambda i: (
                ids[i] in unavailable,
                topic.leaders.get(ids[i], 0),
                topic.replicas.get(ids[i], 0),
                load.leaders.get(ids[i], 0),
                load.replicas.get(ids[i], 0),
                (i - turn) % size,
            ),
        )
        chosen = [ids[leader]]
        used = {racks[ids[leader]]: 1}
        used_nodes = {nodes[leader]}
        for _ in range(replication_factor - 1):
            needs_available = 2 * (sum(broker in unavailable for broker in chosen) + 1) >= replication_factor
            follower = min(
                (i for i in range(size) if ids[i] not in chosen),
                key=lambda i: (
                    needs_available and ids[i] in unavailable,
                    nodes[i] in used_nodes,
                    used.get(racks[ids[i]], 0),
                    ids[i] in unavailable,
                    topic.followers(ids[i]),
                    topic.replicas.get(ids[i], 0),
                    load.replicas.get(ids[i], 0),
                    (i - turn) % size,
                ),
            )
            chosen.append(ids[follower])
            used_nodes.add(nodes[follower])
            used[racks[ids[follower]]] = used.get(racks[ids[follower]], 0) + 1
        return tuple(chosen)

    while left := count - len(placed):
        times = 1 if left * size <= SINGLE_CHOICES_WORK else max(1, left // (ROUND_SHARE * size))
        choices = []
        for _ in range(min(size, left)):
            choices.append(choose(start + number + number // size))  # vary a broker's followers, so that its load spreads when it fails
            topic.add(choices[-1], times)
            load.add(choices[-1], times)
            number += 1
        placed += choices * times
    return placed


def without_broker(replicas: Sequence[int], leaving: int, brokers: Mapping[int, BrokerImage], load: BrokerLoad) -> tuple[int, ...] | None:
    """Return `replicas` with `leaving` replaced by one of `brokers`: in an unused rack if possible, then the one with the fewest replicas.

    If `leaving` was the preferred leader, the one with the fewest preferred leaderships follows it. `load` is updated. None: no broker is left.
    """
    kept = [broker for broker in replicas if broker != leaving]
    used = {brokers[broker].rack or broker for broker in kept if broker in brokers}
    candidates = [broker for broker in sorted(brokers) if broker not in kept]
    if not candidates:
        return None
    new = min(candidates, key=lambda broker: ((brokers[broker].rack or broker) in used, load.replicas.get(broker, 0)))
    chosen = [new if broker == leaving else broker for broker in replicas]
    if replicas[0] == leaving:
        leader = min(chosen, key=lambda broker: load.leaders.get(broker, 0))
        chosen = [leader, *(broker for broker in chosen if broker != leader)]
        load.leaders[leader] = load.leaders.get(leader, 0) + 1
    load.replicas[new] = load.replicas.get(new, 0) + 1
    return tuple(chosen)


def check_manual_replicas(replicas: Sequence[int], image: MetadataImage, replication_factor: int | None) -> None:
    """Raise KafkaError(INVALID_REPLICA_ASSIGNMENT) unless `replicas` are distinct registered brokers, as many as `replication_factor` (None =
    any)."""
    reason = ""
    if not replicas:
        reason = "an empty replica list."
    for position, broker in enumerate(replicas):
        if broker in replicas[:position]:
            reason = f"the broker {broker} more than once."
        elif broker not in image.brokers:
            reason = f"broker {broker}, but no such broker is registered."
        if reason:
            break
    if not reason and replication_factor is not None and len(replicas) != replication_factor:
        reason = (
            f"a partition with {len(replicas)} replica(s), but this is not consistent with previous partitions, "
            f"which have {replication_factor} replica(s)."
        )
    if reason:
        raise KafkaError(ErrorCode.INVALID_REPLICA_ASSIGNMENT, f"The manual partition assignment includes {reason}")


def check_manual_assignments(assignments: Mapping[int, Sequence[int]], image: MetadataImage) -> list[tuple[int, ...]]:
    """Return the assigned replicas of partitions 0…n-1. Raises KafkaError(INVALID_REPLICA_ASSIGNMENT)."""
    replication_factor: int | None = None
    for replicas in assignments.values():
        check_manual_replicas(replicas, image, replication_factor)
        replication_factor = len(replicas)
    return [tuple(assignments[number]) for number in range(len(assignments))]
