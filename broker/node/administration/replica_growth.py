"""Adds replicas to the partitions that follow the number of nodes (`planning.default_replicas`), when the cluster has grown.

These are plain reassignments, as Kafka's tools make them. A task would refuse the operator's own `rebalance` or `reassign`, just after nodes were
added. Runs on every node, and acts on the leader of `__meta`; what is left to do follows from the image. Loop thread only.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import cache, partial
from itertools import islice
from typing import NamedTuple

from broker.io.tasks import OneAtATime
from broker.metadata.image import MetadataImage, PartitionImage, TopicImage
from broker.metadata.operations.reassignments import AddReplicas
from broker.metadata.planning.assignment import BrokerLoad
from broker.metadata.planning.default_replicas import INTERNAL_FACTORS, follows_nodes, nodes_wanted
from broker.metadata.planning.redundancy import count_nodes, widened
from broker.metadata.records import PartitionMove
from broker.metadata.tasks import AT_A_TIME, running_task
from broker.node.administration.room import REMEDY, Room
from broker.node.health.health import Health
from broker.node.parts.base import NodeBase
from chronik._kafka.errors import KafkaError
from chronik._values.count import named
from wal.entry import GroupId, group_id
from wal.troubles import Trouble

log = logging.getLogger("chronik_cluster")

CHANGE_TIMEOUT_MS = 5_000
STEADY_MS = 3_000
"""Pause after nodes have joined, and after a failure."""
REDUCED_MS = 3_600_000
"""Pause for the internal topics after an operator has taken replicas from them, which may be the step before a node is removed."""
NO_ROOM_MS = 60_000
"""Pause for the partitions whose new replicas did not fit on the disks."""
POSTPONED = Trouble("replicas_postponed", REMEDY, expires_ms=2 * NO_ROOM_MS)


class _Short(NamedTuple):
    """A partition that is on fewer than `wanted` nodes."""

    topic: TopicImage
    partition: PartitionImage
    wanted: int


class ReplicaGrowth:
    """Begins the moves, a few at a time. `_short` and `_moving` are those of the image `_surveyed`."""

    def __init__(self, base: NodeBase, health: Health, room: Room) -> None:
        self._base = base
        self._health = health
        self._room = room
        self._request = OneAtATime(base.tasks.spawn)
        self._seen = MetadataImage()
        self._surveyed = MetadataImage()
        self._short: list[_Short] = []
        self._moving: list[PartitionMove] = []
        self._next_ms = 0
        self._internal_next_ms = 0
        self._no_room_until_ms: dict[GroupId, int] = {}

    def run(self, now_ms: int) -> None:
        """Called about twice a second."""
        base = self._base
        image = base.image()
        if image is not self._seen:
            self._note_changes(image, now_ms)
        if not base.machine.serving or self._request.is_running() or now_ms < self._next_ms or running_task(image):
            return
        if image.topics is not self._surveyed.topics or image.brokers is not self._surveyed.brokers:
            self._survey(image)
        if not self._short:
            return
        self._no_room_until_ms = {group: end_ms for group, end_ms in self._no_room_until_ms.items() if now_ms < end_ms}
        places = max(0, AT_A_TIME - len(self._moving))
        if moves := tuple(islice(self._moves(image, now_ms), places)):
            self._request.maybe_start(partial(self._begin, image, moves, now_ms))

    def _note_changes(self, image: MetadataImage, now_ms: int) -> None:
        seen = self._seen
        self._seen = image
        if image.brokers.keys() - seen.brokers.keys():
            self._next_ms = now_ms + STEADY_MS
            self._internal_next_ms = 0
        elif any(_has_lost_replicas(seen, image, name) for name in INTERNAL_FACTORS):
            self._internal_next_ms = now_ms + REDUCED_MS

    def _survey(self, image: MetadataImage) -> None:
        self._surveyed = image
        self._short = []
        self._moving = []
        nodes = count_nodes(image.brokers)
        if nodes < 2:
            return
        nodes_of = cache(count_nodes)  # thousands of partitions have only a few different replicas
        for topic in image.topics.values():
            wanted = nodes_wanted(topic, self._base.settings, nodes)
            for one in topic.partitions:
                if not follows_nodes(topic, one):
                    continue
                if one.original:
                    self._moving.append(PartitionMove(topic.topic_id, one.partition, one.original, one.replicas))
                elif nodes_of(one.replicas) < wanted:
                    self._short.append(_Short(topic, one, wanted))

    def _moves(self, image: MetadataImage, now_ms: int) -> Iterator[PartitionMove]:
        alive = self._health.alive() & image.brokers.keys()
        full = {one.node_id for one in self._health.problems() if one.code in ("disk_full", "disk_nearly_full")}
        if count_nodes(alive) < min(short.wanted for short in self._short):  # spares the walk over all partitions
            return
        load = Counter(BrokerLoad.of_image(image).replicas)
        for topic, one, wanted in self._short:
            is_paused = one.group_id in self._no_room_until_ms or (topic.internal and now_ms < self._internal_next_ms)
            if is_paused or one.leaving or one.group_id in image.lost or set(one.replicas) - alive:
                continue
            racks = {broker: image.brokers[broker].rack for broker in alive if broker in one.replicas or broker not in full}
            replicas = widened(one.replicas, wanted, racks, load)
            if replicas and not any((one.group_id, broker) in image.removals for broker in replicas):
                yield PartitionMove(topic.topic_id, one.partition, one.replicas, replicas)

    async def _begin(self, image: MetadataImage, moves: Sequence[PartitionMove], now_ms: int) -> None:
        fitting = await self._room.fitting(moves, beside=self._moving)
        if too_large := [move for move in moves if move not in fitting]:
            self._postpone(image, too_large, now_ms)
        if not fitting:
            return
        try:
            result = await self._base.controller.submit(AddReplicas(tuple(fitting)), CHANGE_TIMEOUT_MS)
            failure = next((item.message for item in result.items if item.error), None)
        except KafkaError as error:
            failure = error.message
        if failure is None:
            log.info("Adding replicas to %s, because the cluster has grown", _names(image, fitting))
        else:
            self._next_ms = max(self._next_ms, now_ms + STEADY_MS)
            log.warning("Adding replicas to %s is postponed: %s", _names(image, fitting), failure)

    def _postpone(self, image: MetadataImage, moves: Sequence[PartitionMove], now_ms: int) -> None:
        for move in moves:
            self._no_room_until_ms[group_id(move.topic_id, move.partition)] = now_ms + NO_ROOM_MS
        text = f"the missing replicas of {_names(image, moves)} do not fit on the disks of the other nodes"
        log.warning("%s; %s", text, REMEDY)
        self._base.troubles.report(POSTPONED, text)


def _has_lost_replicas(before: MetadataImage, after: MetadataImage, name: str) -> bool:
    if name not in before.topics or name not in after.topics:
        return False
    pairs = zip(before.topics[name].partitions, after.topics[name].partitions, strict=False)
    return any(count_nodes(new.replicas) < count_nodes(old.replicas) for old, new in pairs)


def _names(image: MetadataImage, moves: Sequence[PartitionMove]) -> str:
    return named([f"{image.topics_by_id[move.topic_id].name}-{move.partition}" for move in moves])
