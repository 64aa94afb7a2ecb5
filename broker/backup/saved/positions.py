"""Reads the positions of groups and queues from a backup. Its functions block, and raise BackupError or BucketError if the bucket does not answer."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from broker.backup.archive import Chain, Damaged, moment
from broker.backup.saved.batches import entries_of, links_of, start_state
from broker.backup.saved.topics import SavedCluster
from broker.coordinator.groups.share.group import stored_topics
from broker.coordinator.groups.state import GroupEntry, GroupsState
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC
from broker.coordinator.runtime.partitioning import partition_for
from broker.metadata.image import PartitionImage, TopicImage
from broker.partition.observer import split_state
from broker.partition.shares import Progress, ShareCommand, ShareLog, decode_share_command
from broker.partition.state import decode_state
from broker.remote.bucket import Readable
from broker.settings.share_groups import INDEX_PREFIX, LETTERS, enables_letters
from wal.entry import EntryKind

Place = tuple[str, int]
"""A topic's name, and a partition."""


class Committed(NamedTuple):
    offset: int
    metadata: str


@dataclass(slots=True)
class SavedGroup:
    """The positions of one group. A consumer group has `offsets`, and a share group `queues`, which `read_queues` fills.

    The dead-letter indexes of a topic are the queues of a group with the name `LETTERS`, which has no coordinator.
    """

    name: str
    offsets: dict[Place, Committed] = field(default_factory=dict)
    queue_topics: dict[str, int] = field(default_factory=dict)
    """Topics of a share group, each with the number of partitions that it had when the group began to read it."""
    queues: dict[Place, Progress] = field(default_factory=dict)

    def add_queue(self, topic: str, partition: int, stored: Progress | None) -> None:
        """Take the position that a partition has stored for this group, if any."""
        was_added = partition >= self.queue_topics[topic]  # all its records are jobs, even before a member has read it
        if stored is not None or was_added:
            self.queues[topic, partition] = stored or Progress(0)


class SavedGroups(NamedTuple):
    """Some groups of a backup."""

    groups: list[SavedGroup]
    gaps: list[str]
    """Positions that the backup lacks, each a clause."""


def groups_of_topic(backup: SavedCluster, topic: TopicImage, bucket: Readable) -> SavedGroups:
    """The groups that have read `topic`, with their positions in it."""
    saved = groups_in(backup, [topic], bucket)
    saved.groups.extend(letters_of(topic, topic.name))
    return saved


def groups_in(backup: SavedCluster, topics: Collection[TopicImage], bucket: Readable) -> SavedGroups:
    """Return the groups that have positions in any of these topics."""
    coordinators = backup.image.topics.get(GROUPS_TOPIC)
    saved = SavedGroups([], [])
    for partition in coordinators.partitions if coordinators is not None else ():
        state = _groups_state(backup, partition, bucket, saved.gaps)
        groups = (_saved_group(backup, name, entry, topics) for name, entry in state.entries.items())
        saved.groups.extend(one for one in groups if one.offsets or one.queue_topics)
    saved.groups.sort(key=lambda one: one.name)
    return saved


def letters_of(topic: TopicImage, name: str) -> list[SavedGroup]:
    """Return the group for the open and closed letters of a topic under this name, if it takes any. Its `queues` are not filled yet."""
    return [SavedGroup(LETTERS, queue_topics={name: len(topic.partitions)})] if enables_letters(topic.configs) else []


def one_group(backup: SavedCluster, name: str, bucket: Readable) -> SavedGroups:
    """The group with its positions in all topics. It is left out if it has none."""
    coordinators = backup.image.topics.get(GROUPS_TOPIC)
    if coordinators is None:
        return SavedGroups([], [])
    gaps: list[str] = []
    partition = coordinators.partitions[partition_for(name, len(coordinators.partitions))]
    entry = _groups_state(backup, partition, bucket, gaps).entries.get(name, GroupEntry())
    group = _saved_group(backup, name, entry, backup.image.topics.values())
    return SavedGroups([group] if group.offsets or group.queue_topics else [], gaps)


def _groups_state(backup: SavedCluster, partition: PartitionImage, bucket: Readable, gaps: list[str]) -> GroupsState:
    """Offsets of open transactions count if the backup calls these committed."""
    manifest = backup.manifest
    name = f"{GROUPS_TOPIC}-{partition.partition}"
    is_older = partition.group_id in manifest.stale or partition.group_id in backup.image.lost
    if is_older:
        gaps.append(f"the backup of {moment(manifest.time_ms)} lacks the newest positions of the groups in {name}, which had no leader")
    state = GroupsState()
    try:
        state.restore(start_state(manifest.chains.get(partition.group_id, Chain()), bucket))
    except Damaged as error:
        gaps.append(f"the positions of the groups in {name} are lost: {error}")
    for producer_id in {producer_id for entry in state.entries.values() for producer_id in entry.pending}:
        state.replay_marker(producer_id, producer_id in manifest.committed and not is_older)
    return state


def _saved_group(backup: SavedCluster, name: str, entry: GroupEntry, topics: Iterable[TopicImage]) -> SavedGroup:
    """No offset is beyond the saved records, even if the partition had no leader."""
    group = SavedGroup(name)
    queue_topics = stored_topics(name, entry.managed.values) if entry.managed is not None else {}
    for topic in topics:
        if topic.topic_id in queue_topics:
            group.queue_topics[topic.name] = queue_topics[topic.topic_id]
        for number, stored in sorted(entry.offsets.get(topic.name, {}).items()):
            if stored.topic_id in (b"", topic.topic_id) and stored.offset >= 0 and number < len(topic.partitions):
                end_offset = backup.manifest.chains.get(topic.partitions[number].group_id, Chain()).end_offset
                group.offsets[topic.name, number] = Committed(min(stored.offset, end_offset), stored.metadata)
    return group


def read_queues(backup: SavedCluster, groups: Collection[SavedGroup], bucket: Readable) -> None:
    """Fill in the `queues` of share groups. Raises Damaged."""
    for name in sorted({name for group in groups for name in group.queue_topics}):
        readers = [group for group in groups if name in group.queue_topics]
        for partition in backup.image.topics[name].partitions:
            stored = share_groups(backup.manifest.chains.get(partition.group_id, Chain()), bucket)
            for group in readers:
                group.add_queue(name, partition.partition, stored.get(group.name))


def share_groups(chain: Chain, bucket: Readable) -> dict[str, Progress]:
    """The state at the end of the chain. Its pieces are read from the last one back to a command that holds the whole state."""
    log = ShareLog()
    commands: list[ShareCommand] = []
    for link in reversed(list(links_of(chain))):
        decoded = (decode_share_command(entry.payload()) for entry in entries_of(link, bucket, EntryKind.COMMAND))
        earlier = [command for command in decoded if command is not None]
        commands = earlier + commands
        if any(command.whole for command in earlier):
            break
    else:
        own, _ = split_state(start_state(chain, bucket))
        log.restore(decode_state(own).shares if own else b"")
    for command in commands:
        log.apply(command)
    return {LETTERS if group.startswith(INDEX_PREFIX) else group: progress for group, progress in log.groups.items()}
