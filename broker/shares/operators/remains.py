"""Removes what a share group leaves outside its queues when it is deleted, so that none of it acts later or holds a disk.

As in Kafka, the settings that an operator has chosen stay, because a group of the same name may rely on them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable

from broker.metadata.builder import RESOURCE_GROUP, RESOURCE_TOPIC
from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_7, is_finalized
from broker.metadata.operations.operations import ConfigOp
from broker.metadata.operations.trash import UnsetTrashedConfig
from broker.metadata.peers import TIMEOUT_MS
from broker.settings.share_groups import TOPIC_GROUP
from broker.shares.base.cluster import Cluster
from broker.shares.reports.unread import deleted_topics_by_named_group, topics_by_named_group
from chronik._jobs.limits import DECLARED
from chronik._jobs.settings import PAUSED_TOPICS
from chronik._kafka.errors import ErrorCode, KafkaError


class GroupRemains:
    """Discards a group's open letters, ends its pause and the limits of its workers, and takes its name out of topics."""

    def __init__(self, cluster: Cluster, image: Callable[[], MetadataImage], discard_letters: Callable[[str], Awaitable[None]]) -> None:
        self._cluster = cluster
        self._image = image
        self._discard_letters = discard_letters

    def is_named(self, group: str) -> bool:
        """Return whether a topic names the group. Such a group has jobs before its first member, so it can be deleted before it exists."""
        return bool(self._naming_topics(group) or self._naming_deleted_topics(group))

    async def remove(self, group: str) -> None:
        """Call it after the group's queues are gone, so that they write no further letters. It can be repeated. Raises KafkaError."""
        try:
            await self._discard_letters(group)
            for topic in self._naming_topics(group):
                await self._unset(RESOURCE_TOPIC, topic, [TOPIC_GROUP])
            for topic_id in self._naming_deleted_topics(group):
                await self._cluster.controller.submit(UnsetTrashedConfig(topic_id, TOPIC_GROUP), TIMEOUT_MS)
            stored = self._image().group_configs.get(group, {})
            await self._unset(RESOURCE_GROUP, group, [name for name in stored if name == PAUSED_TOPICS or name.endswith(DECLARED)])
        except KafkaError as error:
            text = f"The jobs of the group are dropped, but some of its letters or settings are left; delete it again. {error}"
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, text) from error

    def _naming_topics(self, group: str) -> list[str]:
        """A mirror's copy keeps the settings of its source."""
        return [topic.name for topic in topics_by_named_group(self._image()).get(group, ()) if topic.origin is None]

    def _naming_deleted_topics(self, group: str) -> list[bytes]:
        """Older nodes cannot change a deleted topic."""
        image = self._image()
        if not is_finalized(image, RELEASE_0_7):
            return []
        return [topic.topic_id for topic in deleted_topics_by_named_group(image).get(group, ()) if topic.origin is None]

    async def _unset(self, resource_type: int, name: str, settings: Iterable[str]) -> None:
        changes = [(setting, None, ConfigOp.DELETE) for setting in settings]
        if changes:
            await self._cluster.controller.alter_configs(resource_type, name, changes, TIMEOUT_MS, validate_only=False, replace=False)
