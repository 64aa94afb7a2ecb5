"""Gives the whole positions of queues and dead-letter indexes back to a source that takes them. It serves one attempt of a revert."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

from broker.mirror.connection import CLIENT_ID
from broker.mirror.context import MirrorContext
from broker.mirror.positions import GroupOffsets, letter_places
from broker.mirror.queues import SourceQueues, reading_positions
from broker.mirror.source import Place, Source
from broker.mirror.translating import Passage, translated
from broker.mirror.writing import has_share_groups, set_position
from broker.partition.shares import PackedProgress
from broker.settings.share_groups import LETTERS, groups_with_letters_in
from wal.entry import GroupId


class ReturningQueues:
    """The methods raise SourceError."""

    def __init__(self, context: MirrorContext, source: Source, partitions: Mapping[Place, GroupId]) -> None:
        self._context = context
        self._source = source
        self._partitions = partitions
        self._queues = SourceQueues(source, context.image())
        self.groups: dict[str, GroupOffsets] = {}
        """These share groups get their whole positions."""
        self.letters: dict[Place, str] = {}
        """These partitions get their dead-letter indexes. Each has the group in whose name the source is asked."""

    async def choose(self, groups: Mapping[str, GroupOffsets]) -> None:
        """Ask the source which of these groups, and which dead-letter topics, it takes whole."""
        if not has_share_groups(self._source):
            return
        image = self._context.image()
        for name, group in groups.items():
            if group.share and await self._queues.takes_position(name, min(group.offsets)):
                self.groups[name] = group
        for topic in sorted({topic for topic, _ in self._partitions}):
            places = letter_places(image, [topic])
            if not places:
                continue
            name = min(groups_with_letters_in(topic, image.group_configs), default=CLIENT_ID)
            if await self._queues.takes_position(name, places[0]):
                self.letters |= dict.fromkeys(places, name)

    async def give_back(self, place: Place, passage: Passage) -> None:
        """Also raises KafkaError."""
        readers = {name: group.offsets[place].offset for name, group in self.groups.items() if place in group.offsets}
        if not readers and place not in self.letters:
            return
        stored = await self._context.stored_positions(self._partitions[place])
        for name, offset in readers.items():
            await self._give(name, place, stored.get(name) or PackedProgress(offset, []), passage, letters=False)
        if place in self.letters and LETTERS in stored:  # without an index, no letter was closed here
            await self._give(self.letters[place], place, stored[LETTERS], passage, letters=True)

    async def _give(self, group: str, place: Place, ours: PackedProgress, passage: Passage, letters: bool) -> None:
        theirs = await self._queues.position(group, place, letters) if passage.needs_source else None

        def translate() -> tuple[int, PackedProgress]:
            progress = translated(ours.unpack(), theirs.unpack() if theirs else None, passage, letters)
            return progress.start_offset, progress.pack()

        with reading_positions():
            start_offset, position = await asyncio.to_thread(translate)
        await set_position(self._source, group, place, start_offset, position, letters)
