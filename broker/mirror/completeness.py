"""Judges whether a move is complete, for `status`, `verify` and `promote`.

It is complete if every selected topic, record and group offset that the source had when the check began is here, and if the jobs and letters
that it had finished are finished here. What cannot be checked is missing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence

from broker.metadata.image import MetadataImage
from broker.metadata.mirrors import NOTHING_SELECTED, Cursor, Mirror, selects
from broker.metadata.operations.controller import sleep
from broker.metadata.operations.mirrors import closed_topics, topics_of
from broker.mirror.connection import SourceError
from broker.mirror.context import MirrorContext
from broker.mirror.copy import is_another_topic, missed_tombstones
from broker.mirror.following import wanted_topics
from broker.mirror.positions import GroupOffsets, letter_places, offset_of, source_groups
from broker.mirror.queues import SourceQueues, Told, reading_positions
from broker.mirror.returning import ReturnRequest
from broker.mirror.running import ROUND_MS
from broker.mirror.service import Mirrors
from broker.mirror.source import LATEST, Place, Source, Topics, leaders_of
from broker.mirror.status import TEXTS_MAX, partitions_of, texts_of
from broker.partition.positions import Stored, effect_of
from broker.partition.shares import PackedProgress, Progress
from broker.settings.share_groups import LETTERS
from chronik._kafka.errors import KafkaError

ARRIVAL_MS, POLL_MS = ROUND_MS + 2_000, 250
"""A mirror that keeps up has copied a change after ARRIVAL_MS."""
COMPARE_MS = 8_000


def lost_topics(image: MetadataImage, mirror: Mirror, pattern: str) -> dict[str, str]:
    """Why topics that were promoted are no longer open here, by name."""
    lost = {}
    for name in mirror.promoted:
        if name not in image.topics:
            lost[name] = f"topic {name} was promoted, and then deleted here (mirror revert lets it be copied again)"
        elif name in mirror.handovers and mirror.handovers[name].topic_id != image.topics[name].topic_id:
            lost[name] = f"topic {name} was promoted, and then deleted and created again here"
    for name in closed_topics(image, mirror.name):
        unfinished = f"the revert of topic {name} is unfinished (repeat it, or end it with --cancel)"
        lost[name] = unfinished if name in mirror.promoted else f"topic {name} is back in the source (delete it here to copy it again)"
    return {name: text for name, text in lost.items() if selects(pattern, name)}


async def own_ends(context: MirrorContext, names: Iterable[str]) -> dict[Place, int]:
    """The high watermarks here. Partitions without a leader are left out."""
    topics = context.image().topics
    places = {(one.group_id, -1): (name, one.partition) for name in names if name in topics for one in topics[name].partitions}
    return {places[key]: end.high_watermark for key, end in (await context.ends.find(list(places))).items()}


class Completeness:
    """The methods return what is missing, as texts."""

    def __init__(self, mirrors: Mirrors, mirror: Mirror, source: Source, pattern: str) -> None:
        self._mirrors = mirrors
        self._context = mirrors.context
        self._mirror = mirror
        self._source = source
        self._pattern = pattern
        self._compare_until_ms = self._context.clock.now_ms() + COMPARE_MS

    async def missing(self) -> list[str]:
        try:
            texts = await self.of_earlier_stages(with_groups=True) + await self._of_copies()
        except (SourceError, KafkaError) as error:
            texts = [f"the check has failed: {error}"]
        return texts if len(texts) <= TEXTS_MAX else [*texts[:TEXTS_MAX], f"and {len(texts) - TEXTS_MAX} more"]

    async def of_earlier_stages(self, with_groups: bool) -> list[str]:
        """What the mirror will not bring by itself. A topic that the source has deleted lacks nothing. Raises SourceError or KafkaError."""
        mirror, topics = self._mirror, await self._topics()
        lost = lost_topics(self._context.image(), mirror, self._pattern)
        texts = [text for name, text in lost.items() if name in topics]
        if mirror.ended:
            texts += [f"topic {name} is new in the source since the promotion" for name in wanted_topics(mirror, self._context.image(), topics)]
        names = [name for name in mirror.promoted if name in topics and name not in lost]
        ends = await self._source.offsets(leaders_of(topics[name] for name in names), LATEST)
        own = await own_ends(self._context, (name for name in names if name not in mirror.handovers))
        for (name, number), end in ends.items():
            handover = mirror.handovers.get(name)
            known = own.get((name, number), 0) if handover is None else handover.cursor(number).source
            if end and handover is not None and is_another_topic(bytes(topics[name].topic_id), handover.source_id):
                texts.append(f"{name}-{number} was created again in the source, and has records there")
            elif end > known and (handover is None or end > (known := await self._equal_until((name, number), handover.cursor(number), end))):
                texts.append(f"{name}-{number} was promoted without the source's offsets {known} to {end - 1}")
        return texts + (await self._groups_behind(names, await source_groups(self._source, set(names)), ends) if with_groups else [])

    async def _equal_until(self, place: Place, cursor: Cursor, end: int) -> int:
        """The source's offset below which its records are here. A forced promotion or an interrupted revert may have moved more than it stored."""
        partition = self._context.image().partition(*place)
        while partition is not None and cursor.source < end and self._context.clock.now_ms() < self._compare_until_ms:
            found = await self._mirrors.return_records(ReturnRequest(self._mirror.name, partition.group_id, cursor, keep_diverged=False))
            cursor = found.cursor
            if found.diverged is not None or found.error:
                return cursor.source if found.diverged is None else found.diverged
        return cursor.source

    async def _topics(self) -> Topics:
        return {name: topic for name, topic in (await self._source.topics()).items() if selects(self._pattern, name)}

    async def _of_copies(self) -> list[str]:
        """Waits for what is on its way, so that a mirror that keeps up with a busy source is complete."""
        clock, topics = self._context.clock, await self._topics()
        names = [] if self._mirror.ended else wanted_topics(self._mirror, self._context.image(), topics)
        image, mirror = self._context.image(), self._mirror
        here = (*mirror.promoted, *closed_topics(image, mirror.name), *(topic.name for topic in topics_of(image, mirror.name)))
        if not names and not any(selects(self._pattern, name) for name in here):
            return [NOTHING_SELECTED]
        groups = await source_groups(self._source, set(names))
        ends = await self._source.offsets(leaders_of(topics[name] for name in names), LATEST)
        stop_ms = clock.now_ms() + (0 if self._mirror.paused else ARRIVAL_MS)
        positions = None
        while True:
            try:
                texts = await self._records_behind(topics, ends) or await self._groups_behind(names, groups, ends)
                if not texts:
                    positions = positions or await self._source_positions(names, groups, ends)
                    texts = await self._queues_behind(positions, ends)
            except KafkaError as error:
                texts = [error.message]
            if not texts or clock.now_ms() >= stop_ms:
                return texts
            await sleep(clock, POLL_MS)

    async def _records_behind(self, topics: Topics, ends: Mapping[Place, int]) -> list[str]:
        copies = [topic for topic in topics_of(self._context.image(), self._mirror.name) if selects(self._pattern, topic.name)]
        partitions = partitions_of(copies, await self._mirrors.reports(self._mirror.name))
        absent = {name for name, _ in ends.keys() - {(one.topic, one.partition) for one in partitions}}
        for topic in copies:
            origin, theirs = topic.origin, topics.get(topic.name)
            if origin is not None and theirs is not None and not origin.promoting and is_another_topic(bytes(theirs.topic_id), origin.source_id):
                absent.add(topic.name)
        behind = "records of the source are not copied yet"
        reasons = ((one, one.reason or (behind if (one.end_offset or 0) < ends.get((one.topic, one.partition), 0) else "")) for one in partitions)
        uncopied = [f"topic {name}, or a partition of it, has no copy here" for name in sorted(absent)]
        return uncopied + texts_of(reasons) + missed_tombstones(partitions)

    async def _groups_behind(self, topics: Sequence[str], theirs: Mapping[str, GroupOffsets], ends: Mapping[Place, int]) -> list[str]:
        ours = await self._mirrors.group_offsets(topics) if theirs else {}
        return [
            f"group {name} has read further in the source than here"
            for name, group in theirs.items()
            if any(offset_of(ours, name, place) < min(one.offset, ends.get(place, -1)) for place, one in group.offsets.items())
        ]

    async def _source_positions(self, topics: Sequence[str], groups: Mapping[str, GroupOffsets], ends: Mapping[Place, int]) -> dict[str, Told]:
        """The topics must be here, because their settings show which have dead letters."""
        image = self._context.image()
        letters = [place for place in letter_places(image, topics) if ends.get(place)]
        return await SourceQueues(self._source, image).of_all(groups, letters)

    async def _queues_behind(self, theirs: Mapping[str, Told], ends: Mapping[Place, int]) -> list[str]:
        """One delayed job or open letter keeps the first offset of a position still, whatever ends after it."""
        texts = set()
        for place, end in ends.items():
            wanted = {name: position for name, told in theirs.items() if (position := told.get(place)) is not None}
            partition = self._context.image().partition(*place)
            if not wanted or partition is None:
                continue
            ours = await self._context.stored_positions(partition.group_id)
            for name, position in wanted.items():
                if await asyncio.to_thread(_would_repeat, position, ours.get(name), end):
                    of_letters = f"dead letters of {place[0]} are closed in the source, but not here"
                    texts.add(of_letters if name == LETTERS else f"group {name} has finished jobs in the source that are unfinished here")
        return sorted(texts)


def _would_repeat(theirs: PackedProgress, ours: PackedProgress | None, end: int) -> bool:
    with reading_positions():
        return effect_of(theirs.unpack(), Progress(0) if ours is None else ours.unpack(), Stored(range(end))).repeats > 0
