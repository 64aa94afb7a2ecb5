"""Fetch from the nearest replica (KIP-392): the leader sends a consumer to a follower in its rack, which serves it while it is in sync."""

from __future__ import annotations

from collections.abc import Callable

from broker.metadata.levels import FOLLOWER_READS
from broker.network.request import ClientConnection, Request
from broker.partition.api import Partition, ReadResult
from broker.serving.services import Services
from broker.settings.broker import REPLICA_SELECTOR
from chronik._kafka.protocol.fetch import FetchPartition

LIBRDKAFKA = frozenset(("librdkafka", "confluent-kafka-python", "confluent-kafka-go", "confluent-kafka-dotnet"))
"""Clients whose version is that of their librdkafka."""
RETURN_MS = 1_000
"""The leader serves a client that has come back for so long. Its follower may just have died, and librdkafka would stay there if sent again."""


class NearestReads:
    """Reads the partitions of one Fetch request. `near`: the brokers in the client's rack."""

    __slots__ = ("_connection", "_leaders", "_near", "_node_id", "_services", "has_kept_client")

    def __init__(self, services: Services, connection: ClientConnection, near: set[int]) -> None:
        self._connection = connection
        self._leaders = services.broker.leaders
        self._node_id = services.broker.node_id
        self._near = near
        self._services = services
        self.has_kept_client = False
        """Whether it has served a partition that a later request may be sent away for, although nothing changes but the time."""

    def terms(self) -> tuple[set[int], int]:
        """Return what decides, apart from the replica, where a partition is read."""
        return self._near, self._leaders.version

    def read(
        self, partition: Partition, asked: FetchPartition, max_bytes: int, read_committed: bool, min_one: bool, done: Callable[[ReadResult], None]
    ) -> None:
        in_sync = self._near.intersection(self._leaders.isr_of(partition.group_id))
        offset, epoch = asked.fetch_offset, asked.current_leader_epoch
        if self._node_id in in_sync:
            partition.read_replica(offset, max_bytes, epoch, read_committed, min_one, done)
            return
        may_leave = bool(in_sync) and not self._has_just_returned(partition.group_id)
        redirection = partition.redirect(offset, epoch, in_sync) if may_leave else None
        if redirection is None:
            self.has_kept_client |= bool(in_sync)
            partition.read(offset, max_bytes, epoch, read_committed, min_one, done)
            return
        if self._connection.redirected is None:
            self._connection.redirected = {}
        self._connection.redirected[partition.group_id] = 0
        done(redirection)

    def _has_just_returned(self, group: bytes) -> bool:
        redirected = self._connection.redirected
        if redirected is None or group not in redirected:
            return False
        now_ms = self._services.broker.clock.now_ms()
        if not redirected[group]:
            redirected[group] = max(now_ms, 1)
        return now_ms < redirected[group] + RETURN_MS

    def way_back(self, asked: FetchPartition) -> int:
        """The leader that has sent the client here, or -1. It accompanies a follower's error: franz-go ignores that while the leader is the same."""
        topic = self._services.topic(asked.topic)
        if topic is None or not 0 <= asked.partition < len(topic.partitions):
            return -1
        leader, epoch = self._leaders.last_leader_of(topic.partitions[asked.partition].group_id)
        return leader if self._node_id in self._near and leader != self._node_id and epoch == asked.current_leader_epoch else -1


def _leaves_dead_followers(name: str, version: str) -> bool:
    """Before 2.1, librdkafka stays with a follower that has stopped, even if Metadata no longer lists it."""
    return name not in LIBRDKAFKA or not version.removeprefix("v").startswith(("1.", "2.0."))


def own_reads(services: Services, request: Request) -> NearestReads:
    """Serve this node's replica while it is in sync, whoever leads. `kafka-replica-verification` reads all replicas so."""
    return NearestReads(services, request.connection, {services.broker.node_id})


def nearest_reads(services: Services, request: Request, rack: str) -> NearestReads | None:
    """None if the client's rack makes no difference.

    A follower serves its rack whatever its own selector is. Otherwise it would send clients back to a leader that has been configured before it.
    """
    broker = services.broker
    near = {one.node_id for one in services.brokers(request).values() if one.rack == rack and one.feature_level >= FOLLOWER_READS}
    near &= broker.administration.alive()  # A follower that has just stopped still counts as current for an election timeout.
    if broker.node_id in near or (near and broker.settings.get(REPLICA_SELECTOR) and _leaves_dead_followers(*request.connection.software)):
        return NearestReads(services, request.connection, near)
    return None
