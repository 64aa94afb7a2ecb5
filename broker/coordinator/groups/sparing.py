"""Spares the offsets of an empty group from expiry while they point into their partition. Loop thread only; nothing is stored.

Without its offset, a consumer begins where auto.offset.reset says, and skips or repeats records in silence. An offset below the log start has that
effect anyway, so its expiry changes nothing. Log starts only rise, so an old or a missing one just keeps an offset longer.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from broker.metadata.image import MetadataImage
from wal.entry import GroupId


class OffsetSparing:
    """One per node. A check for expired offsets notes the log starts that it wants, and the node looks them up before the next check."""

    def __init__(self, image: Callable[[], MetadataImage], is_memory_short: Callable[[], bool]) -> None:
        self._image = image
        self.is_memory_short = is_memory_short
        """Whether the node needs the room of unused offsets for new groups."""
        self._log_starts: dict[GroupId, int] = {}
        self._wanted: set[GroupId] = set()

    def spares(self, topic: str, number: int, offset: int) -> bool:
        partition = self._image().partition(topic, number)
        if partition is None or offset < self._log_starts.get(partition.group_id, 0):
            return False
        self._wanted.add(partition.group_id)
        return True

    def take_wanted(self) -> list[GroupId]:
        wanted = sorted(self._wanted)
        self._wanted.clear()
        return wanted

    def learn(self, log_starts: Mapping[GroupId, int]) -> None:
        topics = self._image().topics_by_id
        known = self._log_starts | dict(log_starts)
        self._log_starts = {group_id: offset for group_id, offset in known.items() if group_id[:16] in topics}
