"""Plans moves that give every broker its share: as many replicas, as much data and load, as many preferred leaders, on different racks.

Greedy, and each step is an improvement, so it ends, and a balanced cluster gets an empty plan. Racks come first: a partition never uses fewer racks
than before. Then the numbers of replicas get within one of each other, then sizes get within SIZE_TOLERANCE of the mean by exchanging replicas, then
leaders are evened out by a new order of replicas, which moves no data. Load comes last, for replicas and for leaders: its exchanges keep
numbers and sizes even. Replicas of removed brokers get new places before all this. Pure.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Collection, Iterator, Mapping

from broker.metadata.image import MetadataImage
from broker.metadata.planning.assignment import BrokerLoad, without_broker
from broker.metadata.planning.default_replicas import follows_nodes
from broker.metadata.planning.redundancy import count_nodes
from broker.metadata.records import PartitionMove
from chronik._kafka.errors import ErrorCode, KafkaError

SIZE_TOLERANCE = 0.05
LOAD_TOLERANCE = 0.1
LOAD_IGNORED = 100_000
"""Bytes per second. A smaller difference between brokers is not worth a move."""
BUSY_CANDIDATES_MAX = 20
LOAD_STEPS_MAX = 100
CANDIDATES_MAX = 500
"""Replicas that are compared for one step, so that a plan for thousands of partitions takes about a second."""

Place = tuple[bytes, int]


class _Plan:
    """The replicas as planned so far, and what each broker has then. Only `put` changes them."""

    def __init__(self, image: MetadataImage, brokers: Collection[int], sizes: Mapping[Place, int], led: Collection[Place]) -> None:
        self.brokers = sorted(brokers)
        self.racks = {broker: image.brokers[broker].rack or broker for broker in image.brokers}
        self.replicas: dict[Place, tuple[int, ...]] = {}
        self.held: dict[int, set[Place]] = {broker: set() for broker in image.brokers}
        self.bytes = dict.fromkeys(image.brokers, 0)
        self.of_topic: Counter[tuple[int, bytes]] = Counter()
        self.sizes = sizes
        self.before: dict[Place, tuple[int, ...]] = {}
        for topic in image.topics.values():
            for partition in topic.partitions:
                if not (partition.original or partition.leaving or partition.group_id in image.lost):
                    place, kept = (topic.topic_id, partition.partition), tuple(broker for broker in partition.replicas if broker in image.brokers)
                    if kept == partition.replicas or (place in led and len({*kept, *brokers}) >= len(partition.replicas)):
                        self.before[place] = partition.replicas
                        self.put(place, kept)

    def put(self, place: Place, replicas: tuple[int, ...]) -> None:
        size = self.sizes.get(place, 0)
        for broker in self.replicas.get(place, ()):
            self.held[broker].discard(place)
            self.bytes[broker] -= size
            self.of_topic[broker, place[0]] -= 1
        self.replicas[place] = replicas
        for broker in replicas:
            self.held[broker].add(place)
            self.bytes[broker] += size
            self.of_topic[broker, place[0]] += 1

    def move(self, place: Place, source: int, target: int) -> None:
        self.put(place, tuple(target if broker == source else broker for broker in self.replicas[place]))

    def racks_gained(self, place: Place, source: int, target: int) -> int:
        """How many more racks the partition uses after the move."""
        others = {self.racks[broker] for broker in self.replicas[place] if broker != source}
        return (self.racks[target] not in others) - (self.racks[source] not in others)

    def movable(self, source: int, target: int) -> list[Place]:
        """Replicas of `source` that `target` can take. At most CANDIDATES_MAX; those of the topic with the largest surplus come first."""
        found = [place for place in self.held[source] - self.held[target] if self.racks_gained(place, source, target) >= 0]
        found.sort(key=lambda place: (self.of_topic[target, place[0]] - self.of_topic[source, place[0]], place))
        return found[:CANDIDATES_MAX]


def plan_balance(
    image: MetadataImage, brokers: Collection[int], sizes: Mapping[Place, int], loads: Mapping[Place, int] = {}, led: Collection[Place] = ()
) -> list[PartitionMove]:
    """Return the moves. `brokers`: those that may get replicas. `sizes`: bytes of each partition; a missing one counts as empty.

    `loads`: bytes per second that are written to each. `led`: partitions with a leader; only they can replace replicas of removed brokers.
    Partitions that are being moved stay as they are.
    """
    plan = _Plan(image, brokers, sizes, led)
    if len(plan.brokers) < 2:
        return []
    before = plan.before
    _replace_removed(plan)
    _spread_over_racks(plan)
    planned: dict[Place, tuple[int, ...]] = {}
    while planned != plan.replicas:  # exchanges may make a better distribution of numbers possible, if racks had prevented it
        planned = dict(plan.replicas)
        _even_out_numbers(plan)
        _even_out_sizes(plan)
    _even_out_load(plan, loads)
    _even_out_leaders(plan)
    _even_out_load_of_leaders(plan, loads)
    return [PartitionMove(*place, before[place], replicas) for place, replicas in plan.replicas.items() if replicas != before[place]]


def _replace_removed(plan: _Plan) -> None:
    for place, before in plan.before.items():
        while len(plan.replicas[place]) < len(before):
            _, emptiest = min((len(plan.held[broker]), broker) for broker in plan.brokers if broker not in plan.replicas[place])
            plan.put(place, (*plan.replicas[place], emptiest))


def _spread_over_racks(plan: _Plan) -> None:
    """Move replicas that share a rack to one that the partition does not use yet."""
    if len({plan.racks[broker] for broker in plan.brokers}) < 2:
        return
    for place in list(plan.replicas):
        for source in plan.replicas[place][1:]:
            targets = [b for b in plan.brokers if b not in plan.replicas[place] and plan.racks_gained(place, source, b) > 0]
            if targets:
                plan.move(place, source, min(targets, key=lambda broker: (len(plan.held[broker]), broker)))


def _pairs(plan: _Plan, load: Mapping[int, int]) -> Iterator[tuple[int, int]]:
    """Pairs of a fuller and an emptier broker, those with the largest difference first."""
    ordered = sorted(plan.brokers, key=lambda broker: (load[broker], broker))
    pairs = [(load[source] - load[target], source, target) for i, target in enumerate(ordered) for source in ordered[i + 1 :]]
    pairs.sort(key=lambda pair: (-pair[0], pair[1], pair[2]))
    return ((source, target) for _, source, target in pairs)


def _even_out_numbers(plan: _Plan) -> None:
    mean = sum(len(plan.held[broker]) for broker in plan.brokers) / len(plan.brokers)

    def improve() -> bool:
        load = {broker: len(plan.held[broker]) for broker in plan.brokers}
        for source, target in _pairs(plan, load):
            if load[source] - load[target] < 2:
                return False
            if places := plan.movable(source, target):
                surplus = plan.of_topic[source, places[0][0]] - plan.of_topic[target, places[0][0]]
                alike = [p for p in places if plan.of_topic[source, p[0]] - plan.of_topic[target, p[0]] == surplus]
                # What both shall have at the end, for each replica that still has to move.
                wanted = (plan.bytes[source] - plan.bytes[target]) / (load[source] - load[target])
                alike.sort(key=lambda place: (abs(plan.sizes.get(place, 0) - wanted), place))
                # Several at once in large clusters, but none that would have to move again.
                count = min(int(load[source] - mean), int(mean - load[target]), len(places) // 10)
                for place in alike[: max(1, count)]:
                    plan.move(place, source, target)
                return True
        return False

    while improve():
        pass


def _even_out_sizes(plan: _Plan) -> None:
    """Exchange a large replica for a smaller one, while a broker differs from the mean by more than the tolerance."""
    tolerated = SIZE_TOLERANCE * sum(plan.bytes[broker] for broker in plan.brokers) / len(plan.brokers)

    def improve() -> bool:
        mean = sum(plan.bytes[broker] for broker in plan.brokers) / len(plan.brokers)
        for source, target in _pairs(plan, plan.bytes):
            gap = plan.bytes[source] - plan.bytes[target]
            if max(plan.bytes[source] - mean, mean - plan.bytes[target]) <= tolerated:
                continue
            if found := _best_exchange(plan, source, target, gap):
                there, back = found
                plan.move(there, source, target)
                if back is not None:
                    plan.move(back, target, source)
                return True
        return False

    for _ in range(4 * len(plan.replicas)):
        if not improve():
            return


def _best_exchange(plan: _Plan, source: int, target: int, gap: int) -> tuple[Place, Place | None] | None:
    """The replica to move to `target`, and the one to move back, so that half of `gap` moves. None if nothing halves it at least roughly."""

    def size(place: Place | None) -> int:
        return plan.sizes.get(place, 0) if place is not None else 0

    there = sorted(plan.movable(source, target), key=size)
    back: list[Place | None] = [*sorted(plan.movable(target, source), key=size)]
    if len(plan.held[source]) > len(plan.held[target]):
        back.insert(0, None)  # the numbers stay within one

    best: tuple[float, Place, Place | None] | None = None
    at = 0
    for large in there:  # both lists are sorted, so the best partner only moves up
        while at + 1 < len(back) and abs(size(large) - size(back[at + 1]) - gap / 2) <= abs(size(large) - size(back[at]) - gap / 2):
            at += 1
        if at < len(back):
            distance = abs(size(large) - size(back[at]) - gap / 2)
            if best is None or distance < best[0]:
                best = (distance, large, back[at])
    return (best[1], best[2]) if best is not None and best[0] < gap / 4 else None


def _even_out_leaders(plan: _Plan) -> None:
    """While a broker leads two more than another, hand leaderships on along the shortest chain of common partitions."""
    led: dict[int, set[Place]] = {broker: set() for broker in plan.held}
    for place, replicas in plan.replicas.items():
        led[replicas[0]].add(place)

    def improve() -> bool:
        for source in sorted(plan.brokers, key=lambda broker: (-len(led[broker]), broker)):
            came: dict[int, tuple[int, Place]] = {}
            queue = deque([source])
            while queue:
                broker = queue.popleft()
                if len(led[source]) - len(led[broker]) >= 2:
                    while broker != source:
                        giver, place = came[broker]
                        rest = tuple(other for other in plan.replicas[place] if other != broker)
                        plan.replicas[place] = (broker, *rest)
                        led[giver].discard(place)
                        led[broker].add(place)
                        broker = giver
                    return True
                for place in sorted(led[broker]):
                    for other in plan.replicas[place]:
                        if other != source and other not in came and other in plan.brokers:
                            came[other] = (broker, place)
                            queue.append(other)
        return False

    while improve():
        pass


def _uneven_pairs(plan: _Plan, load: Mapping[int, int]) -> Iterator[tuple[int, int]]:
    """Pairs of a busier and a quieter broker, one of which is too far from the mean."""
    mean = sum(load[broker] for broker in plan.brokers) / len(plan.brokers)
    tolerated = max(LOAD_TOLERANCE * mean, LOAD_IGNORED)
    return ((source, target) for source, target in _pairs(plan, load) if max(load[source] - mean, mean - load[target]) > tolerated)


def _load_exchanges(there: list[Place], back: list[Place], loads: Mapping[Place, int], gap: int) -> Iterator[tuple[Place, Place]]:
    """Pairs whose exchange makes `gap` clearly smaller, the best first."""
    busy = sorted(there, key=lambda place: abs(loads.get(place, 0) - gap / 2))[:BUSY_CANDIDATES_MAX]
    left = ((abs(gap - 2 * (loads.get(one, 0) - loads.get(other, 0))), one, other) for one in busy for other in back[:CANDIDATES_MAX])
    return ((one, other) for _, one, other in sorted(found for found in left if found[0] < 0.98 * gap))


def _even_out_load(plan: _Plan, loads: Mapping[Place, int]) -> None:
    """Exchange busy replicas for quiet ones, if the sizes of both brokers stay within the tolerance or get no worse."""
    mean = sum(plan.bytes[broker] for broker in plan.brokers) / len(plan.brokers)

    def may_grow(broker: int, size: int) -> bool:
        return abs(plan.bytes[broker] + size - mean) <= max(SIZE_TOLERANCE * mean, abs(plan.bytes[broker] - mean))

    def improve() -> bool:
        load = {broker: sum(loads.get(place, 0) for place in plan.held[broker]) for broker in plan.brokers}
        for source, target in _uneven_pairs(plan, load):
            busy = sorted(
                place for place in plan.held[source] - plan.held[target] if loads.get(place) and plan.racks_gained(place, source, target) >= 0
            )
            for there, back in _load_exchanges(busy, plan.movable(target, source), loads, load[source] - load[target]):
                size = plan.sizes.get(there, 0) - plan.sizes.get(back, 0)
                if may_grow(target, size) and may_grow(source, -size):
                    plan.move(there, source, target)
                    plan.move(back, target, source)
                    return True
        return False

    for _ in range(LOAD_STEPS_MAX):
        if not improve():
            return


def _even_out_load_of_leaders(plan: _Plan, loads: Mapping[Place, int]) -> None:
    """Two brokers exchange the leadership of a busy partition for that of a quiet one."""

    def shared(leader: int, follower: int) -> list[Place]:
        return [place for place, replicas in plan.replicas.items() if replicas[0] == leader and follower in replicas]

    def improve() -> bool:
        load: Counter[int] = Counter()
        for place, replicas in plan.replicas.items():
            load[replicas[0]] += loads.get(place, 0)
        for source, target in _uneven_pairs(plan, load):
            if found := next(_load_exchanges(shared(source, target), shared(target, source), loads, load[source] - load[target]), None):
                for place, leader in zip(found, (target, source), strict=True):
                    plan.replicas[place] = (leader, *(other for other in plan.replicas[place] if other != leader))
                return True
        return False

    for _ in range(LOAD_STEPS_MAX):
        if not improve():
            return


def moves_away(image: MetadataImage, node: int) -> bool:
    """Whether partitions are still moving away from `node`."""
    return any(node in one.original or node in one.leaving for topic in image.topics.values() for one in topic.partitions)


def plan_without(image: MetadataImage, node: int, alive: Collection[int], unfit: Collection[int] = ()) -> list[PartitionMove]:
    """Return the moves that empty `node`. `unfit` nodes get no replica. Raises KafkaError if there are too few other nodes.

    A partition that follows the number of nodes, and is on all the others already, just loses its replica.
    """
    load = BrokerLoad.of_image(image)
    others = {number: broker for number, broker in image.brokers.items() if number != node and number in alive}
    nodes_left = count_nodes(image.brokers.keys() - {node})
    is_last_worker = nodes_left < count_nodes(image.brokers)
    moves = []
    for topic in image.topics.values():
        for partition in topic.partitions:
            if node in partition.replicas:
                allowed = {number: broker for number, broker in others.items() if number in partition.replicas or number not in unfit}
                kept = tuple(broker for broker in partition.replicas if broker != node)
                can_shrink = follows_nodes(topic, partition) and others.keys() >= set(kept) and count_nodes(kept) == nodes_left
                replicas = kept if can_shrink and is_last_worker else without_broker(partition.replicas, node, allowed, load)
                if replicas is None and can_shrink:
                    replicas = kept
                if replicas is None:
                    needed = f"{topic.name}-{partition.partition} needs {len(partition.replicas)} nodes"
                    state = "are running" if allowed == others else "are running and have neither a full disk nor a closed port"
                    raise KafkaError(ErrorCode.INVALID_REPLICATION_FACTOR, f"{needed}, and without node {node} only {len(allowed)} {state}")
                moves.append(PartitionMove(topic.topic_id, partition.partition, partition.replicas, replicas))
    return moves
