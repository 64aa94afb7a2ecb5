"""A batch of operations under construction on the leader of `__meta`: its records so far, and the resulting image.

Invariant: `image` = base image + `records`, so each operation is validated against all earlier ones of the batch.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

import msgspec

from broker import settings
from broker.metadata.builder import ImageBuilder
from broker.metadata.image import MetadataImage
from broker.metadata.levels import AUTOMATIC_MAX, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, check_finalized
from broker.metadata.planning.assignment import BrokerLoad, check_replication_factor, place
from broker.metadata.records import FeatureLevelRaised, Record, TopicCreated, TopicDeleted, TopicRenamed, TopicRestored, TopicTrashed
from broker.metadata.topic_names import folded
from broker.settings.schemas import SCHEMA_SETTINGS
from broker.settings.share_groups import TOPIC_GROUP
from chronik._jobs.dead_letters import LETTER_HOLD
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.pause import RETENTION_PAUSE
from chronik._kafka.security.acls import Acl
from wal.entry import GroupId

SETTINGS_BYTES_FREE = 4096
"""Each topic and broker may always have settings of this size."""
SETTINGS_MAX, SETTINGS_BYTES_MAX = 500, 256 * 1024
"""Of one topic or broker. Each change copies and checks them all."""


def _size_of(configs: Mapping[str, str]) -> int:
    return sum(len(name) + len(value) for name, value in configs.items())


class ItemResult(msgspec.Struct, frozen=True, omit_defaults=True):
    """The result for one item of an operation, such as a topic. `topic` is set only by validate_only requests, `acls` when ACLs are deleted."""

    error: int = 0
    message: str | None = None
    name: str = ""
    topic_id: bytes = b""
    topic: TopicCreated | None = None
    acls: tuple[Acl, ...] = ()

    @staticmethod
    def of(error: KafkaError, name: str = "", topic_id: bytes = b"") -> ItemResult:
        return ItemResult(int(error.code), error.message or None, name, topic_id)


class OperationResult(msgspec.Struct, frozen=True, omit_defaults=True):
    """The result of an operation. If `error` is set, nothing was changed, except for REQUEST_TIMED_OUT: the result is unknown."""

    error: int = 0
    message: str = ""
    items: tuple[ItemResult, ...] = ()
    value: int = 0

    @staticmethod
    def of(error: KafkaError) -> OperationResult:
        return OperationResult(int(error.code), error.message)

    def raise_error(self) -> None:
        """Raise `error` as a KafkaError, if it is set."""
        if self.error:
            raise KafkaError(ErrorCode(self.error), self.message)


@dataclass(frozen=True, slots=True)
class ControllerPolicy:
    """Defaults, limits and validators of the controller.

    `validate_topic_configs` takes all settings of a topic and returns them in stored form. `validate_broker_config` takes (name, value). Both raise
    KafkaError(INVALID_CONFIG). `available` returns the brokers that are reachable now; None = assume all. `keep_deleted_ms`: how long deleted topics
    can be restored, 0 = not at all. `unfit`: the brokers that run, but can take no records or no clients.
    """

    default_partitions: int = 1
    default_replication_factor: int | None = None  # None: not set
    partitions_per_request_max: int = 10_000
    replicas_per_broker_max: int = 50_000
    settings_bytes_max: int = 64 * 1024 * 1024
    validate_topic_configs: Callable[[Mapping[str, str | None]], dict[str, str]] = settings.validate_topic_configs
    validate_broker_config: Callable[[str, str], object] = settings.validate_broker_config
    available: Callable[[], frozenset[int]] | None = None
    unfit: Callable[[], frozenset[int]] = frozenset
    roll_call: Callable[[int], Awaitable[None]] | None = None  # brings `available` up to date, within so many ms
    broker_settings: Callable[[], Mapping[str, object]] = dict
    keep_deleted_ms: Callable[[], int] = lambda: 0
    wall_time_ms: Callable[[], int] = lambda: 0
    passed_ms: Callable[[], int] = lambda: 0  # see `ClusterTime`
    leader_epoch: Callable[[GroupId], int] = lambda group: 0  # the highest one that this node knows
    has_issuer: bool = False  # users with bearer tokens can log in, whom the cluster does not store


def check_level(image: MetadataImage, level: int) -> None:
    """Raise KafkaError while a registered broker runs a version that does not know records of `level`. Once they exist, none can register."""
    if level > AUTOMATIC_MAX:
        check_finalized(image, level, "This feature")
    if image.feature_level >= level:
        return
    older = [str(broker.node_id) for broker in image.brokers.values() if broker.feature_level < level]
    if older:
        who = f"Nodes {', '.join(older)} run" if len(older) > 1 else f"Node {older[0]} runs"
        raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, f"{who} an older version, which does not know this; upgrade all nodes first.")


class Draft:
    """`placed`: partitions that were given replicas. `checked`: size of the settings that were looked at. Clients decide about both."""

    __slots__ = ("_base", "_builder", "_by_folded_name", "_load", "_settings_bytes", "_view", "checked", "placed", "policy", "records")

    def __init__(self, base: MetadataImage, policy: ControllerPolicy) -> None:
        self.policy = policy
        self.records: list[Record] = []
        self.placed = self.checked = 0
        self._base = base
        self._builder = ImageBuilder(base)
        self._view: MetadataImage | None = base
        self._load: BrokerLoad | None = None
        self._by_folded_name: dict[str, str] | None = None
        self._settings_bytes = -1  # of all topics and brokers, -1 = not counted yet

    @property
    def image(self) -> MetadataImage:
        """Valid until the next `add`."""
        if self._view is None:
            self._view = self._builder.view(self._base.version)
        return self._view

    @property
    def load(self) -> BrokerLoad:
        """Load of the cluster, including the placements of this batch."""
        if self._load is None:
            self._load = BrokerLoad.of_image(self.image)
        return self._load

    @property
    def by_folded_name(self) -> Mapping[str, str]:
        """Names of all topics, by `topic_names.folded`."""
        if self._by_folded_name is None:
            self._by_folded_name = {folded(name): name for name in self.image.topics}
        return self._by_folded_name

    def add(self, record: Record) -> None:
        if self._by_folded_name is not None:
            if isinstance(record, TopicCreated | TopicRestored):
                self._by_folded_name[folded(record.name)] = record.name
            elif isinstance(record, TopicRenamed):
                self._by_folded_name = None
            elif isinstance(record, TopicTrashed) or (isinstance(record, TopicDeleted) and record.topic_id not in self.image.trash):
                self._by_folded_name.pop(folded(record.name), None)
        self._view = None
        self._builder.apply(record)
        self.records.append(record)

    def place(self, topic_id: bytes, existing: Sequence[Sequence[int]], partitions: int, factor: int) -> list[tuple[int, ...]]:
        """Choose replicas for new partitions of a topic with the partitions `existing`. Raises KafkaError."""
        check_replication_factor(factor, len(self.image.brokers))
        self.check_room(partitions * factor)
        self.placed += partitions
        return place(self.image.brokers, self.load, topic_id, existing, partitions, factor, self._avoided(factor))

    def _avoided(self, factor: int) -> frozenset[int]:
        """Unfit brokers count as unavailable, unless that could put an absent one in their place: they still vote."""
        absent = self.unavailable()
        both = absent | self.policy.unfit()
        has_enough = len(self.image.brokers.keys() - both) >= factor
        return both if has_enough or not absent else absent

    def check_room(self, replicas: int) -> None:
        """Raise KafkaError(POLICY_VIOLATION) if the brokers cannot take so many more. Each needs memory, and every client can create topics."""
        present, most = sum(self.load.replicas.values()), self.policy.replicas_per_broker_max * len(self.image.brokers)
        if present + replicas > most:
            text = f"The cluster has {present} replicas; {replicas} more exceed its limit of {most}. Delete topics, or add brokers."
            raise KafkaError(ErrorCode.POLICY_VIOLATION, text)

    def check_topic_features(self, configs: Mapping[str, str]) -> None:
        """Refuse settings of a topic that a leader of an older version would ignore."""
        if not SCHEMA_SETTINGS.keys().isdisjoint(configs):
            check_finalized(self.image, RELEASE_0_3, "Schema validation", ErrorCode.INVALID_CONFIG)
        if RETENTION_PAUSE in configs:
            check_finalized(self.image, RELEASE_0_4, f"The setting {RETENTION_PAUSE}", ErrorCode.INVALID_CONFIG)
        if LETTER_HOLD in configs:
            check_finalized(self.image, RELEASE_0_6, f"The setting {LETTER_HOLD}", ErrorCode.INVALID_CONFIG)
        if TOPIC_GROUP in configs:
            check_finalized(self.image, RELEASE_0_5, f"The setting {TOPIC_GROUP}", ErrorCode.INVALID_CONFIG)

    def check_settings(self, after: Mapping[str, str], before: Mapping[str, str]) -> None:
        """Raise KafkaError(POLICY_VIOLATION) if the settings of one topic or broker grow beyond their limit, or that of all together.

        All nodes have them in memory. Clients may store settings with any name for brokers, and long lists for topics.
        """
        size, known = _size_of(after), _size_of(before)
        if len(after) > max(SETTINGS_MAX, len(before)) or size > max(SETTINGS_BYTES_MAX, known):
            text = f"A topic or broker may have {SETTINGS_MAX} settings with {SETTINGS_BYTES_MAX} bytes; these would be {len(after)} with {size}."
            raise KafkaError(ErrorCode.POLICY_VIOLATION, f"{text} Delete settings that are not needed.")
        if size <= max(SETTINGS_BYTES_FREE, known):
            return
        if self._settings_bytes < 0:
            topics = sum(_size_of(topic.configs) for topic in self.image.topics.values())
            self._settings_bytes = topics + sum(map(_size_of, self.image.broker_configs.values()))
        if self._settings_bytes + size - known > self.policy.settings_bytes_max:
            text = f"The settings of all topics and brokers have {self._settings_bytes} bytes; {size - known} more exceed their limit of "
            raise KafkaError(ErrorCode.POLICY_VIOLATION, f"{text}{self.policy.settings_bytes_max}. Delete settings that are not needed.")
        self._settings_bytes += size - known

    def release(self, assignments: Iterable[Sequence[int]]) -> None:
        """No longer count the replicas of these partitions."""
        if self._load is not None:
            for replicas in assignments:
                self._load.add(replicas, -1)

    def reset_load(self) -> None:
        """Compute the load again from the image, because replicas were removed. This looks at every partition of the cluster."""
        self._load = None

    def rollback(self, count: int) -> None:
        """Keep only the first `count` records."""
        if count == len(self.records):
            return
        self.reset_load()
        self._by_folded_name = None
        kept = self.records[:count]
        self.records = []
        self._builder = ImageBuilder(self._base)
        for record in kept:
            self.add(record)
        self._view = None

    def unavailable(self) -> frozenset[int]:
        """Return the registered brokers that are not reachable, and those that are being emptied."""
        leaving = frozenset(task.node_id for task in self.image.tasks.values() if task.state == "running" and task.node_id >= 0)
        if self.policy.available is None:
            return leaving
        return frozenset(self.image.brokers) - self.policy.available() | leaving

    def use_level(self, level: int) -> None:
        """Allow records of `level`. Raises KafkaError like `check_level`."""
        check_level(self.image, level)
        if self.image.feature_level < level:
            self.add(FeatureLevelRaised(level))
