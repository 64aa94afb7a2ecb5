"""Gives the topics of offsets and transactions their configured replication factor, if they were created in a smaller cluster.

These are plain reassignments, as Kafka's tools make them. A task would refuse the operator's own `rebalance` or `reassign`, just after nodes were
added. Runs on every node, and acts on the leader of `__meta`; what is left to do follows from the image. Loop thread only.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterator
from functools import partial
from itertools import islice

from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC, TRANSACTIONS_TOPIC
from broker.io.tasks import OneAtATime
from broker.metadata.image import MetadataImage, PartitionImage
from broker.metadata.operations.reassignments import AlterReassignments, Reassignment
from broker.metadata.planning.redundancy import SAFE_REPLICAS, count_nodes, widened
from broker.metadata.tasks import AT_A_TIME, running_task
from broker.node.health.health import Health
from broker.node.parts.base import NodeBase
from broker.settings import int_setting
from chronik._kafka.errors import KafkaError
from chronik._values.count import named

log = logging.getLogger("chronik_cluster")

FACTORS = {GROUPS_TOPIC: "offsets.topic.replication.factor", TRANSACTIONS_TOPIC: "transaction.state.log.replication.factor"}
CHANGE_TIMEOUT_MS = 5_000
STEADY_MS = 3_000
"""Pause after the nodes have changed, and after a failure."""
REDUCED_MS = 3_600_000
"""Pause after an operator has taken replicas away, which is the step before a node of a small cluster is removed."""


def _partitions(image: MetadataImage) -> Iterator[tuple[str, PartitionImage]]:
    return ((name, one) for name in FACTORS if name in image.topics for one in image.topics[name].partitions)


class InternalReplicas:
    def __init__(self, base: NodeBase, health: Health) -> None:
        self._base = base
        self._health = health
        self._seen = MetadataImage()
        self._short: list[tuple[str, PartitionImage, int]] = []
        self._request = OneAtATime(base.tasks.spawn)
        self._next_ms = 0

    def run(self, now_ms: int) -> None:
        """Called about twice a second."""
        base, image = self._base, self._base.image()
        if image is not self._seen:
            self._note_changes(image, now_ms)
        if not self._short or self._request.is_running() or now_ms < self._next_ms or not base.machine.serving or running_task(image):
            return
        moving = sum(bool(one.original) for _, one in _partitions(image))
        if moves := tuple(islice(self._moves(image), max(0, AT_A_TIME - moving))):
            self._request.maybe_start(partial(self._begin, moves, now_ms))

    def _note_changes(self, image: MetadataImage, now_ms: int) -> None:
        seen, self._seen = self._seen, image
        if image.brokers.keys() - seen.brokers.keys():
            self._next_ms = now_ms + STEADY_MS
        elif any((new := image.partition(name, old.partition)) and len(new.replicas) < len(old.replicas) for name, old in _partitions(seen)):
            self._next_ms = now_ms + REDUCED_MS
        wanted = {name: self._wanted(name, count_nodes(image.brokers)) for name in FACTORS}
        self._short = [(name, one, wanted[name]) for name, one in _partitions(image) if len(one.replicas) < wanted[name]]

    def _wanted(self, name: str, nodes: int) -> int:
        """Two replicas are no step towards three: they stop when either node does."""
        factor = int_setting(self._base.settings, FACTORS[name])
        return min(factor, nodes) if nodes >= min(factor, SAFE_REPLICAS) else 1

    def _moves(self, image: MetadataImage) -> Iterator[Reassignment]:
        alive = self._health.alive() & image.brokers.keys()
        full = {one.node_id for one in self._health.problems() if one.code in ("disk_full", "disk_nearly_full")}
        load = Counter(broker for _, one in _partitions(image) for broker in one.replicas)
        for name, one, count in self._short:
            if one.original or one.leaving or one.group_id in image.lost or set(one.replicas) - alive:
                continue
            racks = {broker: image.brokers[broker].rack for broker in alive if broker in one.replicas or broker not in full}
            replicas = widened(one.replicas, count, racks, load)
            if replicas and not any((one.group_id, broker) in image.removals for broker in replicas):
                yield Reassignment(name, one.partition, replicas)

    async def _begin(self, moves: tuple[Reassignment, ...], now_ms: int) -> None:
        names = named([f"{move.name}-{move.partition}" for move in moves])
        try:
            result = await self._base.controller.submit(AlterReassignments(moves), CHANGE_TIMEOUT_MS)
            failure = next((item.message for item in result.items if item.error), None)
        except KafkaError as error:
            failure = error.message
        if failure is None:
            log.info("Adding replicas to %s, for their configured replication factor", names)
        else:
            self._next_ms = max(self._next_ms, now_ms + STEADY_MS)
            log.error("Adding replicas to %s is postponed: %s", names, failure)
