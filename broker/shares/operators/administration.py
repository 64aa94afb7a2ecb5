"""Resets and deletes share groups, from their coordinator down to partitions that no member reads. Nobody can join or subscribe meanwhile.

The coordinator stores a topic before its partitions get state, and forgets it after they have deleted theirs. So a change that fails can be
repeated.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import asynccontextmanager

from broker.coordinator.groups.share.group import ShareGroup
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.levels import RELEASE_0_7, check_finalized
from broker.metadata.peers import called_back
from broker.partition.shares import PackedProgress
from broker.shares.base.cluster import Cluster
from broker.shares.operators.positions import Positions
from broker.shares.operators.remains import GroupRemains
from broker.shares.reports.position import Position
from broker.shares.reports.unread import has_unread_jobs
from chronik._kafka.errors import ErrorCode, KafkaError
from wal.entry import GroupId


class ShareAdministration:
    """Runs these changes on the group's coordinator. All methods raise KafkaError."""

    def __init__(self, cluster: Cluster, positions: Positions, image: Callable[[], MetadataImage], remains: GroupRemains) -> None:
        self._cluster = cluster
        self._positions = positions
        self._image = image
        self.remains = remains

    @asynccontextmanager
    async def _reserved(
        self, group_id: str, create: bool = False, check: Callable[[ShareGroup], None] = ShareGroup.check_unused
    ) -> AsyncIterator[ShareGroup]:
        group = await self._cluster.run(group_id, ShareGroup.stored, create)
        check(group)
        group.reserved = True
        try:
            yield group
        finally:
            group.reserved = False

    @asynccontextmanager
    async def _changing(
        self, group_id: str, topics: Collection[TopicImage], partitions: Collection[GroupId], by_mirror: bool
    ) -> AsyncIterator[ShareGroup]:
        def prepare(group: ShareGroup) -> None:
            group.note_use()
            group.add_topics(topics)
            for topic in topics:
                group.note_resets(topic, [one.partition for one in topic.partitions if one.group_id in partitions], by_mirror)

        async with self._reserved(group_id, create=True) as group:
            await self._cluster.run(group_id, prepare)
            yield group

    async def set_offsets(
        self, group_id: str, topics: Collection[TopicImage], offsets: Mapping[GroupId, int], keeps_unfinished: bool = False
    ) -> dict[GroupId, Position]:
        """Reset the group. Its unfinished jobs before these offsets stay, or else count as cancelled."""
        if keeps_unfinished:
            check_finalized(self._image(), RELEASE_0_7, "A reset that keeps unfinished jobs")
        async with self._changing(group_id, topics, offsets, by_mirror=False) as group:
            unread = {one.group_id for topic in topics for one in topic.partitions if has_unread_jobs(group_id, group, topic, one.partition)}
            return await self._positions.reset(group_id, offsets, keeps_unfinished, unread)

    async def copy_positions(self, group_id: str, topics: Collection[TopicImage], positions: Mapping[GroupId, PackedProgress]) -> None:
        """Give the group the positions that it has in the source of a mirror."""
        async with self._changing(group_id, topics, positions, by_mirror=True):
            stores = (self._positions.store(group_id, *one) for one in positions.items())
            for result in await asyncio.gather(*stores, return_exceptions=True):  # the group stays reserved until all have ended
                if result is not None:
                    raise result

    async def set_position(self, group_id: str, topic: TopicImage, partition_id: GroupId, position: PackedProgress) -> None:
        """Reset the group to a whole position that a client has sent."""
        async with self._changing(group_id, [topic], [partition_id], by_mirror=False):
            await self._positions.store(group_id, partition_id, position, is_foreign=True)

    async def delete_offsets(self, group_id: str, topics: Mapping[str, bytes]) -> set[bytes]:
        """Delete the group's state in some topics, given as ids by name. Return the ids that the group knew.

        Unlike in Kafka, members may read other topics meanwhile.
        """
        async with self._reserved(group_id, check=lambda group: group.check_unread(topics)) as group:
            known = group.topics.keys() & set(topics.values())
            await self._clear(group_id, sorted(known))
            await self._cluster.run(group_id, lambda current: current.remove_topics(known))
            return known

    async def delete_group(self, group_id: str, check: Callable[[ShareGroup], None] = ShareGroup.check_unused) -> None:
        async with self._reserved(group_id, self.remains.is_named(group_id), check) as group:
            await self._clear(group_id, list(group.topics))
            await self.remains.remove(group_id)
            await called_back(lambda done: self._cluster.coordinators.machine(group_id).delete_group(group_id, done, done))

    async def _clear(self, group_id: str, topic_ids: list[bytes]) -> None:
        await self._cluster.sync_metadata()  # a partition that was just added may have state, too
        image = self._image()
        topics = [image.kept_topic(one) for one in topic_ids]
        partitions = [partition.group_id for topic in topics if topic is not None for partition in topic.partitions]
        results = await self._positions.delete(group_id, (one for one in partitions if one not in image.lost))
        if failed := sum(bool(result.error) for result in results.values()):
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"{failed} partitions of the group have no leader that responds; try again.")
