"""Kafka's replication throttles (KIP-73), set by `kafka-reassign-partitions --throttle`: decides which replicas are limited, and to which rates.

A replica is limited while it is not in sync and the partition can commit without it. `leader.replication.throttled.replicas` lists the leader's
broker; all such copies from this node share its `leader.replication.throttled.rate`. `follower.replication.throttled.replicas` lists the replica's
own broker. Its `follower.replication.throttled.rate` is shared by the nodes that copy to it, so each of them regularly asks it for its share.

Moves of a task with a limit of its own (`move_limits`) obey both.

In Kafka, the traffic of replicas that are in sync uses up the rate as well. Here it does not, so that a busy partition cannot starve a new replica.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from functools import partial

from broker.io.links import Links
from broker.io.steps import LOOK, Steps, run_steps
from broker.io.tasks import OneAtATime, Tasks
from broker.partition.partition import Partition
from broker.replicas.move_limits import MoveLimits
from broker.settings import int_setting
from broker.settings.definition import LONG_MAX
from raft.core.core import Role
from raft.core.replica_id import node_of
from raft.driver import Driver
from raft.group import RaftGroup
from raft.throttling import RateLimit
from wal.entry import GroupId

log = logging.getLogger("chronik_cluster")

METHOD_SHARE = "replication.share"
CALL_TIMEOUT_MS = 2_000
SHARE_LASTS_MS = 2_000
"""A node that has not asked for this time no longer copies."""
LEADER_RATE = "leader.replication.throttled.rate"
FOLLOWER_RATE = "follower.replication.throttled.rate"


def is_listed(replicas: frozenset[str], partition: int, broker: int) -> bool:
    """Whether a list of throttled replicas contains this one."""
    return bool(replicas) and ("*" in replicas or f"{partition}:{broker}" in replicas)


class Throttling:
    """One per node. Loop thread only.

    `_limits`: of this node as a leader (by its own id), and of the nodes that it copies to. `_askers`: nodes that copy to this one, and when they
    asked last. `_listed`: partitions that this node leads, and whose settings list throttled replicas or which a task moves. Their replicas are
    throttled while they lag. `_due`: those that the current round has yet to update. `_followers`: nodes with throttled replicas in that round.
    """

    __slots__ = (
        "_askers",
        "_asking",
        "_driver",
        "_due",
        "_followers",
        "_limits",
        "_links",
        "_listed",
        "_moves",
        "_partitions",
        "_settings",
    )

    def __init__(
        self,
        driver: Driver,
        partitions: Mapping[GroupId, Partition],
        settings: Mapping[str, object],
        moves: MoveLimits,
        links: Links,
        tasks: Tasks,
    ) -> None:
        """`settings`: current settings of this broker."""
        self._driver = driver
        self._moves = moves
        self._partitions = partitions
        self._settings = settings
        self._links = links
        self._limits: dict[int, RateLimit] = {}
        self._askers: dict[int, int] = {}
        self._asking = OneAtATime(tasks.spawn)
        self._listed: set[GroupId] = set()
        self._due: list[GroupId] = []
        self._followers: set[int] = set()

    def check_all(self, now_ms: int) -> None:
        """Update all partitions, because settings or tasks may have changed."""
        self._moves.update(self._driver.identity.node, now_ms)
        self._listed.update(group_id for group_id, partition in self._partitions.items() if self._is_listed(group_id, partition))
        self.run(now_ms)

    def run(self, now_ms: int) -> None:
        """Update the throttled replicas of the listed partitions. Called regularly."""
        own = self._driver.identity.node
        if own in self._limits:
            self._limits[own].set_rate(self._rate(LEADER_RATE), now_ms)
        self._moves.update(own, now_ms)
        if not self._due:
            self._followers.clear()
        due = self._due = self._due.copy() if self._due else list(self._listed)  # a new list ends the steps of the last call
        run_steps(self._round(due), self._driver.clock.call_soon, lambda: due is self._due and not self._driver.stopped)

    def _round(self, due: list[GroupId]) -> Steps[None]:
        """The last step asks the followers for their rates."""
        while due:
            self.update(due.pop())
            if due:
                yield LOOK
        own = self._driver.identity.node
        for node in self._limits.keys() - self._followers - {own}:
            del self._limits[node]
        for node in self._limits.keys() - {own}:
            self._ask(node)

    def update_listed(self, groups: Iterable[RaftGroup]) -> None:
        """Update those of `groups` that have limits, because their members may have changed."""
        for group in groups:
            if group.group_id in self._listed:
                self.update(group.group_id)

    def update(self, group_id: GroupId) -> None:
        """Update the throttled replicas of one partition: its leader, its in-sync replicas or its settings have changed."""
        partition, group = self._partitions.get(group_id), self._driver.groups.get(group_id)
        if partition is None or group is None or group.core.role != Role.LEADER:
            self._listed.discard(group_id)
            if group is not None:
                group.throttle({})  # of a deleted topic: its limits may have ended when it is restored
            return
        listed = self._is_listed(group_id, partition)
        (self._listed.add if listed else self._listed.discard)(group_id)
        group.throttle(self._limits_of(group, partition) if listed else {})
        self._followers.update(map(node_of, group.throttled))

    def _is_listed(self, group_id: GroupId, partition: Partition) -> bool:
        config = partition.config
        return bool(config.throttled_leaders or config.throttled_followers or group_id in self._moves.copies)

    def _limits_of(self, group: RaftGroup, partition: Partition) -> dict[int, list[RateLimit]]:
        config, number = partition.config, partition.index
        own, now = self._driver.identity.node, self._driver.clock.now_ms()
        from_here = is_listed(config.throttled_leaders, number, own) and self._rate(LEADER_RATE) < LONG_MAX
        found: dict[int, list[RateLimit]] = {}
        for replica in group.dispensable(now - config.replica_lag_time_max_ms):
            limits = [self._limit(own, LEADER_RATE, now)] if from_here else []
            if is_listed(config.throttled_followers, number, node_of(replica)):
                limits.append(self._limit(node_of(replica), FOLLOWER_RATE, now))
            limits += self._moves.of(own, group.group_id, node_of(replica))
            if limits:
                found[replica] = limits
        return found

    def _limit(self, node: int, setting: str, now_ms: int) -> RateLimit:
        """The limit of a node. Until a follower has answered, it is our own value of its setting: usually all brokers have the same."""
        found = self._limits.get(node)
        if found is None:
            found = self._limits[node] = RateLimit(self._rate(setting), now_ms)
        return found

    def _rate(self, setting: str) -> int:
        return int_setting(self._settings, setting)

    # -- the share of a follower's rate -------------------------------------------------------------------------------

    def _ask(self, node: int) -> None:
        self._asking.maybe_start(partial(self._ask_share, node), key=node)

    async def _ask_share(self, node: int) -> None:
        try:
            share = int.from_bytes(await self._links.call(node, METHOD_SHARE, b"", CALL_TIMEOUT_MS), "big")
            if node in self._limits:
                self._limits[node].set_rate(share, self._driver.clock.now_ms())
        except OSError as error:
            log.debug("node %d did not say how fast it may be copied to, asking again later: %s", node, error)

    async def serve_share(self, sender: int, _payload: bytes) -> bytes:
        """Serves METHOD_SHARE: bytes per second (8 bytes) that the sender may copy to this node."""
        now = self._driver.clock.now_ms()
        self._askers[sender] = now
        self._askers = {node: asked_ms for node, asked_ms in self._askers.items() if now - asked_ms < SHARE_LASTS_MS}
        return (self._rate(FOLLOWER_RATE) // len(self._askers)).to_bytes(8, "big")
