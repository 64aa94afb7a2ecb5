"""The parts of a node that mirrors use."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import NamedTuple, Protocol

from broker.coordinator.coordination import Coordination
from broker.io.links import Links
from broker.io.tasks import Tasks
from broker.memory import MemoryBudget
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.operations.controller import Controller
from broker.partition.partition import Partition
from broker.partition.shares import PackedProgress
from broker.replicas.ends import PartitionEnds
from raft.api import Clock
from wal.entry import GroupId


class SharePosition(Protocol):
    @property
    def error(self) -> int: ...

    @property
    def start_offset(self) -> int: ...

    @property
    def lag(self) -> int: ...


class MirrorContext(NamedTuple):
    """`partitions`: the replicas of this node. `alive()`: this node and those that respond. `has_room()`: the log can take more batches without
    slowing producers down. `new_id()`: 16 random bytes."""

    node_id: int
    clock: Clock
    wall_time_ms: Callable[[], int]
    image: Callable[[], MetadataImage]
    settings: Mapping[str, object]
    controller: Controller
    links: Links
    tasks: Tasks
    memory: MemoryBudget
    partitions: Mapping[GroupId, Partition]
    ends: PartitionEnds
    coordination: Coordination
    alive: Callable[[], frozenset[int]]
    has_room: Callable[[], bool]
    new_id: Callable[[], bytes]
    read_shares: Callable[[str, Collection[GroupId]], Awaitable[Mapping[GroupId, SharePosition]]]
    set_shares: Callable[[str, Collection[TopicImage], Mapping[GroupId, PackedProgress]], Awaitable[None]]
    store_position: Callable[[str, GroupId, PackedProgress], Awaitable[None]]
    """It needs no coordinator, so it is for a dead-letter index."""
    stored_positions: Callable[[GroupId], Awaitable[Mapping[str, PackedProgress]]]
