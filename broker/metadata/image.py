"""The metadata image: an immutable view of the state in `__meta`.

Readers keep a reference. A change creates a new image that shares the unchanged parts.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from broker.metadata.mirrors import Mirror, TopicOrigin
from broker.metadata.records import AdvertisedListener, EpochsRetired, OutageNoted, PartitionMove, PrefixClaimed, Restoration
from broker.security.acls import Acls
from broker.security.delegation import DelegationToken
from chronik._kafka.security.credentials import Credential
from chronik._kafka.security.quotas import Quotas
from raft.core.replica_id import replica_of
from wal.entry import GroupId, group_id


@dataclass(frozen=True, slots=True)
class BrokerImage:
    """A registered broker. `host` "": clients get the default (`broker.metadata.advertised`)."""

    node_id: int
    host: str
    port: int
    raft_address: str  # "host:port" for other nodes
    admin_port: int = 0
    rack: str | None = None
    incarnation: int = 0  # counts the starts from its data directory
    directory_id: str = ""  # of its data directory; another id for the same node means a lost disk
    generation: int = 0  # upper half of its replica ids
    feature_level: int = 0  # records up to this level are known to its version
    started_ms: int = 0  # wall-clock time; distinguishes two starts with the same incarnation. 0: unknown
    listeners: tuple[AdvertisedListener, ...] = ()  # the named ones; `host` and `port` are those of the first
    settings: dict[str, str] | None = field(default=None, hash=False)  # what it has published of its configuration; None: unknown


@dataclass(frozen=True, slots=True)
class PartitionImage:
    """Target assignment of one partition. `replicas[0]` is the preferred leader. The partition's own Raft group knows its leader and its in-sync
    replicas."""

    partition: int
    group_id: GroupId
    replicas: tuple[int, ...]  # broker ids
    first_voters: tuple[int, ...]  # replica ids with which the group is created
    original: tuple[int, ...] = ()  # the replicas before the current reassignment, () if there is none
    leaving: tuple[int, ...] = ()  # brokers that must delete their replica after the reassignment
    follows_default: bool = False  # nobody has named its replicas or their number (`planning.default_replicas`)

    @property
    def adding(self) -> tuple[int, ...]:
        """Brokers that the current reassignment adds."""
        return tuple(broker for broker in self.replicas if broker not in self.original) if self.original else ()

    @property
    def removing(self) -> tuple[int, ...]:
        """Brokers that the current reassignment removes."""
        return tuple(broker for broker in self.original if broker not in self.replicas) if self.original else ()

    @property
    def replication_factor(self) -> int:
        """The number of its replicas. During a reassignment that changes it, the lower one: the group's voters may have reached either."""
        return min(len(self.replicas), len(self.original or self.replicas))

    @property
    def shown_replicas(self) -> tuple[int, ...]:
        """The replicas that clients see. During a reassignment this includes the removed ones, in the last places (KIP-455)."""
        return self.replicas + self.removing


@dataclass(frozen=True, slots=True)
class TopicImage:
    name: str
    topic_id: bytes  # 16 bytes
    partitions: tuple[PartitionImage, ...]
    configs: Mapping[str, str] = field(default_factory=dict)
    internal: bool = False
    origin: TopicOrigin | None = None  # of a mirror's copy
    first_epoch: int = 0  # the lowest leader epoch of its partitions
    restoring: bool = False  # a running task fills it from a backup
    awaited: bool = False  # it is `restoring`, and its groups will get their positions
    replaced: bool = False  # a restore has taken its name; it can only be read
    being_copied: bool = False  # it is `replaced`, and the running restore keeps its later records
    former_names: Mapping[str, int] = field(default_factory=dict)  # with the wall-clock time until which it had each

    @property
    def is_hidden(self) -> bool:
        """An awaited topic is shown, without leaders. Otherwise its consumers would give up their partitions, and ask again only minutes later."""
        return self.restoring and not self.awaited

    def has_had_name(self, name: str) -> bool:
        """A replica keeps its files under the name that the topic had when the replica was created."""
        return name == self.name or name in self.former_names


@dataclass(frozen=True, slots=True)
class TrashedTopic:
    """A deleted topic that can be restored. All brokers still have its data."""

    topic: TopicImage
    deleted_ms: int  # wall-clock time


@dataclass(frozen=True, slots=True)
class DeletionImage:
    """A deleted topic. The brokers in `pending` have not confirmed yet that they deleted its data."""

    name: str
    topic_id: bytes
    partition_count: int
    pending: frozenset[int]  # broker ids


@dataclass(frozen=True, slots=True)
class TaskImage:
    """Long work (`metadata.tasks`). `done` and `total` are set at its end; until then they follow from the image."""

    task_id: int
    kind: str
    what: str  # for people
    started_ms: int  # wall-clock time, like ended_ms
    at_a_time: int
    node_id: int = -1
    moves: tuple[PartitionMove, ...] = ()  # () after the end, like `restarts`
    restarts: tuple[tuple[int, int], ...] = ()
    state: str = "running"
    ended_ms: int = 0
    done: int = 0
    total: int = 0
    message: str = ""
    bytes_per_second: int = 0  # that moves may copy from and to each node, 0 = no limit
    restoration: Restoration | None = None  # None after the end


@dataclass(frozen=True, slots=True)
class MetadataImage:
    """`version`: Raft index of the last applied entry that changed the image."""

    version: int = 0
    cluster_id: str = ""
    brokers: Mapping[int, BrokerImage] = field(default_factory=dict)
    topics: Mapping[str, TopicImage] = field(default_factory=dict)
    topics_by_id: Mapping[bytes, TopicImage] = field(default_factory=dict)
    broker_configs: Mapping[int, Mapping[str, str]] = field(default_factory=dict)  # -1: cluster-wide default
    group_configs: Mapping[str, Mapping[str, str]] = field(default_factory=dict)  # by group id; read them with `settings.groups.GroupSettings`
    client_metrics: Mapping[str, Mapping[str, str]] = field(default_factory=dict)  # settings of each subscription (KIP-714), by its name
    next_producer_id: int = 0
    outage: OutageNoted = field(default_factory=OutageNoted, repr=False)  # the last one; its number is 0 if there was none
    deleting: Mapping[bytes, DeletionImage] = field(default_factory=dict)  # by topic id
    trash: Mapping[bytes, TrashedTopic] = field(default_factory=dict)  # by topic id, oldest first
    retired_epochs: Mapping[str, EpochsRetired] = field(default_factory=dict, repr=False)  # by the name of a deleted topic, oldest first
    generations: Mapping[int, int] = field(default_factory=dict)  # highest generation of each broker id, kept after removal
    replica_generations: Mapping[tuple[GroupId, int], int] = field(default_factory=dict)  # (group, broker id): replaces the broker's own if higher
    answers: Mapping[bytes, bytes] = field(default_factory=dict)  # request id -> encoded result of recent operations, oldest first
    lost: frozenset[GroupId] = frozenset()  # partitions without any replica since a forced recovery
    removals: Mapping[tuple[GroupId, int], int] = field(default_factory=dict)  # (group, broker id): replica id that the broker must delete
    feature_level: int = 0  # the highest level of records that may exist
    tasks: Mapping[int, TaskImage] = field(default_factory=dict)  # by task id, oldest first
    users: Mapping[str, dict[str, Credential]] = field(default_factory=dict, repr=False)  # by mechanism, the one that was changed last at the end
    acls: Acls = field(default_factory=dict, repr=False)  # whether they are enforced: `acl_operations.acls_are_enforced`
    quotas: Quotas = field(default_factory=dict, repr=False)
    tokens: Mapping[str, DelegationToken] = field(default_factory=dict, repr=False)  # by id; some may have expired
    mirrors: Mapping[str, Mirror] = field(default_factory=dict, repr=False)
    prefixes: Mapping[str, PrefixClaimed] = field(default_factory=dict, repr=False)  # by remote.url
    is_forming: bool = False  # the cluster is new, and its metadata has never had its voters

    def published(self) -> dict[int, Mapping[str, str]]:
        """Return the settings that the brokers have published, by broker id."""
        return {node_id: broker.settings for node_id, broker in self.brokers.items() if broker.settings is not None}

    def kept_topic(self, topic_id: bytes) -> TopicImage | None:
        """Return a topic that exists, or that is deleted and can be restored."""
        return self.trash[topic_id].topic if topic_id in self.trash else self.topics_by_id.get(topic_id)

    def partition(self, topic: str, partition: int) -> PartitionImage | None:
        found = self.topics.get(topic)
        return found.partitions[partition] if found is not None and 0 <= partition < len(found.partitions) else None

    def partition_by_id(self, group: GroupId) -> PartitionImage | None:
        found, partition = self.topics_by_id.get(group[:16]), int.from_bytes(group[16:], "big")
        return found.partitions[partition] if found is not None and partition < len(found.partitions) else None

    def replica_id(self, node_id: int, group: GroupId) -> int | None:
        """Return the current replica id of broker `node_id` in `group`, None if the broker is not registered."""
        broker = self.brokers.get(node_id)
        if broker is None:
            return None
        return replica_of(node_id, max(broker.generation, self.replica_generations.get((group, node_id), 0)))

    def holders(self, group: GroupId) -> frozenset[int]:
        """Return the brokers whose replica of a partition is in use, or would be again if its reassignment were cancelled or changed."""
        partition = self.partition_by_id(group)
        return frozenset(() if partition is None else self.brokers.keys() & {*partition.replicas, *partition.leaving})

    def stored_replica(self, node_id: int, group: GroupId) -> int | None:
        """Like `replica_id`, but of the replica on the broker's disk: one that was moved away keeps its id until the broker has deleted it."""
        return self.removals.get((group, node_id)) or self.replica_id(node_id, group)


__all__ = ["BrokerImage", "DeletionImage", "MetadataImage", "PartitionImage", "TaskImage", "TopicImage", "TrashedTopic", "group_id"]
