"""Copies the committed offsets of the source's groups. Each node does it for the groups that it coordinates, one round at a time, so that an older
offset never replaces a newer one.

An offset is limited to the end of the copy. It follows the source in both directions, but never takes back what a consumer has committed here.
A position that was set here gives way only if the source's moves on, so a group that is reset here stays reset.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping

import msgspec

from broker.coordinator.groups.machine import GroupsMachine
from broker.coordinator.groups.offsets import COPIED_EPOCH, CommitRequest
from broker.coordinator.groups.records import StoredOffset
from broker.coordinator.groups.share.group import ShareGroup
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC
from broker.metadata.image import TopicImage
from broker.mirror.connection import SourceError, check_code
from broker.mirror.context import MirrorContext
from broker.mirror.copy import is_another_topic
from broker.mirror.positions import IDLE, check_shares, share_offsets
from broker.mirror.source import SHARE, Place, Source
from broker.settings import int_setting
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.list_groups import ListedGroup

GROUPS_AT_A_TIME = 20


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
        self._settled: dict[str, dict[Place, int]] = {}  # by group, the source's offsets in the last round that needed nothing more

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
                if not failures:
                    self._settled = {name: self._settled[name] for name in report.listed if name in self._settled}
                if groups:
                    await self._context.coordination.internal_topics.ensure(GROUPS_TOPIC)
                    ends = await self._ends(topics)
                    for start in range(0, len(groups), GROUPS_AT_A_TIME):
                        some = groups[start : start + GROUPS_AT_A_TIME]
                        await asyncio.gather(*(self._copy_group(broker, group, ends, last, report) for broker, group in some))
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
                stored = await _store_shares(self._context, name, offsets, settled)
            else:
                stored = await _store(machine, name, offsets, self._renewed_until_ms(last), settled)
            if stored:
                settled.update({place: one.offset for place, one in offsets.items()})
            else:
                report.running.append(name)
            report.done.append(name)
        except (SourceError, KafkaError) as error:
            report.failed[name] = str(error)


def replaces(copied: StoredOffset, known: StoredOffset | None, renewed_until_ms: int = -1, settled: int | None = None) -> bool:
    """`settled`: the source's offset in an earlier round, if this node has seen one."""
    if known is None or known.topic_id != copied.topic_id:
        return True
    if known.leader_epoch != COPIED_EPOCH:
        source_has_moved = settled is not None and copied.offset != settled
        return source_has_moved and copied.offset > known.offset
    return known.commit_timestamp_ms <= renewed_until_ms or (copied.offset, copied.metadata) != (known.offset, known.metadata)


def follows_share(copied: int, known: int | None, settled: int | None, was_reset: bool = False) -> bool:
    """`was_reset`: an administrator of this cluster has set the position last."""
    if known is None:
        return True
    if settled is None:
        return copied > known and not was_reset
    return copied not in (settled, known)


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


async def _store_shares(context: MirrorContext, group: str, offsets: Mapping[Place, StoredOffset], settled: Mapping[Place, int]) -> bool:
    """Like `_store`, but positions do not show whether members have moved them. So a node's first round moves them only forward."""
    image = context.image()
    known = await share_offsets(context, group, [image.topics[name] for name in sorted({name for name, _ in offsets})])
    reset = _reset_here(context, group, offsets)
    changed = {place: one.offset for place, one in offsets.items() if follows_share(one.offset, known.get(place), settled.get(place), place in reset)}
    if not changed:
        return True
    topics = {name: image.topics[name] for name, _ in changed}
    starts = {topics[name].partitions[number].group_id: offset for (name, number), offset in changed.items()}
    try:
        check_shares(group, await context.set_shares(group, topics.values(), starts))
    except KafkaError as error:
        if error.code != ErrorCode.NON_EMPTY_GROUP:
            raise
        return all(known.get(place, -1) > offset for place, offset in changed.items())
    return True


def _reset_here(context: MirrorContext, group: str, offsets: Mapping[Place, StoredOffset]) -> set[Place]:
    """Raises KafkaError if this node no longer coordinates the group."""
    found = context.coordination.groups.machine(group).managed.groups.get(group)
    reset = found.reset_here if isinstance(found, ShareGroup) else {}
    return {place for place, one in offsets.items() if place[1] in reset.get(one.topic_id, ())}
