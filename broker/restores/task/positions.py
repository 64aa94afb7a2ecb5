"""The last stage of a topic's restore, on the controller: its groups get their saved positions while it is still closed. Loop thread only.

Coordinators refuse commits for a closed topic, and the members of its groups are removed after the positions are stored. So no consumer that was left
running overwrites a restored position, and each fetches it when it joins again. Every step may be repeated, also by the next controller.
"""

from __future__ import annotations

import asyncio
from functools import partial

from broker.backup.archive import Damaged
from broker.backup.saved.positions import SavedGroup, SavedGroups, groups_of_topic, letters_of, read_queues
from broker.backup.saved.topics import backup_of
from broker.metadata.image import TopicImage
from broker.metadata.records import Restoration
from broker.remote.bucket import Readable
from broker.remote.requests import Requests
from broker.restores.cluster.positions import GroupPositions
from broker.restores.cluster.replaced import ReplacedTopics
from broker.restores.copy.left_out import cancel_left_out
from broker.restores.groups.translating import carried_over, translations_of
from chronik._kafka.errors import ErrorCode, KafkaError

HEARTBEAT_MS_MIN = 5_000
"""Interval that is assumed for members of classic groups, which do not report theirs. Their default is 3 s."""
HEARTBEAT_MARGIN_MS = 1_000
LASTING = {
    ErrorCode.GROUP_ID_NOT_FOUND,
    ErrorCode.INVALID_REQUEST,
    ErrorCode.MESSAGE_TOO_LARGE,
    ErrorCode.OFFSET_METADATA_TOO_LARGE,
    ErrorCode.POLICY_VIOLATION,
}
"""Refusals that no retry ends: the group is of another kind now, or a limit is reached."""


class PositionsStage:
    """The stage of one task that sets the positions. It reads the backup once, and remembers the groups that are done."""

    def __init__(self, restoration: Restoration, requests: Requests, groups: GroupPositions, replaced: ReplacedTopics) -> None:
        self._restoration = restoration
        self._requests = requests
        self._groups = groups
        self._replaced = replaced
        self._saved: SavedGroups | None = None
        self._left: list[SavedGroup] | None = None
        self._failures: list[str] = []
        self._may_have_removed = restoration.whole  # a former controller may have come so far

    async def run(self, topic: TopicImage) -> list[str]:
        """Return why groups lack their positions. After KafkaError, BackupError or BucketError it can be called again."""
        if self._saved is None:
            self._saved = await self._requests.call(partial(_read, self._restoration, topic.name))
            self._failures = list(self._saved.gaps)
        if self._left is None:
            self._left = await self._positions(topic, self._saved.groups)
        while self._left:
            group = self._left[-1]
            try:
                await self._groups.store(group, {topic.name: topic}, restoring=True)
            except KafkaError as error:
                if error.code not in LASTING:
                    raise KafkaError(error.code, f"group {group.name} has not got its positions yet: {error.message}") from error
                self._failures.append(f"group {group.name} has refused its positions: {error.message}")
            self._left.pop()
        await self._remove_members(topic.name)
        return self._failures

    async def _remove_members(self, topic: str) -> None:
        """Wait for the next heartbeat of the removed members. Until then they would read from their old positions.

        An earlier attempt may have emptied a group, without having waited.
        """
        is_repeated = self._may_have_removed
        self._may_have_removed = True
        groups = await self._groups.remove_members(topic)
        intervals_ms = [one.heartbeat_ms for one in groups if one.members or is_repeated]
        if intervals_ms:
            await asyncio.sleep((max(HEARTBEAT_MS_MIN, *intervals_ms) + HEARTBEAT_MARGIN_MS) / 1000)

    async def _positions(self, topic: TopicImage, saved: list[SavedGroup]) -> list[SavedGroup]:
        later = self._restoration.later
        if later is None:
            return list(saved)
        bounds = await self._replaced.bounds(topic.topic_id)
        translations = translations_of(later, [one.shift for one in bounds])
        present = await self._replaced.positions(topic, later.topic_id, final=True)
        if later.skip_until_ms:
            await cancel_left_out(present.groups, topic.name, later, self._replaced, self._requests)
        return [group for group in carried_over(saved, present.groups, translations) if group.name not in present.done]


def _read(restoration: Restoration, name: str, bucket: Readable) -> SavedGroups:
    """Gaps that the operator has accepted at the start are no failures. Under another `name`, a topic gets only its closed letters back."""
    saved = SavedGroups([], [])
    try:
        backup = backup_of(restoration, bucket)
        source = backup.image.topics_by_id[restoration.source_id]
        saved = groups_of_topic(backup, source, bucket) if name == source.name else SavedGroups(letters_of(source, source.name), [])
        read_queues(backup, saved.groups, bucket)
        for group in saved.groups:
            group.queues = {(name, number): progress for (_, number), progress in group.queues.items()}
    except Damaged as error:
        saved.gaps.append(f"positions are lost: {error}")
    return SavedGroups(saved.groups, [gap for gap in saved.gaps if gap not in restoration.remarks])
