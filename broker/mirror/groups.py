"""Copies the offsets of the source's consumer groups, the positions of its queues, and its open and closed letters. Each node does it for the groups
that it coordinates, one round at a time, so that an older position never replaces a newer one.

An offset is limited to the end of the copy. It follows the source in both directions, but never takes back what a consumer has committed here.
A position that was set here gives way only if the source's moves on, so a group that is reset here stays reset.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence

import msgspec

from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.groups.offsets import COPIED_EPOCH, CommitRequest
from broker.coordinator.groups.records import StoredOffset
from broker.coordinator.groups.share.group import ShareGroup
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC
from broker.metadata.image import TopicImage
from broker.metadata.levels import RELEASE_0_7, is_finalized
from broker.mirror.connection import SourceError, check_code
from broker.mirror.context import MirrorContext, SharePosition
from broker.mirror.copy import is_another_topic
from broker.mirror.positions import IDLE, letter_places, share_positions
from broker.mirror.queues import CopiedPosition, SourceQueues, fitted
from broker.mirror.source import SHARE, Place, Source
from broker.partition.shares import PackedProgress
from broker.settings import int_setting
from broker.settings.share_groups import LETTERS
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.list_groups import ListedGroup

GROUPS_AT_A_TIME = 20
LETTERS_IN_REPORTS = "(dead letters)"
"""The dead-letter indexes count as one group, which a report has by this name."""


class GroupsReport(msgspec.Struct):
    """Of one node. `listed`: all groups of the source. `done`: those of this node that need nothing more. `copied`: those with offsets in the topics.

    `active`: those that also have members in the source. `running`: those that have members here, and could not be updated. `failed`: reasons by
    group, "" for all groups.
    """

    listed: list[str] = []
    done: list[str] = []
    copied: list[str] = []
    active: list[str] = []
    running: list[str] = []
    failed: dict[str, str] = {}


class GroupCopier:
    def __init__(self, context: MirrorContext, source: Source) -> None:
        self._context = context
        self._source = source
        self._lock = asyncio.Lock()
        self._settled: dict[str, dict[Place, int]] = {}
        """By group, it has the source's offsets, or the digests of its positions, in the last round that needed nothing more."""
        self._letters: dict[Place, tuple[bytes, int]] = {}
        """It has the topic id and the digest of each dead-letter index that was stored."""

    async def copy(self, topics: Collection[str], last: bool) -> GroupsReport:
        """One round. `last`: before a promotion."""
        report = GroupsReport()
        async with self._lock:
            try:
                failures: list[str] = []
                groups = await self._source.groups(failures)
                if failures:
                    report.failed[""] = f"some groups may be missing: {failures[0]}"
                report.listed = [group.group_id for _, group in groups]
                image = self._context.image()
                has_letters = is_finalized(image, RELEASE_0_7) and bool(letter_places(image, topics))
                if has_letters:
                    report.listed.append(LETTERS_IN_REPORTS)
                if not failures:
                    self._settled = {name: self._settled[name] for name in report.listed if name in self._settled}
                if groups or has_letters:
                    await self._context.coordination.internal_topics.ensure(GROUPS_TOPIC)
                    ends = await self._ends(topics)
                    for start in range(0, len(groups), GROUPS_AT_A_TIME):
                        some = groups[start : start + GROUPS_AT_A_TIME]
                        await asyncio.gather(*(self._copy_group(broker, group, ends, last, report) for broker, group in some))
                    if has_letters:
                        await self._copy_letters(groups, ends, last, report)
            except (SourceError, KafkaError) as error:
                report.failed[""] = str(error)
        return report

    def _renewed_until_ms(self, last: bool) -> int:
        """Offsets that were written until then are written again, so that none expires just after a promotion, or the loss of the source."""
        retention_ms = 60_000 * int_setting(self._context.settings, "offsets.retention.minutes")
        return self._context.wall_time_ms() - (0 if last else retention_ms // 4)

    def _copied_topic(self, name: str) -> TopicImage | None:
        topic = self._context.image().topics.get(name)
        return topic if topic is not None and topic.origin is not None and not (topic.origin.promoting or topic.origin.closed) else None

    async def _ends(self, topics: Collection[str]) -> dict[Place, int | None]:
        """The end of each copy, None if its leader does not answer. Without topics that the source has created again."""
        groups = {}
        for name, theirs in (await self._source.topics(topics)).items():
            topic = self._copied_topic(name)
            if topic is not None and topic.origin is not None and not is_another_topic(bytes(theirs.topic_id), topic.origin.source_id):
                groups.update({(name, one.partition): (one.group_id, -1) for one in topic.partitions})
        found = await self._context.ends.find(list(groups.values()))
        return {place: found[key].high_watermark if key in found else None for place, key in groups.items()}

    async def _copy_group(self, broker: int, group: ListedGroup, ends: Mapping[Place, int | None], last: bool, report: GroupsReport) -> None:
        name = group.group_id
        try:
            machine = self._context.coordination.groups.machine(name)
        except KafkaError:
            self._settled.pop(name, None)
            return  # another node coordinates it
        try:
            committed = {place: one for place, one in (await self._source.committed(broker, group, stable=last)).items() if place in ends}
            if committed:
                report.copied.append(name)
                if group.group_state not in IDLE:
                    report.active.append(name)
            offsets = {}
            for place, one in committed.items():
                end, topic = ends[place], self._copied_topic(place[0])
                if last:
                    check_code(one.error_code, f"its offset in {place[0]}-{place[1]}")
                    if end is None:
                        raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, f"{place[0]}-{place[1]} has no leader here")
                if end is not None and topic is not None and not one.error_code and one.offset >= 0:
                    offsets[place] = StoredOffset(min(one.offset, end), COPIED_EPOCH, one.metadata, -1, -1, topic.topic_id)
            settled = self._settled.setdefault(name, {})
            if group.protocol_type == SHARE:
                positions = await self._positions(broker, name, offsets, ends, last)
                stored = await _store_shares(self._context, name, positions, settled)
                marks = {place: one.digest for place, one in positions.items()}
            else:
                stored = await _store(machine, name, offsets, self._renewed_until_ms(last), settled)
                marks = {place: one.offset for place, one in offsets.items()}
            if stored:
                settled.update(marks)
            else:
                report.running.append(name)
            report.done.append(name)
        except (SourceError, KafkaError) as error:
            report.failed[name] = str(error)

    async def _positions(
        self, broker: int, group: str, offsets: Mapping[Place, StoredOffset], ends: Mapping[Place, int | None], last: bool
    ) -> dict[Place, CopiedPosition]:
        """Return the whole positions of a share group, and its `offsets` where the source tells no more."""
        told = await SourceQueues(self._source, self._context.image()).of_group(broker, group, list(offsets))
        positions = {place: told.get(place) or PackedProgress(one.offset, []) for place, one in offsets.items()}
        return await fitted(positions, {place: ends[place] or 0 for place in offsets}, last)

    async def _copy_letters(
        self, groups: Sequence[tuple[int, ListedGroup]], ends: Mapping[Place, int | None], last: bool, report: GroupsReport
    ) -> None:
        """Nobody closes a letter in a copy, so its index always follows the source."""
        context = self._context
        try:
            context.coordination.groups.machine(LETTERS)
        except KafkaError:
            self._letters = {}
            return  # another node copies them
        places = [place for place in letter_places(context.image(), {name for name, _ in ends}) if place in ends]
        try:
            if last and any(ends[place] is None for place in places):
                raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, "a partition with dead letters has no leader here")
            used = {place: end for place in places if (end := ends[place])}
            told = await SourceQueues(self._source, context.image()).of_letters(groups, list(used))
            for place, position in (await fitted({place: one for place, one in told.items() if one}, used, last)).items():
                topic = self._copied_topic(place[0])
                if topic is not None and (last or self._letters.get(place) != (topic.topic_id, position.digest)):
                    await context.store_position(LETTERS, topic.partitions[place[1]].group_id, position.packed)
                    self._letters[place] = topic.topic_id, position.digest
            report.done.append(LETTERS_IN_REPORTS)
        except (SourceError, KafkaError) as error:
            report.failed[LETTERS_IN_REPORTS] = str(error)


def replaces(copied: StoredOffset, known: StoredOffset | None, renewed_until_ms: int = -1, settled: int | None = None) -> bool:
    """`settled`: the source's offset in an earlier round, if this node has seen one."""
    if known is None or known.topic_id != copied.topic_id:
        return True
    if known.leader_epoch != COPIED_EPOCH:
        source_has_moved = settled is not None and copied.offset != settled
        return source_has_moved and copied.offset > known.offset
    return known.commit_timestamp_ms <= renewed_until_ms or (copied.offset, copied.metadata) != (known.offset, known.metadata)


def is_behind(known: SharePosition, copied: CopiedPosition) -> bool:
    if known.start_offset == copied.start_offset:
        return known.lag > copied.lag
    return known.start_offset < copied.start_offset


def follows_share(copied: CopiedPosition, known: SharePosition | None, settled: int | None, was_reset: bool, had_members: bool) -> bool:
    """Return whether the source's position replaces the one here.

    `settled`: its digest in an earlier round, if this node has seen one. `was_reset`: an administrator of this cluster has set the position last.
    `had_members`: in this cluster. A position does not show whether they have moved it, so a node's first round then moves it only forward.
    """
    if known is None:
        return True
    if settled is not None:
        return copied.digest != settled
    return not was_reset and (is_behind(known, copied) or not had_members)


async def _store(
    machine: GroupsMachine, group: str, offsets: Mapping[Place, StoredOffset], renewed_until_ms: int, settled: Mapping[Place, int]
) -> bool:
    """Returns False if the group has members here, and is behind the source. Raises KafkaError."""
    entry = machine.state.entries.get(group)
    known = {place: entry.offset(*place) if entry is not None else None for place in offsets}
    changed = {place: offset for place, offset in offsets.items() if replaces(offset, known[place], renewed_until_ms, settled.get(place))}
    if not changed:
        return True
    future: asyncio.Future[dict[Place, ErrorCode] | KafkaError] = asyncio.get_running_loop().create_future()
    machine.commit(CommitRequest(group, -1, "", None, changed), future.set_result, future.set_result)
    result = await asyncio.shield(future)
    if isinstance(result, KafkaError):
        if result.code != ErrorCode.UNKNOWN_MEMBER_ID:
            raise result
        return not any(replaces(offset, known[place], settled=settled.get(place)) for place, offset in changed.items())
    for code in result.values():
        if code:
            raise KafkaError(code)
    return True


async def _store_shares(context: MirrorContext, group: str, positions: Mapping[Place, CopiedPosition], settled: Mapping[Place, int]) -> bool:
    """Like `_store`, for a share group."""
    image = context.image()
    topics = {name: image.topics[name] for name, _ in positions if name in image.topics}
    known = await share_positions(context, group, topics.values())
    here = context.coordination.groups.machine(group).managed.groups.get(group)
    reset = here.reset_here if isinstance(here, ShareGroup) else {}
    had_members = isinstance(here, ShareGroup) and here.has_had_members
    changed = {}
    for (name, number), position in positions.items():
        was_reset = name in topics and number in reset.get(topics[name].topic_id, ())
        if name in topics and follows_share(position, known.get((name, number)), settled.get((name, number)), was_reset, had_members):
            changed[name, number] = position
    if not changed:
        return True
    packed = {topics[name].partitions[number].group_id: one.packed for (name, number), one in changed.items()}
    try:
        await context.set_shares(group, [topics[name] for name in sorted({name for name, _ in changed})], packed)
    except KafkaError as error:
        if error.code != ErrorCode.NON_EMPTY_GROUP:
            raise
        return all(place in known and not is_behind(known[place], one) for place, one in changed.items())
    return True
