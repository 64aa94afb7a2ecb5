"""Reads and overwrites the positions of groups and queues for a restore, wherever their coordinators and leaders are. Loop thread only."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import Any, TypeVar

import msgspec

from broker.backup.restore.topic.saved_positions import SavedGroup
from broker.backup.restore.topic.task.returning import Removal
from broker.coordinator.coordination import Coordination
from broker.coordinator.groups.consumer.epochs import EpochGroup
from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.groups.offsets import CommitRequest
from broker.coordinator.groups.records import StoredOffset
from broker.coordinator.groups.share.group import ShareGroup
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.levels import RELEASE_0_6, is_finalized
from broker.metadata.peers import PeerCall, Peers, called_back
from broker.metadata.restores import is_whole
from broker.partition.kept import ALL_KEPT, Kept
from broker.partition.partition import Partition
from broker.settings.share_groups import LETTERS
from broker.shares.operators.positions import Positions
from chronik._kafka.errors import ErrorCode, KafkaError
from wal.entry import GroupId

_T = TypeVar("_T")


class PresentGroup(msgspec.Struct, frozen=True):
    """`offsets`: (topic, partition, committed offset), without those of earlier topics of the same name. `heartbeat_ms`: see `Removal`."""

    name: str
    members: int
    offsets: list[tuple[str, int, int]]
    is_queue: bool = False
    heartbeat_ms: int = 0


class _Search(msgspec.Struct, frozen=True):
    """In these partitions of `__consumer_offsets`: the `group`, or else all that have read `topic`. `removes_members`: of its consumer groups."""

    partitions: list[bytes]
    group: str = ""
    topic: str = ""
    removes_members: bool = False


class _GroupChange(msgspec.Struct, frozen=True):
    """`offsets`: (topic id, partition, offset, metadata). `queue_topics`: ids. `restoring`: see `GroupPositions.store`."""

    group: str
    offsets: list[tuple[bytes, int, int, str]]
    queue_topics: list[bytes]
    restoring: bool


class GroupPositions:
    """Implements `broker.backup.restore.topic.task.returning.Groups`. All methods raise KafkaError. `partitions`: the replicas of this node."""

    def __init__(
        self,
        coordination: Coordination,
        queues: Positions,
        partitions: Mapping[GroupId, Partition],
        image: Callable[[], MetadataImage],
        peers: Peers,
    ) -> None:
        self._coordination = coordination
        self._queues = queues
        self._partitions = partitions
        self._image = image
        self._peers = peers
        self._search = PeerCall(peers, "restore.groups", _Search, list[PresentGroup], self._serve_search)
        self._bounds = PeerCall(peers, "restore.bounds", list[bytes], list[tuple[bytes, int, int]], self._serve_bounds)
        self._kept = PeerCall(peers, "restore.kept", list[bytes], list[tuple[bytes, Kept]], self._serve_kept)
        self._change_group = PeerCall(peers, "restore.group", _GroupChange, bool, self._serve_group)

    async def readers(self, topic: str, removes_members: bool = False) -> list[PresentGroup]:
        coordinators = self._image().topics.get(GROUPS_TOPIC)
        partitions = [one.group_id for one in coordinators.partitions] if coordinators is not None else []
        return await self._on_leaders(partitions, lambda node, led: self._search.ask(node, _Search(led, "", topic, removes_members)))

    async def remove_members(self, topic: str) -> list[Removal]:
        """Make the consumers of all groups with offsets in a topic that is being restored join again."""
        return [Removal(group.members, group.heartbeat_ms) for group in await self.readers(topic, removes_members=True)]

    async def group(self, name: str) -> PresentGroup:
        partitions = [self._coordinator_partition(name)] if GROUPS_TOPIC in self._image().topics else []
        found = await self._on_leaders(partitions, lambda node, led: self._search.ask(node, _Search(led, name)))
        return found[0] if found else PresentGroup(name, 0, [])

    async def bounds(self, partitions: Iterable[GroupId]) -> dict[bytes, range]:
        """The offsets that each partition has."""
        return {partition: range(start, end) for partition, start, end in await self._on_leaders(partitions, self._bounds.ask)}

    async def kept(self, partitions: Iterable[GroupId]) -> dict[bytes, Kept]:
        """The offsets that thinning has left in each partition."""
        if not is_finalized(self._image(), RELEASE_0_6):
            return dict.fromkeys(partitions, ALL_KEPT)
        return dict(await self._on_leaders(partitions, self._kept.ask))

    async def store(self, group: SavedGroup, topics: Mapping[str, TopicImage], restoring: bool) -> None:
        """Give a group its saved positions, in the `topics` that have their names now.

        `restoring`: the topics must still be closed, so that a late call changes nothing. Otherwise the group must have no members.
        """
        if group.name != LETTERS:
            await self._store_in_coordinator(group, topics, restoring)  # first, because it must know all topics with state of the group
        for (name, number), progress in group.queues.items():
            await self._queues.store(group.name, topics[name].partitions[number].group_id, progress.pack(), restoring)

    async def _store_in_coordinator(self, group: SavedGroup, topics: Mapping[str, TopicImage], restoring: bool) -> None:
        await self._coordination.internal_topics.ensure(GROUPS_TOPIC)
        offsets = [(topics[name].topic_id, number, *committed) for (name, number), committed in group.offsets.items()]
        change = _GroupChange(group.name, offsets, [topics[name].topic_id for name in group.queue_topics], restoring)
        await self._change_group.ask(self._peers.leader_of(self._coordinator_partition(group.name)), change)

    def _coordinator_partition(self, group: str) -> GroupId:
        number = self._coordination.groups.partition_of(group)
        if number is None:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        return self._image().topics[GROUPS_TOPIC].partitions[number].group_id

    async def _on_leaders(self, partitions: Iterable[GroupId], ask: Callable[[int, list[bytes]], Awaitable[list[_T]]]) -> list[_T]:
        by_node: dict[int, list[bytes]] = {}
        for partition in partitions:
            by_node.setdefault(self._peers.leader_of(partition), []).append(partition)
        found = []
        for node in sorted(by_node):  # partitions without a leader come first, and fail before anything is changed
            found += await ask(node, by_node[node])
        return found

    # On coordinators and leaders

    def _led(self, partition_id: bytes) -> Partition:
        partition = self._partitions.get(GroupId(partition_id))
        if partition is None or not partition.leadership()[1]:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER, "A partition is changing its leader; try again.")
        return partition

    async def _serve_bounds(self, partitions: list[bytes]) -> list[tuple[bytes, int, int]]:
        return [(one.group_id, one.log_start_offset, one.high_watermark) for one in map(self._led, partitions)]

    async def _serve_kept(self, partitions: list[bytes]) -> list[tuple[bytes, Kept]]:
        return [(one.group_id, one.kept) for one in map(self._led, partitions)]

    async def _serve_search(self, search: _Search) -> list[PresentGroup]:
        serving = {one.shard.index: one for one in self._coordination.groups.leading() if not one.shard.refusal()}
        machines = [serving.get(self._led(partition).index) for partition in search.partitions]
        if None in machines:
            raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
        found = [(machine, self._present(machine, name)) for machine in filter(None, machines) for name in self._matching(machine, search)]
        topic = self._image().topics.get(search.topic)
        if search.removes_members and (topic is None or not is_whole(self._image(), topic)):  # or they would fetch the former offsets again
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"No restore is setting the positions of {search.topic}.")
        for machine, group in found:
            if search.removes_members and group.members:
                await _answer(partial(machine.remove_members, group.name))
        return [group for _, group in found]

    def _matching(self, machine: GroupsMachine, search: _Search) -> list[str]:
        """The members of share groups need not be removed: they keep no positions."""
        if search.group:
            return [search.group]
        names = [name for name, entry in machine.state.entries.items() if search.topic in entry.offsets]
        topic = self._image().topics.get(search.topic)
        if topic is not None and not search.removes_members:
            names += [name for name, one in machine.managed.groups.items() if isinstance(one, ShareGroup) and topic.topic_id in one.topics]
        return names

    def _present(self, machine: GroupsMachine, name: str) -> PresentGroup:
        topics = self._image().topics
        entry, group = machine.state.entries.get(name), machine.find(name)
        stored = entry.all_offsets() if entry is not None else ()
        offsets = [(topic, number, one.offset) for topic, number, one in stored if topic in topics and one.topic_id in (b"", topics[topic].topic_id)]
        heartbeat_ms = group.settings().number(f"{group.group_type}.heartbeat.interval.ms") if isinstance(group, EpochGroup) else 0
        return PresentGroup(name, group.member_count() if group is not None else 0, offsets, isinstance(group, ShareGroup), heartbeat_ms)

    def _topic(self, topic_id: bytes, restoring: bool) -> TopicImage:
        topic = self._image().topics_by_id.get(topic_id)
        if topic is None or topic.restoring != restoring:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID, "The topic has changed meanwhile; try again.")
        return topic

    async def _serve_group(self, change: _GroupChange) -> bool:
        machine = self._coordination.groups.machine(change.group)
        if change.queue_topics:
            await self._add_topics(machine, change)
        else:
            await self._commit(machine, change)
        return True

    async def _add_topics(self, machine: GroupsMachine, change: _GroupChange) -> None:
        topics = [self._topic(topic_id, change.restoring) for topic_id in change.queue_topics]

        def add(group: ShareGroup) -> None:
            if not change.restoring:
                group.check_unused()
            group.stored().add_topics(topics)
            group.note_use()

        await _answer(partial(machine.managed.run, ShareGroup, change.group, add, create=True))

    async def _commit(self, machine: GroupsMachine, change: _GroupChange) -> None:
        """The offsets have no leader epoch: that of the backup means nothing in a restored topic."""
        if isinstance(machine.find(change.group), ShareGroup):
            raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, "It is a share group now.")
        offsets = {
            (self._topic(topic_id, change.restoring).name, number): StoredOffset(offset, -1, metadata, -1, -1, topic_id)
            for topic_id, number, offset, metadata in change.offsets
        }
        request = CommitRequest(change.group, -1, "", None, offsets, by_restore=change.restoring)
        codes: dict[object, ErrorCode] = await _answer(partial(machine.commit, request))
        for code in filter(None, codes.values()):
            raise KafkaError(code)


def _answer(start: Callable[..., None]) -> Awaitable[Any]:
    """The result of an operation of a coordinator, which takes one callback for success and one for failure."""
    return called_back(lambda done: start(done, done))
