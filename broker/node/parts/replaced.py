"""Reads the records, producers and positions of a topic whose later records a restore keeps, wherever its leaders are. Loop thread only."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import TypeVar

import msgspec

from broker.backup.restore.topic.later.api import Chunk, Ends, PresentGroups, Writer
from broker.backup.restore.topic.saved_positions import Committed, SavedGroup, letters_of
from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.groups.share.group import ShareGroup
from broker.coordinator.runtime.coordinators import Coordinators
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC, TRANSACTIONS_TOPIC
from broker.coordinator.transactions.machine import TransactionMachine
from broker.coordinator.transactions.state import TransactionState
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.peers import PeerCall, Peers, called_back
from broker.metadata.records import Later
from broker.partition.api import SLOW, ReadResult
from broker.partition.copy_state import PROMOTED
from broker.partition.partition import Partition
from broker.partition.shares import Progress
from broker.shares.operators.positions import Positions
from chronik._kafka.errors import ErrorCode, KafkaError
from wal.entry import GroupId

CHUNK_BYTES = 1 << 20
_Q = TypeVar("_Q")
_R = TypeVar("_R")


class _Search(msgspec.Struct, frozen=True):
    """Offsets are stored under the topic's `name`, with the id of the replaced topic or of its successor."""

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
    """Implements `broker.backup.restore.topic.later.api.Replaced`. `partitions`: the replicas of this node. `alive()`: the nodes that respond."""

    def __init__(
        self,
        groups: Coordinators[GroupsMachine],
        transactions: Coordinators[TransactionMachine],
        queues: Positions,
        partitions: Mapping[GroupId, Partition],
        image: Callable[[], MetadataImage],
        peers: Peers,
        alive: Callable[[], Collection[int]],
    ) -> None:
        self._groups = groups
        self._transactions = transactions
        self._queues = queues
        self._partitions = partitions
        self._image = image
        self._peers = peers
        self._alive = alive
        self._knows = PeerCall(peers, "later.knows", bytes, bool, self._serve_knows)
        self._read = PeerCall(peers, "later.read", tuple[bytes, int], Chunk, self._serve_read)
        self._writers = PeerCall(peers, "later.writers", bytes, list[Writer], self._serve_writers)
        self._ends = PeerCall(peers, "later.ends", tuple[list[bytes], None], list[Ends], self._serve_ends)
        self._commits = PeerCall(peers, "later.commits", tuple[list[bytes], tuple[str, int]], list[int], self._serve_commits)
        self._readers = PeerCall(peers, "later.readers", tuple[list[bytes], _Search], list[list[_Reader]], self._serve_readers)

    async def ends(self, topic_id: bytes) -> list[Ends]:
        return await self._ask_leaders(self._ends, self._topic(topic_id), None)

    async def check_settled(self, later: Later) -> None:
        for node in sorted(self._alive()):
            if not await self._knows.ask(node, later.topic_id):
                raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, f"node {node} has not heard of the restore yet")
        coordinators = self._image().topics.get(TRANSACTIONS_TOPIC) if later.skip_until_ms else None
        name = next(iter(self._topic(later.topic_id).former_names))
        unfinished = await self._ask_leaders(self._commits, coordinators, (name, later.skip_until_ms))
        if sum(unfinished):
            raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS, "a transaction of the skipped time is still being committed")

    async def read(self, partition: GroupId, offset: int) -> Chunk:
        return await self._read.ask(self._peers.leader_of(partition), (partition, offset))

    async def writers(self, partition: GroupId) -> list[Writer]:
        return await self._writers.ask(self._peers.leader_of(partition), partition)

    async def positions(self, topic: TopicImage, replaced_id: bytes, final: bool) -> PresentGroups:
        search = _Search(topic.name, topic.topic_id, replaced_id, final)
        readers = [one for found in await self._ask_leaders(self._readers, self._image().topics.get(GROUPS_TOPIC), search) for one in found]
        count = len(topic.partitions)
        groups = []
        for reader in readers:
            offsets = {(topic.name, number): Committed(offset, metadata) for number, offset, metadata in reader.offsets if number < count}
            groups.append(SavedGroup(reader.name, offsets, {topic.name: reader.queue_partitions} if reader.queue_partitions else {}))
        groups += letters_of(self._topic(replaced_id), topic.name)
        queues = [one for one in groups if one.queue_topics]
        for partition in self._topic(replaced_id).partitions[:count] if queues else ():
            stored = await self._queues.stored(partition.group_id)
            for group in queues:
                was_added = partition.partition >= group.queue_topics[topic.name]
                if group.name in stored or was_added:
                    group.queues[topic.name, partition.partition] = stored[group.name].unpack() if group.name in stored else Progress(0)
        return PresentGroups(groups, {one.name for one in readers if one.is_done})

    def _topic(self, topic_id: bytes) -> TopicImage:
        topic = self._image().topics_by_id.get(topic_id)
        if topic is None:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID, "The topic has changed meanwhile; try again.")
        return topic

    async def _ask_leaders(self, call: PeerCall[tuple[list[bytes], _Q], list[_R]], topic: TopicImage | None, question: _Q) -> list[_R]:
        """One answer for each partition, with one call to each node."""
        groups = [one.group_id for one in topic.partitions] if topic is not None else []
        by_node: dict[int, list[bytes]] = {}
        for group in groups:
            by_node.setdefault(self._peers.leader_of(group), []).append(group)
        answers: dict[bytes, _R] = {}
        for node, led in sorted(by_node.items()):
            answers.update(zip(led, await call.ask(node, (led, question)), strict=True))
        return [answers[group] for group in groups]

    # On coordinators and leaders

    def _led(self, group: bytes) -> Partition:
        partition = self._partitions.get(GroupId(group))
        if partition is None or not partition.leadership()[1]:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER, "A partition is changing its leader; try again.")
        return partition

    async def _serve_knows(self, topic_id: bytes) -> bool:
        topic = self._image().topics_by_id.get(topic_id)
        return topic is not None and topic.being_copied

    async def _serve_ends(self, question: tuple[list[bytes], None]) -> list[Ends]:
        return [_with_removals(self._led(group)) for group in question[0]]

    async def _serve_read(self, question: tuple[bytes, int]) -> Chunk:
        group, offset = question
        partition = self._led(group)
        if offset < partition.log_start_offset:
            return Chunk(b"", _ends_of(partition))
        if offset >= partition.high_watermark:
            _check_at_rest(partition)
            return Chunk(b"", _ends_of(partition))
        result: ReadResult = await called_back(partial(partition.read, offset, CHUNK_BYTES, -1, False, True))
        if not result.size:
            reason = "the bucket is slow" if result.error is SLOW else result.error.name
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"{partition.topic}-{partition.index} cannot be read at offset {offset}: {reason}")
        return Chunk(b"".join(result.chunks), _ends_of(partition))

    async def _serve_writers(self, group: bytes) -> list[Writer]:
        producers = self._led(group).producers
        return [Writer(one, producers.applied[one.producer_id].last_offset) for one in producers.describe()]

    async def _serve_commits(self, question: tuple[list[bytes], tuple[str, int]]) -> list[int]:
        """The number of unfinished commits in a topic that were decided before a time."""
        groups, (name, until_ms) = question
        serving = {one.shard.index: one for one in self._transactions.leading() if not one.shard.refusal()}
        counts = []
        for machine in self._machines(serving, groups):
            decided = (one for one in machine.transactions.values() if one.state is TransactionState.PREPARE_COMMIT and one.updated_ms < until_ms)
            counts.append(sum(topic == name for one in decided for topic, _ in one.partitions))
        return counts

    async def _serve_readers(self, question: tuple[list[bytes], _Search]) -> list[list[_Reader]]:
        groups, search = question
        serving = {one.shard.index: one for one in self._groups.leading() if not one.shard.refusal()}
        return [_readers_in(machine, search) for machine in self._machines(serving, groups)]

    def _machines(self, serving: Mapping[int, _R], groups: Sequence[bytes]) -> list[_R]:
        numbers = [self._led(group).index for group in groups]
        if not serving.keys() >= set(numbers):
            raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, "A coordinator is changing; try again.")
        return [serving[number] for number in numbers]


def _ends_of(partition: Partition) -> Ends:
    state = partition.copy_state
    return Ends(partition.log_start_offset, partition.high_watermark, state.phase == PROMOTED, state.ancestors, state.shift)


def _with_removals(partition: Partition) -> Ends:
    """The segments show an earlier compaction, also when `cleanup.policy` has been corrected since. Thinning rewrites them, too."""
    thinned_end = partition.kept.end_offset
    rewritten_end = max((one.end_offset for one in partition.group.log.segments() if one.rewritten_ms >= 0), default=0)
    compacted_end = 0 if thinned_end else rewritten_end
    if partition.config.compacted:
        compacted_end = partition.high_watermark
    return msgspec.structs.replace(_ends_of(partition), compacted_end=compacted_end, thinned_end=thinned_end)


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
