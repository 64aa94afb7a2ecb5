"""The node's interface for the handlers of Kafka requests."""

from __future__ import annotations

from dataclasses import dataclass

from broker.coordinator.coordination import Coordination
from broker.coordinator.transactions.service import TransactionService
from broker.io.cluster_time import ClusterTime
from broker.metadata.image import MetadataImage
from broker.metadata.leaders import LeaderTable
from broker.metadata.operations.controller import Controller
from broker.metadata.operations.machine import MetadataMachine
from broker.node.administration.kafka_requests import Administration
from broker.replicas.table import Replicas
from broker.settings import StaticSettings
from broker.settings.live import LiveSettings
from broker.shares.service import ShareService
from raft.api import Clock


@dataclass(frozen=True, slots=True)
class ServingBroker:
    """Implements `broker.serving.broker.Broker`."""

    node_id: int
    clock: Clock
    machine: MetadataMachine
    leaders: LeaderTable
    partitions: Replicas
    controller: Controller
    administration: Administration
    transactions: TransactionService
    coordination: Coordination
    shares: ShareService
    settings: LiveSettings
    time: ClusterTime

    @property
    def image(self) -> MetadataImage:
        return self.machine.image

    @property
    def static_settings(self) -> StaticSettings:
        return self.settings.static

    def wall_time_ms(self) -> int:
        return self.time.now_ms()
