"""Interface of the node towards the handlers. `broker.node` implements it; tests use small fakes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol

from broker.coordinator.coordination import Coordination
from broker.coordinator.transactions.service import TransactionService
from broker.metadata.advertised import HttpUrls
from broker.metadata.image import MetadataImage
from broker.metadata.operations.controller import Controller
from broker.partition.api import Partitions
from broker.settings import StaticSettings
from broker.shares.retention.held import Held
from broker.shares.service import ShareService
from raft.api import Clock
from wal.entry import GroupId


class ReplicaSize(NamedTuple):
    """One replica on this node's disk. `lag`: committed records that it lacks."""

    topic: str
    partition: int
    size_bytes: int
    lag: int


class QuorumMember(NamedTuple):
    """`end_index`: index of the next entry that it needs. Times in ms since 1970, -1 = unknown. `directory_id`: hex."""

    node_id: int
    directory_id: str
    end_index: int
    contact_ms: int
    caught_up_ms: int


class QuorumStatus(NamedTuple):
    """The Raft group of `__meta`, as its leader sees it. `commit_end`: commit index + 1."""

    leader_id: int
    term: int
    commit_end: int
    voters: tuple[QuorumMember, ...]
    learners: tuple[QuorumMember, ...]


class Administration(Protocol):
    """Functions of the node for administrative requests."""

    @property
    def log_dir(self) -> str: ...

    @property
    def http_urls(self) -> HttpUrls: ...

    def alive(self) -> frozenset[int]:
        """Ids of the reachable brokers, this one included."""

    def silent_ms(self, node: int) -> int:
        """How long ago the broker has last responded to this one; at most the time since this one has started."""

    def transfer_leader(self, group: GroupId, leader: int, target: int) -> None:
        """Ask broker `leader` to transfer the group's leadership to broker `target`. The result shows in the leader table."""

    def disk_bytes(self) -> tuple[int, int]:
        """(total, free) bytes of the file system with the data directory."""

    @property
    def held(self) -> Callable[[], Mapping[str, Held]]:
        """Returns what each topic of the cluster keeps beyond its retention."""

    def replica_sizes(self) -> Iterable[ReplicaSize]: ...

    async def quorum(self) -> QuorumStatus:
        """Raises KafkaError(LEADER_NOT_AVAILABLE)."""


class Leaders(Protocol):
    """What handlers use of `broker.metadata.leaders.LeaderTable`."""

    version: int

    def leader_of(self, group: GroupId) -> tuple[int, int]: ...

    def last_leader_of(self, group: GroupId) -> tuple[int, int]: ...

    def isr_of(self, group: GroupId) -> Sequence[int]: ...

    def expects_leader(self, group: GroupId) -> bool: ...

    def stop_expecting(self, group: GroupId) -> None: ...

    def led_by(self, node: int) -> Mapping[GroupId, int]: ...


class Broker(Protocol):
    """Everything that a handler may use."""

    @property
    def node_id(self) -> int: ...

    @property
    def clock(self) -> Clock: ...

    @property
    def image(self) -> MetadataImage: ...

    @property
    def leaders(self) -> Leaders: ...

    @property
    def partitions(self) -> Partitions: ...

    @property
    def controller(self) -> Controller: ...

    @property
    def administration(self) -> Administration: ...

    @property
    def transactions(self) -> TransactionService: ...

    @property
    def coordination(self) -> Coordination: ...

    @property
    def shares(self) -> ShareService: ...

    @property
    def settings(self) -> Mapping[str, object]:
        """Typed broker settings by Kafka name, with the dynamic ones applied."""

    @property
    def static_settings(self) -> StaticSettings:
        """Broker settings as configured at the start of this node."""

    def wall_time_ms(self) -> int: ...
