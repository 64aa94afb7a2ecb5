"""Starts a rebalance when nodes have joined, have been removed, or have returned after they were replaced (`chronik.rebalance.after.ms`).

Nothing else starts one, so replicas stay where an operator puts them. Every node remembers the change, in memory. The leader of `__meta` acts first;
the others follow if it does not, because a new leader may not have seen the change. Loop thread only.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Sequence
from functools import partial

from broker.io.tasks import OneAtATime
from broker.metadata.image import MetadataImage
from broker.metadata.tasks import REASSIGN, REBALANCE, REPLACE, running_task
from broker.node.administration.movement import Json, Movement
from broker.node.administration.room import NO_ROOM
from broker.node.health.health import Health
from broker.node.health.problems import nodes_text
from broker.node.health.replacement import FREE_SHARE_USED
from broker.node.parts.base import NodeBase
from broker.refused import Refused
from broker.settings import int_setting
from broker.settings.broker import REBALANCE_AFTER
from wal.troubles import UNTIL_CLEARED, Trouble

log = logging.getLogger("chronik_cluster")

FOLLOWERS_LATER_MS = 30_000
OBSTACLES = ("no_leader", "leaderless_partitions", "disk_full", "disk_nearly_full")
"""Problems with which moves would not end, or would do harm."""
POSTPONED = Trouble("rebalance_postponed", "make room, or see chronik rebalance --dry-run", expires_ms=UNTIL_CLEARED)


class Spreading:
    """`_due`: the nodes have changed, and nobody has moved replicas since. `_calm_ms`: since when all of them respond and no task runs."""

    def __init__(self, base: NodeBase, health: Health, movement: Movement) -> None:
        self._base = base
        self._health = health
        self._movement = movement
        self._seen = base.image()
        self._due = False
        self._planning = OneAtATime(base.tasks.spawn)
        self._calm_ms = 0

    def run(self, now_ms: int) -> None:
        """Called about twice a second."""
        base, image = self._base, self._base.image()
        self._note_changes(image, now_ms)
        if not self._due:
            base.troubles.clear(POSTPONED)
        if not self._due or self._planning.is_running():
            return
        after_ms = int_setting(base.settings, REBALANCE_AFTER)
        if after_ms < 0:
            self._due = False
        elif not self._is_calm(image):
            self._calm_ms = now_ms
        elif now_ms >= self._calm_ms + after_ms + (0 if base.machine.serving else FOLLOWERS_LATER_MS):
            self._calm_ms = now_ms
            self._planning.maybe_start(partial(self._rebalance, image))

    def _is_calm(self, image: MetadataImage) -> bool:
        if running_task(image) or image.brokers.keys() - self._health.alive() or any(one.code in OBSTACLES for one in self._health.problems()):
            return False
        # Kafka's tools move partitions without a task. A plan would not count these.
        return not any(one.original for topic in image.topics.values() for one in topic.partitions)

    def _without_room(self, moves: Sequence[Json]) -> list[int]:
        """The nodes whose disks may not hold their new replicas."""
        free = {node: received.report.disk_free_bytes for node, received in self._health.neighbours.reports().items()}
        free[self._base.node_id] = self._health.disk.free_bytes
        needed: Counter[int] = Counter()
        for move in moves:
            needed.update({node: move["size_bytes"] for node in move["replicas"] if node not in move["current"]})
        return [node for node, size in needed.items() if size > FREE_SHARE_USED * free.get(node, 0)]

    def _note_changes(self, image: MetadataImage, now_ms: int) -> None:
        seen, self._seen = self._seen, image
        if image.brokers.keys() != seen.brokers.keys() and seen.topics:  # a new cluster has nothing to spread
            self._due, self._calm_ms = True, now_ms
        for task in image.tasks.values():
            if task.task_id not in seen.tasks and task.kind in (REPLACE, REBALANCE, REASSIGN):
                self._due, self._calm_ms = task.kind == REPLACE, now_ms

    async def _rebalance(self, image: MetadataImage) -> None:
        try:
            moves = (await self._movement.rebalance(dry_run=True))["moves"]
            if not self._due or self._seen.brokers.keys() != image.brokers.keys():
                return  # something has changed while the plan was made
            if not moves:
                self._due = False
                return
            if full := self._without_room(moves):
                self._postpone(f"too little free disk space on {nodes_text(full)}")
                return
            task = await self._movement.rebalance(dry_run=False, plan=moves)
            log.info("The nodes have changed: %d partitions are rebalanced. To stop this, run: chronik task cancel %s", len(moves), task["id"])
        except Refused as refused:
            if refused.code == NO_ROOM:
                self._postpone(str(refused))
            else:
                log.info("The nodes have changed, but the rebalance is postponed: %s", refused)

    def _postpone(self, why: str) -> None:
        log.warning("The rebalance is postponed: %s; see chronik rebalance --dry-run", why)
        self._base.troubles.report(POSTPONED, f"the rebalance is postponed: {why}")
