"""Finds a topic in the backups of a prefix. Functions with a bucket block."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from broker.backup.archive import Archive, Chain, Damaged, Manifest
from broker.backup.restore.cluster.metadata import saved_image
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.records import Restoration
from broker.remote.bucket import MissingObject, Readable


class SavedTopic(NamedTuple):
    """One topic of a backup. Partitions are given by their numbers.

    `older`: those that had no leader or were lost, and are as an earlier backup had them. `committed`: see `Manifest`.
    """

    topic: TopicImage
    chains: Mapping[int, Chain]
    older: Collection[int]
    committed: frozenset[int]

    @property
    def offsets(self) -> int:
        return sum(len(self.offsets_in(number)) for number in self.chains)

    def offsets_in(self, partition: int) -> range:
        """Return the saved offsets of a partition. One that the backup lacks is empty."""
        chain = self.chains.get(partition, Chain())
        return range(chain.log_start_offset, chain.end_offset)

    def committed_in(self, partition: int) -> frozenset[int]:
        """The producers whose open transactions are committed. An older chain has other transactions open, and a mirror's copy other producers."""
        origin = self.topic.origin
        is_copy = origin is not None and not origin.closed
        return frozenset() if is_copy or partition in self.older else self.committed


class SavedCluster(NamedTuple):
    """A backup with its metadata."""

    manifest: Manifest
    image: MetadataImage

    def saved_topic(self, topic: TopicImage) -> SavedTopic:
        """Return the records of a topic of `image`."""
        groups = {one.partition: one.group_id for one in topic.partitions}
        chains = {number: self.manifest.chains[group] for number, group in groups.items() if group in self.manifest.chains}
        older = [number for number, group in groups.items() if group in self.manifest.stale or group in self.image.lost]
        return SavedTopic(topic, chains, older, frozenset(self.manifest.committed))


def _with_metadata(manifest: Manifest) -> SavedCluster:
    return SavedCluster(manifest, saved_image(manifest))


def backup_at(time_ms: int, bucket: Readable) -> SavedCluster:
    """The newest backup at or before a time. Raises BackupError."""
    return _with_metadata(Archive(bucket).at(time_ms))


def newest_with(name: str, bucket: Readable) -> SavedCluster | None:
    """The newest backup that has a topic. Raises Damaged: an older backup never takes the place of a damaged one unnoticed."""
    for manifest in Archive(bucket).newest_first():
        if isinstance(manifest, Damaged):
            raise manifest
        if name.encode() not in manifest.metadata:
            continue  # much cheaper than decoding it
        backup = _with_metadata(manifest)
        if name in backup.image.topics:
            return backup
    return None


def has_predecessor(image: MetadataImage, topic: TopicImage) -> bool:
    """Whether another topic had its name before. Running producers create a deleted topic again, so the operator may mean that one."""
    retired = image.retired_epochs.get(topic.name)
    return retired is not None and retired.topic_id != topic.topic_id


def read_saved(restoration: Restoration, bucket: Readable) -> SavedTopic:
    """The topic that a running restore reads. Raises like `backup_of`."""
    backup = backup_of(restoration, bucket)
    return backup.saved_topic(backup.image.topics_by_id[restoration.source_id])


def backup_of(restoration: Restoration, bucket: Readable) -> SavedCluster:
    """The backup that a running restore reads. Raises Damaged if its backup is gone, and BucketError."""
    try:
        manifest = Archive(bucket).manifest(restoration.number)
    except MissingObject as error:
        raise Damaged(str(error)) from error
    backup = _with_metadata(manifest)
    if restoration.source_id not in backup.image.topics_by_id or manifest.time_ms != restoration.time_ms:
        raise Damaged(f"backup {restoration.number} is another one than at the start; remote.url must be the same storage on all nodes")
    return backup


def topic_in(number: int, name: str, bucket: Readable) -> SavedTopic | None:
    """None if the backup lacks the topic, or was collected just now. Raises Damaged."""
    try:
        manifest = Archive(bucket).manifest(number)
    except MissingObject:
        return None
    image = saved_image(manifest) if name.encode() in manifest.metadata else MetadataImage()
    return SavedCluster(manifest, image).saved_topic(image.topics[name]) if name in image.topics else None
