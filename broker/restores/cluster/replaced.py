"""Reads the records, producers and positions of the topic that a restore replaces, wherever its leaders are. Loop thread only."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from typing import NamedTuple, TypeVar

import msgspec

from broker.backup.saved.positions import Committed, SavedGroup, letters_of
from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.groups.share.group import ShareGroup
from broker.coordinator.runtime.coordinators import Coordinators
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC, TRANSACTIONS_TOPIC
from broker.coordinator.transactions.machine import TransactionMachine
from broker.coordinator.transactions.state import TransactionState
from broker.metadata.image import TopicImage
from broker.metadata.peers import PeerCall, called_back
from broker.metadata.records import Later
from broker.partition.api import SLOW, ReadResult
from broker.partition.copy_state import PROMOTED
from broker.partition.partition import Partition
from broker.partition.producers import ProducerDescription
from broker.restores.cluster.view import ClusterView
from broker.restores.plan.facts import Bounds
from chronik._kafka.errors import ErrorCode, KafkaError
from wal.entry import GroupId

CHUNK_BYTES = 1 << 20
_CHANGING = "A coordinator is changing; try again."
_Q = TypeVar("_Q")
_R = TypeVar("_R")


class Chunk(msgspec.Struct, frozen=True):
    """The result of one read of a replaced partition."""

    batches: bytes
    """Whole batches; none at the end of the partition. The first may begin before the offset that was asked for."""
    bounds: Bounds = msgspec.field(name="ends")


class PresentProducer(msgspec.Struct, frozen=True, array_like=True):
    """A producer of a replaced partition."""

    description: ProducerDescription
    last_offset: int
    """Offset of its last batch or marker."""


class PresentGroups(NamedTuple):
    """The groups of a replaced topic, with their positions."""

    groups: list[SavedGroup]
    done: Collection[str]
    """Names of the groups that have their offsets in the restored topic already."""


class _Search(msgspec.Struct, frozen=True):
    """A question for the groups of a topic. Offsets are stored under the topic's `name`, with the id of the replaced topic or of its successor."""

    name: str
    topic_id: bytes
    replaced_id: bytes
    final: bool


class _Reader(msgspec.Struct, frozen=True):
    """A group. `offsets`: (partition, offset, metadata). `queue_partitions`: how many the topic had when a queue began to read it."""

    name: str
    offsets: list[tuple[int, int, str]] = []
    queue_partitions: int = 0
    is_done: bool = False


class ReplacedTopics:
    """Both ends of the calls about replaced topics. The methods raise KafkaError, and can be called again."""

    def __init__(self, groups: Coordinators[GroupsMachine], transactions: Coordinators[TransactionMachine], cluster: ClusterView) -> None:
        self._groups = groups
        self._transactions = transactions
        self._cluster = cluster
        self._knows = PeerCall(cluster.peers, "later.knows", bytes, bool, self._serve_knows)
        self._read = PeerCall(cluster.peers, "later.read", tuple[bytes, int], Chunk, self._serve_read)
        self._producers = PeerCall(cluster.peers, "later.writers", bytes, list[PresentProducer], self._serve_producers)
        self._bounds = PeerCall(cluster.peers, "later.ends", tuple[list[bytes], None], list[Bounds], self._serve_bounds)
        self._commits = PeerCall(cluster.peers, "later.commits", tuple[list[bytes], tuple[str, int]], list[int], self._serve_commits)
        self._readers = PeerCall(cluster.peers, "later.readers", tuple[list[bytes], _Search], list[list[_Reader]], self._serve_readers)

    async def bounds(self, topic_id: bytes) -> list[Bounds]:
        """Return the bounds of each partition."""
        return await self._ask_leaders(self._bounds, self._cluster.topic(topic_id), None)

    async def check_settled(self, later: Later) -> None:
        """Return if all running nodes know of the restore, and each transaction that was decided in the skipped span has all of its markers."""
        for node in sorted(self._cluster.alive()):
            if not await self._knows.ask(node, later.topic_id):
                raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, f"node {node} has not heard of the restore yet")
        coordinators = self._cluster.image().topics.get(TRANSACTIONS_TOPIC) if later.skip_until_ms else None
        name = next(iter(self._cluster.topic(later.topic_id).former_names))
        unfinished = await self._ask_leaders(self._commits, coordinators, (name, later.skip_until_ms))
        if sum(unfinished):
            raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS, "a transaction of the skipped time is still being committed")

    async def read(self, partition: GroupId, offset: int) -> Chunk:
        """Read from an offset on. The end is reported only when all that the partition has accepted is committed."""
        return await self._read.ask(self._cluster.peers.leader_of(partition), (partition, offset))

    async def producers(self, partition: GroupId) -> list[PresentProducer]:
        return await self._producers.ask(self._cluster.peers.leader_of(partition), partition)

    async def positions(self, topic: TopicImage, replaced_id: bytes, final: bool) -> PresentGroups:
        """Return the positions in the topic `replaced_id`, under the name of `topic`. `final`: fail while an open transaction may change one."""
        search = _Search(topic.name, topic.topic_id, replaced_id, final)
        readers = [one for found in await self._ask_leaders(self._readers, self._cluster.image().topics.get(GROUPS_TOPIC), search) for one in found]
        count = len(topic.partitions)
        groups = []
        for reader in readers:
            offsets = {(topic.name, number): Committed(offset, metadata) for number, offset, metadata in reader.offsets if number < count}
            groups.append(SavedGroup(reader.name, offsets, {topic.name: reader.queue_partitions} if reader.queue_partitions else {}))
        groups += letters_of(self._cluster.topic(replaced_id), topic.name)
        queues = [one for one in groups if one.queue_topics]
        for partition in self._cluster.topic(replaced_id).partitions[:count] if queues else ():
            stored = await self._cluster.queues.stored(partition.group_id)
            for group in queues:
                group.add_queue(topic.name, partition.partition, stored[group.name].unpack() if group.name in stored else None)
        return PresentGroups(groups, {one.name for one in readers if one.is_done})

    async def _ask_leaders(self, call: PeerCall[tuple[list[bytes], _Q], list[_R]], topic: TopicImage | None, question: _Q) -> list[_R]:
        """Return one answer for each partition, with one call to each node."""

        async def ask(node: int, led: list[bytes]) -> list[tuple[bytes, _R]]:
            return list(zip(led, await call.ask(node, (led, question)), strict=True))

        groups = [one.group_id for one in topic.partitions] if topic is not None else []
        answers = dict(await self._cluster.ask_leaders(groups, ask))
        return [answers[group] for group in groups]

    # On coordinators and leaders

    async def _serve_knows(self, topic_id: bytes) -> bool:
        topic = self._cluster.image().topics_by_id.get(topic_id)
        return topic is not None and topic.being_copied

    async def _serve_bounds(self, question: tuple[list[bytes], None]) -> list[Bounds]:
        return [_with_removals(self._cluster.led(group)) for group in question[0]]

    async def _serve_read(self, question: tuple[bytes, int]) -> Chunk:
        group, offset = question
        partition = self._cluster.led(group)
        if offset < partition.log_start_offset:
            return Chunk(b"", _bounds_of(partition))
        if offset >= partition.high_watermark:
            _check_at_rest(partition)
            return Chunk(b"", _bounds_of(partition))
        result: ReadResult = await called_back(partial(partition.read, offset, CHUNK_BYTES, -1, False, True))
        if not result.size:
            reason = "the bucket is slow" if result.error is SLOW else result.error.name
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"{partition.topic}-{partition.index} cannot be read at offset {offset}: {reason}")
        return Chunk(b"".join(result.chunks), _bounds_of(partition))

    async def _serve_producers(self, group: bytes) -> list[PresentProducer]:
        producers = self._cluster.led(group).producers
        return [PresentProducer(one, producers.applied[one.producer_id].last_offset) for one in producers.describe()]

    async def _serve_commits(self, question: tuple[list[bytes], tuple[str, int]]) -> list[int]:
        """Count the unfinished commits in a topic that were decided before a time."""
        groups, (name, until_ms) = question
        counts = []
        for machine in self._cluster.machines(self._transactions, groups, _CHANGING):
            decided = (one for one in machine.transactions.values() if one.state is TransactionState.PREPARE_COMMIT and one.updated_ms < until_ms)
            counts.append(sum(topic == name for one in decided for topic, _ in one.partitions))
        return counts

    async def _serve_readers(self, question: tuple[list[bytes], _Search]) -> list[list[_Reader]]:
        groups, search = question
        return [_readers_in(machine, search) for machine in self._cluster.machines(self._groups, groups, _CHANGING)]


def _bounds_of(partition: Partition) -> Bounds:
    state = partition.copy_state
    return Bounds(partition.log_start_offset, partition.high_watermark, state.phase == PROMOTED, state.ancestors, state.shift)


def _with_removals(partition: Partition) -> Bounds:
    """The segments show an earlier compaction, also when `cleanup.policy` has been corrected since. Thinning rewrites them, too."""
    thinned_end = partition.kept.end_offset
    rewritten_end = max((one.end_offset for one in partition.group.log.segments() if one.rewritten_ms >= 0), default=0)
    compacted_end = 0 if thinned_end else rewritten_end
    if partition.config.compacted:
        compacted_end = partition.high_watermark
    return msgspec.structs.replace(_bounds_of(partition), compacted_end=compacted_end, thinned_end=thinned_end)


def _check_at_rest(partition: Partition) -> None:
    """Records that it has accepted may still be acknowledged."""
    if not partition.config.replaced or partition.log_end_offset > partition.high_watermark:
        raise KafkaError(ErrorCode.NOT_ENOUGH_REPLICAS, f"the last records of {partition.topic}-{partition.index} are not committed yet")


def _readers_in(machine: GroupsMachine, search: _Search) -> list[_Reader]:
    readers = []
    for name, entry in machine.state.entries.items():
        if search.final and any(topic == search.name for pending in entry.pending.values() for topic, _ in pending):
            raise KafkaError(ErrorCode.UNSTABLE_OFFSET_COMMIT, f"group {name} has offsets in an open transaction")
        stored = entry.offsets.get(search.name, {})
        offsets = [
            (number, one.offset, one.metadata) for number, one in stored.items() if one.topic_id in (b"", search.replaced_id) and one.offset >= 0
        ]
        is_done = search.final and any(one.topic_id == search.topic_id for one in stored.values())
        if offsets or is_done:
            readers.append(_Reader(name, offsets, is_done=is_done))
    for name, group in machine.managed.groups.items():
        if isinstance(group, ShareGroup) and search.replaced_id in group.topics:
            readers.append(_Reader(name, queue_partitions=group.topics[search.replaced_id][1]))
    return readers
