"""Objects and lookups that the handlers share."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from broker.io.timer_wheel import TimerWheel
from broker.memory import MemoryBudget
from broker.metadata.advertised import ClientHosts, seen_through
from broker.metadata.image import BrokerImage, TopicImage
from broker.metadata.planning.default_replicas import default_factor
from broker.network.dispatcher import Dispatcher
from broker.network.phases import Sampler
from broker.network.request import Request
from broker.serving.authentication import Authentication
from broker.serving.authorization import Authorizer
from broker.serving.broker import Broker
from broker.serving.codec_thread import CodecThread
from broker.serving.fetch_sessions import FetchSessions
from broker.serving.loggers import BrokerLoggers
from broker.serving.long_responses import LongResponses
from broker.serving.telemetry.store import ClientMetrics
from broker.serving.telemetry.subscriptions import Subscriptions
from broker.serving.throttling import Throttling
from broker.serving.topic_settings import SettingsView
from chronik._base.address import canonical_host
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol.errors import ProtocolError
from chronik._kafka.protocol.produce import PARTITIONS_FREE, Endpoint, LeaderHint, TopicKey
from wal.entry import META_TOPIC, GroupId

ZERO_ID: Final = bytes(16)
BYTES_FREE: Final = 64 * 1024
PARTITION_BYTES_MAX: Final = 300
"""Largest size of one partition in a Fetch request, with the name of its topic."""


class Services:
    """Passed to every handler. `dispatcher`: for ApiVersions. `reading`: the memory account of the records that fetches have read."""

    __slots__ = (
        "_hosts",
        "authentication",
        "authorizer",
        "broker",
        "budget",
        "client_metrics",
        "dispatcher",
        "loggers",
        "long_responses",
        "reading",
        "sampler",
        "sessions",
        "subscriptions",
        "throttling",
        "wheel",
    )

    def __init__(
        self, broker: Broker, dispatcher: Dispatcher, wheel: TimerWheel, sessions: FetchSessions, budget: MemoryBudget, sampler: Sampler
    ) -> None:
        self.broker = broker
        self.dispatcher = dispatcher
        self.wheel = wheel
        self.sessions = sessions
        self.budget = budget
        self.sampler = sampler
        self.authentication = Authentication(broker, dispatcher)
        self.authorizer = Authorizer(dispatcher.stats, broker.static_settings)
        self.authorizer.on_change = self._wake_fetches
        self.throttling = Throttling(broker, dispatcher)
        self.long_responses = LongResponses(dispatcher, CodecThread(budget.account("large requests")))
        self.loggers = BrokerLoggers(broker.node_id)
        self.subscriptions = Subscriptions()
        self.client_metrics = ClientMetrics(broker.clock.now_ms)
        dispatcher.stats.pushed_by_clients = self.client_metrics.families
        self.reading = budget.account("fetches")
        self._hosts: dict[str, tuple[Mapping[int, BrokerImage], ClientHosts]] = {}  # by listener, with the brokers that they were made of

    def _wake_fetches(self) -> None:
        self.sessions.wake_all()
        self.broker.shares.sessions.wake_all()

    def topic(self, key: TopicKey) -> TopicImage | None:
        """Find a topic by name or id. `__meta` is not visible to clients."""
        image = self.broker.image
        found = image.topics.get(key) if isinstance(key, str) else image.topics_by_id.get(key)
        return found if found is None or found.name != META_TOPIC else None

    def topic_name(self, topic_id: bytes) -> str | None:
        topic = self.broker.image.topics_by_id.get(topic_id)
        return topic.name if topic is not None else None

    def partitions_max(self) -> int:
        """How many partitions a Fetch or Produce request may name."""
        return PARTITIONS_FREE + 2 * self._existing()

    def check_partitions(self, count: int) -> None:
        """Raise ProtocolError if a request names many more partitions than exist. No ordinary client does, and each of them costs time."""
        if count > self.partitions_max():
            raise ProtocolError(f"the request names {count} partitions, many more than exist")

    def check_fetch_bytes(self, size: int) -> None:
        """The same for a Fetch request that is not decoded yet."""
        if size > BYTES_FREE + PARTITION_BYTES_MAX * self._existing():
            raise ProtocolError(f"the request has {size} bytes, more than it needs to name every partition")

    def _existing(self) -> int:
        return sum(len(topic.partitions) for topic in self.broker.image.topics.values())

    def settings(self) -> SettingsView:
        """Settings of topics and of this broker, for DescribeConfigs and CreateTopics."""
        image = self.broker.image
        return SettingsView(self.broker.static_settings, image.broker_configs, self.broker.node_id, default_factor(image, None))

    def not_here(self, key: TopicKey, partition: int) -> tuple[ErrorCode, LeaderHint | None]:
        """Error for a partition without a replica on this node: unknown, or led by another node (with the leader, if known)."""
        topic = self.topic(key)
        if topic is None:
            return (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if isinstance(key, str) else ErrorCode.UNKNOWN_TOPIC_ID), None
        if not 0 <= partition < len(topic.partitions):
            return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, None
        return ErrorCode.NOT_LEADER_OR_FOLLOWER, self.leader(topic.partitions[partition].group_id)

    def leader(self, group: GroupId) -> LeaderHint | None:
        leader_id, leader_epoch = self.broker.leaders.leader_of(group)
        return LeaderHint(leader_id, leader_epoch) if leader_id >= 0 else None

    def _hosts_for(self, request: Request) -> ClientHosts:
        via, brokers = request.connection.via, self.broker.image.brokers
        if via.name not in self._hosts or self._hosts[via.name][0] is not brokers:
            self._hosts[via.name] = brokers, ClientHosts(seen_through(via, brokers), self.broker.node_id)
        return self._hosts[via.name][1]

    def brokers(self, request: Request) -> Mapping[int, BrokerImage]:
        """Those that have the listener through which `request` came."""
        return self._hosts_for(request).brokers

    def address(self, broker: BrokerImage, request: Request) -> tuple[str, int]:
        """Host and port of one of `brokers` for the client of `request`."""
        connection = request.connection
        return self._hosts_for(request).of(broker, canonical_host(connection.local_host)), broker.port or connection.local_port

    def endpoints(self, leaders: set[int], request: Request) -> list[Endpoint]:
        """Addresses of those brokers in `leaders` that are registered."""
        brokers = self.brokers(request)
        known = [brokers[node_id] for node_id in sorted(leaders) if node_id in brokers]
        return [Endpoint(one.node_id, *self.address(one, request), one.rack) for one in known]
