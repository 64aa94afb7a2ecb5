"""Reads where consumer groups and share groups stand, in the source and in this cluster."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set

import msgspec

from broker.coordinator.groups.offsets import COPIED_EPOCH
from broker.coordinator.groups.share.group import ShareGroup
from broker.metadata.image import MetadataImage, TopicImage
from broker.mirror.connection import check_code
from broker.mirror.context import MirrorContext, SharePosition
from broker.mirror.source import SHARE, Place, Source
from broker.settings.share_groups import enables_letters
from chronik._kafka.errors import ErrorCode, KafkaError

IDLE = ("Empty", "Dead", "")
"""States of a group without members. Old sources list no state."""


class Offset(msgspec.Struct, frozen=True, array_like=True):
    """`copied` says that a mirror has stored it, and no consumer of this cluster."""

    offset: int
    metadata: str = ""
    copied: bool = False


class GroupOffsets(msgspec.Struct, frozen=True):
    """An `active` group has members."""

    share: bool
    active: bool
    offsets: dict[Place, Offset]
    lags: dict[Place, int] = {}
    """A share group has so many unfinished records, where that is known."""
    has_had_members: bool = False
    """It is known only for the share groups of this cluster."""


class OwnGroups(msgspec.Struct, frozen=True):
    """The groups of one node, which leads `shards` partitions of the groups' topic."""

    shards: int
    groups: dict[str, GroupOffsets]


def offset_of(groups: Mapping[str, GroupOffsets], name: str, place: Place) -> int:
    """Returns -1 if there is none."""
    return groups[name].offsets[place].offset if name in groups and place in groups[name].offsets else -1


def still_committing(before: Mapping[str, GroupOffsets], after: Mapping[str, GroupOffsets]) -> list[str]:
    """Consumers that assign their own partitions are no members. Only their commits show that they run."""
    return [name for name, group in after.items() if not group.active and (name not in before or before[name].offsets != group.offsets)]


async def source_groups(source: Source, topics: Set[str]) -> dict[str, GroupOffsets]:
    """The source's groups with offsets in these topics. Raises SourceError."""
    groups = {}
    for broker, group in await source.groups() if topics else ():
        committed = {place: one for place, one in (await source.committed(broker, group)).items() if place[0] in topics}
        for one in committed.values():
            check_code(one.error_code, f"an offset of group {group.group_id}")
        if offsets := {place: Offset(one.offset, one.metadata) for place, one in committed.items() if one.offset >= 0}:
            lags = {place: one.lag for place, one in committed.items() if one.lag >= 0}
            groups[group.group_id] = GroupOffsets(group.protocol_type == SHARE, group.group_state not in IDLE, offsets, lags)
    return groups


async def own_groups(context: MirrorContext, topics: Set[str]) -> OwnGroups:
    """This node's groups with offsets in these topics. Raises KafkaError."""
    machines, groups = list(context.coordination.groups.leading()), {}
    for machine in machines:
        for listed in list(machine.list_groups()):
            name, offsets = listed.group_id, {}
            lags = {}
            managed, entry = machine.managed.groups.get(name), machine.state.entries.get(name)
            if isinstance(managed, ShareGroup):
                queues = await share_positions(context, name, [topic for topic in managed.existing_topics() if topic.name in topics])
                offsets = {place: Offset(one.start_offset) for place, one in queues.items()}
                lags = {place: one.lag for place, one in queues.items()}
            elif entry is not None:
                stored = (((topic, number), one) for topic, found in entry.offsets.items() if topic in topics for number, one in found.items())
                offsets = {place: Offset(one.offset, one.metadata, one.leader_epoch == COPIED_EPOCH) for place, one in stored}
            if offsets:
                has_had_members = isinstance(managed, ShareGroup) and managed.has_had_members
                groups[name] = GroupOffsets(isinstance(managed, ShareGroup), listed.state not in IDLE, offsets, lags, has_had_members)
    return OwnGroups(len(machines), groups)


async def share_positions(context: MirrorContext, group: str, topics: Iterable[TopicImage]) -> dict[Place, SharePosition]:
    """Return the reports of the partitions that the group has begun to read. Raises KafkaError."""
    places = {one.group_id: (topic.name, one.partition) for topic in topics for one in topic.partitions}
    found = await context.read_shares(group, list(places))
    for one in found.values():
        if one.error:
            raise KafkaError(ErrorCode(one.error), f"a partition here answers {ErrorCode(one.error).name} for share group {group}")
    return {places[key]: one for key, one in found.items() if one.start_offset >= 0}


def letter_places(image: MetadataImage, names: Iterable[str]) -> list[Place]:
    """Return the partitions of those of these topics that take dead letters."""
    topics = (image.topics[name] for name in sorted(names) if name in image.topics)
    return [(topic.name, one.partition) for topic in topics if enables_letters(topic.configs) for one in topic.partitions]
