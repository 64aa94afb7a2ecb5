"""Functions of the node for administrative requests: disk usage, replica sizes, quorum of `__meta`, leadership transfers."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator, Mapping

from broker.config import NodeConfig
from broker.metadata.advertised import own_http_urls
from broker.metadata.planning.reconciler import TransferLeader
from broker.node.administration.quorum import Quorum
from broker.replicas.group_views import alive_nodes
from broker.replicas.leadership import Leadership
from broker.replicas.table import Replicas
from broker.serving.broker import QuorumStatus, ReplicaSize
from broker.shares.retention.held import Held
from wal.entry import META_GROUP, GroupId


class Administration:
    """Implements `broker.serving.broker.Administration`. Loop thread only."""

    __slots__ = ("_leadership", "_quorum", "_replicas", "held", "http_urls", "log_dir")

    def __init__(
        self, config: NodeConfig, replicas: Replicas, leadership: Leadership, quorum: Quorum, held: Callable[[], Mapping[str, Held]]
    ) -> None:
        self.held = held
        self.http_urls = own_http_urls(config)
        self.log_dir = str(config.data_dir)
        self._replicas = replicas
        self._leadership = leadership
        self._quorum = quorum

    def alive(self) -> frozenset[int]:
        return alive_nodes(self._replicas.driver)

    def silent_ms(self, node: int) -> int:
        driver = self._replicas.driver
        peer = driver.peers.get(node)
        return driver.clock.now_ms() - max(driver.started_ms, peer.responded_ms if peer is not None else 0)

    def transfer_leader(self, group: GroupId, leader: int, target: int) -> None:
        self._leadership.carry_out(TransferLeader(group, leader, target, "requested by an administrator"))

    def disk_bytes(self) -> tuple[int, int]:
        usage = shutil.disk_usage(f"{self.log_dir}/wal")
        return usage.total, usage.free

    def replica_sizes(self) -> Iterator[ReplicaSize]:
        for group_log in list(self._replicas.store.groups.values()):  # the caller may take several turns
            if group_log.group_id == META_GROUP or group_log.group_id in self._replicas.hidden:
                continue  # a new topic may have the name of a deleted one
            partition = self._replicas.by_id.get(group_log.group_id)
            lag = max(0, partition.high_watermark - partition.log_end_offset) if partition is not None else 0
            topic = partition.topic if partition is not None else group_log.topic  # a renamed topic keeps its folder
            yield ReplicaSize(topic, group_log.partition, group_log.size_bytes, lag)

    async def quorum(self) -> QuorumStatus:
        return await self._quorum.describe()
