"""Reads and overwrites the positions of groups and queues for a restore, wherever their coordinators and leaders are. Loop thread only."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import Any

import msgspec

from broker.backup.saved.positions import SavedGroup
from broker.coordinator.coordination import Coordination
from broker.coordinator.groups.consumer.epochs import EpochGroup
from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.groups.offsets import CommitRequest
from broker.coordinator.groups.records import StoredOffset
from broker.coordinator.groups.share.group import ShareGroup
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC
from broker.metadata.image import TopicImage
from broker.metadata.levels import RELEASE_0_6, is_finalized
from broker.metadata.peers import PeerCall, called_back
from broker.metadata.restores import is_whole
from broker.partition.kept import ALL_KEPT, Kept
from broker.restores.cluster.view import ClusterView
from broker.settings.share_groups import LETTERS
from chronik._kafka.errors import ErrorCode, KafkaError
from wal.entry import GroupId


class PresentGroup(msgspec.Struct, frozen=True):
    """A group of the running cluster, as its coordinator reports it."""

    name: str
    members: int
    offsets: list[tuple[str, int, int]]
    """Topic, partition and committed offset, without those of earlier topics of the same name."""
    is_queue: bool = False
    heartbeat_ms: int = 0
    """Interval of heartbeats that the coordinator sets, or 0."""


class _Search(msgspec.Struct, frozen=True):
    """A question to some partitions of `__consumer_offsets` for one `group`, or else for all that have read `topic`."""

    partitions: list[bytes]
    group: str = ""
    topic: str = ""
    removes_members: bool = False
    """Whether the consumer groups among them lose their members."""


class _GroupChange(msgspec.Struct, frozen=True):
    """New positions for a coordinator. `restoring`: see `GroupPositions.store`."""

    group: str
    offsets: list[tuple[bytes, int, int, str]]
    """Topic id, partition, offset and metadata."""
    queue_topics: list[bytes]
    """Ids of the topics that a share group reads."""
    restoring: bool


class GroupPositions:
    """Both ends of the calls that read and store positions. All methods raise KafkaError."""

    def __init__(self, coordination: Coordination, cluster: ClusterView) -> None:
        self._coordination = coordination
        self._cluster = cluster
        self._search = PeerCall(cluster.peers, "restore.groups", _Search, list[PresentGroup], self._serve_search)
        self._bounds = PeerCall(cluster.peers, "restore.bounds", list[bytes], list[tuple[bytes, int, int]], self._serve_bounds)
        self._kept = PeerCall(cluster.peers, "restore.kept", list[bytes], list[tuple[bytes, Kept]], self._serve_kept)
        self._change_group = PeerCall(cluster.peers, "restore.group", _GroupChange, bool, self._serve_group)

    async def readers(self, topic: str, removes_members: bool = False) -> list[PresentGroup]:
        coordinators = self._cluster.image().topics.get(GROUPS_TOPIC)
        partitions = [one.group_id for one in coordinators.partitions] if coordinators is not None else []
        return await self._cluster.ask_leaders(partitions, lambda node, led: self._search.ask(node, _Search(led, "", topic, removes_members)))

    async def remove_members(self, topic: str) -> list[PresentGroup]:
        """Make the consumers of all groups with offsets in a topic that is being restored join again. Return these groups as they were."""
        return await self.readers(topic, removes_members=True)

    async def group(self, name: str) -> PresentGroup:
        partitions = [self._coordinator_partition(name)] if GROUPS_TOPIC in self._cluster.image().topics else []
        found = await self._cluster.ask_leaders(partitions, lambda node, led: self._search.ask(node, _Search(led, name)))
        return found[0] if found else PresentGroup(name, 0, [])

    async def bounds(self, partitions: Iterable[GroupId]) -> dict[bytes, range]:
        """The offsets that each partition has."""
        return {partition: range(start, end) for partition, start, end in await self._cluster.ask_leaders(partitions, self._bounds.ask)}

    async def kept(self, partitions: Iterable[GroupId]) -> dict[bytes, Kept]:
        """The offsets that thinning has left in each partition."""
        if not is_finalized(self._cluster.image(), RELEASE_0_6):
            return dict.fromkeys(partitions, ALL_KEPT)
        return dict(await self._cluster.ask_leaders(partitions, self._kept.ask))

    async def store(self, group: SavedGroup, topics: Mapping[str, TopicImage], restoring: bool) -> None:
        """Give a group its saved positions, in the `topics` that have their names now.

        `restoring`: the topics must still be closed, so that a late call changes nothing. Otherwise the group must have no members.
        """
        if group.name != LETTERS:
            await self._store_in_coordinator(group, topics, restoring)  # first, because it must know all topics with state of the group
        for (name, number), progress in group.queues.items():
            await self._cluster.queues.store(group.name, topics[name].partitions[number].group_id, progress.pack(), restoring)

    async def _store_in_coordinator(self, group: SavedGroup, topics: Mapping[str, TopicImage], restoring: bool) -> None:
        await self._coordination.internal_topics.ensure(GROUPS_TOPIC)
        offsets = [(topics[name].topic_id, number, *committed) for (name, number), committed in group.offsets.items()]
        change = _GroupChange(group.name, offsets, [topics[name].topic_id for name in group.queue_topics], restoring)
        await self._change_group.ask(self._cluster.peers.leader_of(self._coordinator_partition(group.name)), change)

    def _coordinator_partition(self, group: str) -> GroupId:
        number = self._coordination.groups.partition_of(group)
        if number is None:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        return self._cluster.image().topics[GROUPS_TOPIC].partitions[number].group_id

    # On coordinators and leaders

    async def _serve_bounds(self, partitions: list[bytes]) -> list[tuple[bytes, int, int]]:
        return [(one.group_id, one.log_start_offset, one.high_watermark) for one in map(self._cluster.led, partitions)]

    async def _serve_kept(self, partitions: list[bytes]) -> list[tuple[bytes, Kept]]:
        return [(one.group_id, one.kept) for one in map(self._cluster.led, partitions)]

    async def _serve_search(self, search: _Search) -> list[PresentGroup]:
        machines = self._cluster.machines(self._coordination.groups, search.partitions)
        found = [(machine, self._present(machine, name)) for machine in machines for name in self._matching(machine, search)]
        topic = self._cluster.image().topics.get(search.topic)
        if search.removes_members and (topic is None or not is_whole(self._cluster.image(), topic)):  # or they would fetch the former offsets again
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
        topic = self._cluster.image().topics.get(search.topic)
        if topic is not None and not search.removes_members:
            names += [name for name, one in machine.managed.groups.items() if isinstance(one, ShareGroup) and topic.topic_id in one.topics]
        return names

    def _present(self, machine: GroupsMachine, name: str) -> PresentGroup:
        topics = self._cluster.image().topics
        entry, group = machine.state.entries.get(name), machine.find(name)
        stored = entry.all_offsets() if entry is not None else ()
        offsets = [(topic, number, one.offset) for topic, number, one in stored if topic in topics and one.topic_id in (b"", topics[topic].topic_id)]
        heartbeat_ms = group.settings().number(f"{group.group_type}.heartbeat.interval.ms") if isinstance(group, EpochGroup) else 0
        return PresentGroup(name, group.member_count() if group is not None else 0, offsets, isinstance(group, ShareGroup), heartbeat_ms)

    async def _serve_group(self, change: _GroupChange) -> bool:
        machine = self._coordination.groups.machine(change.group)
        if change.queue_topics:
            await self._add_topics(machine, change)
        else:
            await self._commit(machine, change)
        return True

    async def _add_topics(self, machine: GroupsMachine, change: _GroupChange) -> None:
        topics = [self._cluster.topic(topic_id, change.restoring) for topic_id in change.queue_topics]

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
            (self._cluster.topic(topic_id, change.restoring).name, number): StoredOffset(offset, -1, metadata, -1, -1, topic_id)
            for topic_id, number, offset, metadata in change.offsets
        }
        request = CommitRequest(change.group, -1, "", None, offsets, by_restore=change.restoring)
        codes: dict[object, ErrorCode] = await _answer(partial(machine.commit, request))
        for code in filter(None, codes.values()):
            raise KafkaError(code)


def _answer(start: Callable[..., None]) -> Awaitable[Any]:
    """The result of an operation of a coordinator, which takes one callback for success and one for failure."""
    return called_back(lambda done: start(done, done))
