"""Finds the coordinator of a group id or a transactional id among the partitions of an internal topic on this node."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Generic, TypeVar, cast

from broker.coordinator.runtime.backlog import Backlog
from broker.coordinator.runtime.limits import check_storable
from broker.coordinator.runtime.machine import Machine, WallTime
from broker.coordinator.runtime.partitioning import partition_for
from broker.coordinator.runtime.shard import Shard
from broker.memory import MemoryBudget
from broker.metadata.image import MetadataImage
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.api import Clock

M = TypeVar("M", bound=Machine)

STORED_BYTES_MAX = 512 * 1024 * 1024
"""Memory that the state of all coordinators of one kind may take on a node. Every client can add to it, and a restart does not free it. A quarter is
reserved for known names, so that a client that uses ever more names does not stop the others."""
NEW_NAMES_SHARE = 0.75


class Coordinators(Generic[M]):
    """All coordinators of one kind on this node. Invariant: one shard per open replica of the topic."""

    __slots__ = ("_attach", "_backlog", "_clock", "_image", "_make", "_shards", "_wall_time_ms", "stored_bytes_max", "topic")

    def __init__(
        self,
        topic: str,
        make: Callable[[], M],
        attach: Callable[[M, Shard], None],
        image: Callable[[], MetadataImage],
        clock: Clock,
        wall_time_ms: WallTime,
    ) -> None:
        """`make` creates the state machine of a new shard. `attach` gives the machine its shard, so that it can submit operations."""
        self.topic = topic
        self.stored_bytes_max = STORED_BYTES_MAX
        self._backlog = Backlog()
        self._make = make
        self._attach = attach
        self._image = image
        self._clock = clock
        self._wall_time_ms = wall_time_ms
        self._shards: dict[int, Shard] = {}

    def observe(self, partition: int) -> Shard:
        """Create the shard of a replica that is being opened. It replaces the shard of a deleted topic."""
        machine = self._make()
        shard = self._shards[partition] = Shard(partition, machine, self._clock, self._wall_time_ms, self._backlog)
        self._attach(machine, shard)
        return shard

    def partition_of(self, key: str) -> int | None:
        """Return the partition that coordinates `key`, None if the topic does not exist."""
        topic = self._image().topics.get(self.topic)
        return partition_for(key, len(topic.partitions)) if topic is not None and topic.partitions else None

    def machine(self, key: str) -> M:
        """Return the coordinator of `key`. Raises KafkaError: COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, or
        INVALID_REQUEST if `key` is too long to be stored."""
        check_storable(key)
        partition = self.partition_of(key)
        if partition is None:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        shard = self._shards.get(partition)
        if shard is None:
            raise KafkaError(ErrorCode.NOT_COORDINATOR)
        error = shard.refusal()
        if error is not ErrorCode.NONE:
            raise KafkaError(error)
        return cast(M, shard.machine)

    def memory_bytes(self) -> int:
        """Size of the stored state on this node."""
        return sum(shard.machine.memory_bytes for shard in self._shards.values())

    def fit_to_budget(self, budget: MemoryBudget, account: str) -> None:
        """Limit the stored state to half the size of the node's memory budget. A small node could otherwise be filled until it no longer starts.

        `account`: for waiting operations.
        """
        self.stored_bytes_max = min(STORED_BYTES_MAX, budget.limit_bytes // 2)
        self._backlog.count_against(budget, account)

    def has_room(self, new: bool) -> bool:
        """Whether clients may add to the stored state, under a `new` name or a known one. Followers have it in memory, too."""
        return self.memory_bytes() < (int(self.stored_bytes_max * NEW_NAMES_SHARE) if new else self.stored_bytes_max)

    def is_half_full(self) -> bool:
        """Whether half of the room for new names is used."""
        return 2 * self.memory_bytes() >= self.stored_bytes_max * NEW_NAMES_SHARE

    def share_bytes(self) -> int:
        """Memory that each partition may use so that every node, also the one with the most replicas, has room for new names."""
        topic = self._image().topics.get(self.topic)
        replicas = Counter(node for one in topic.partitions for node in one.replicas) if topic is not None else Counter()
        return int(self.stored_bytes_max * NEW_NAMES_SHARE) // max(replicas.values(), default=1)

    def serving(self) -> dict[int, M]:
        """Return the coordinators that this node leads and that may respond, by their partitions."""
        return {number: cast(M, shard.machine) for number, shard in self._shards.items() if shard.leading and not shard.refusal()}

    def leading(self) -> list[M]:
        """Return the coordinators whose partitions this node leads. Each must still check whether it may respond."""
        return [cast(M, shard.machine) for shard in self._shards.values() if shard.leading]
