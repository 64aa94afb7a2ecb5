"""Whether a partition survives the loss of a node, and where its missing replicas go. The workers of a node count as one. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from broker.config import WORKER_STRIDE

SAFE_REPLICAS = 3
"""The fewest of which a majority remains without one."""


def count_nodes(brokers: Iterable[int]) -> int:
    return len({broker % WORKER_STRIDE for broker in brokers})


def survives_a_loss(replicas: Sequence[int]) -> bool:
    """Whether a majority of the replicas remains without any one node."""
    return 2 * max(Counter(broker % WORKER_STRIDE for broker in replicas).values(), default=0) < len(replicas)


def widened(replicas: Sequence[int], count: int, racks: Mapping[int, str | None], load: Counter[int]) -> tuple[int, ...] | None:
    """Return replicas on at least `count` different nodes, None if there are too few. The first replica of each node stays.

    `racks`: the brokers that may get one. An unused rack is preferred, then the lowest `load` (number of replicas), which is updated.
    """
    if count_nodes((*replicas, *racks)) < count:
        return None
    chosen: dict[int, int] = {}
    for broker in replicas:
        chosen.setdefault(broker % WORKER_STRIDE, broker)
    while len(chosen) < count:
        used = Counter(racks[broker] for broker in chosen.values() if racks.get(broker))
        *_, new = min((used[rack], load[broker], broker) for broker, rack in racks.items() if broker % WORKER_STRIDE not in chosen)
        chosen[new % WORKER_STRIDE] = new
        load[new] += 1
    return tuple(chosen.values())
