"""Says what the restore of a whole cluster does to jobs, before the first download. Its functions block.

Only the bucket is left of the old cluster, so nobody knows which jobs it finished or got after its last backup.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence

from broker.backup.archive import BackupError, Chain, Manifest, moment
from broker.backup.restore.cluster.metadata import saved_image
from broker.backup.saved.positions import SavedGroup, groups_in, letters_of, read_queues
from broker.backup.saved.topics import SavedCluster
from broker.metadata.image import TopicImage
from broker.partition.positions import Stored, unfinished_count
from broker.partition.shares import Progress
from broker.remote.bucket import BucketError, Readable
from broker.remote.bucket import Stored as StoredObject
from broker.settings.share_groups import LETTERS, TOPIC_GROUP
from chronik._base.errors import DamageError

COUNTING_S = 10.0
"""The cluster is down while the jobs are counted, so no read begins later than this."""


class _HurriedBucket:
    """Reads a bucket until COUNTING_S have passed, and then raises BackupError."""

    def __init__(self, bucket: Readable) -> None:
        self.url = bucket.url
        self._bucket = bucket
        self._stop_s = time.monotonic() + COUNTING_S

    def get(self, name: str, start: int = 0, end: int | None = None) -> bytes:
        if time.monotonic() >= self._stop_s:
            raise BackupError("that would delay the restore")
        return self._bucket.get(name, start, end)

    def list(self, folder: str = "", after: str = "") -> Sequence[StoredObject]:
        return self._bucket.list(folder, after)

    def folders(self, folder: str) -> Sequence[str]:
        return self._bucket.folders(folder)


def lines_on_jobs(manifest: Manifest, newest: Manifest, bucket: Readable) -> list[str]:
    """Return the lines for the restore of `manifest`. `newest` is the last backup in the bucket. A count never prevents the restore."""
    lines = [f"Jobs that were finished after {moment(manifest.time_ms)} run again, and jobs that were sent after it are gone."]
    try:
        for line in _counts(SavedCluster(manifest, saved_image(manifest)), newest, _HurriedBucket(bucket)):
            lines.append(line)  # noqa: PERF402 - the lines before an error stay
    except (BackupError, BucketError, DamageError) as error:
        lines.append(f"Not all jobs are counted: {error}")
    return lines


def _counts(found: SavedCluster, newest: Manifest, bucket: Readable) -> Iterator[str]:
    groups, gaps = groups_in(found, found.image.topics.values(), bucket)
    later = SavedCluster(newest, saved_image(newest))
    for name, topic in sorted(found.image.topics.items()):
        readers = {group.name: group.queue_topics[name] for group in groups if name in group.queue_topics}
        if named := topic.configs.get(TOPIC_GROUP, "").strip():
            readers.setdefault(named, 0)  # all records are its jobs, even before it has read them
        queues = [SavedGroup(group, queue_topics={name: partitions}) for group, partitions in sorted(readers.items())]
        queues += letters_of(topic, name)
        read_queues(found, queues, bucket)
        for group in queues:
            if count := _unfinished(found.manifest, topic, group):
                yield _repeats_line(group.name, name, count)
        if readers and (count := _later_offsets(found.manifest, later, topic)):
            yield f"Jobs in {name} that only the backup of {moment(newest.time_ms)} has, and that are gone: up to {count}."
    if gaps:
        yield f"Not all jobs are counted: {gaps[0]}"


def _repeats_line(group: str, topic: str, count: int) -> str:
    if group == LETTERS:
        return f"Dead letters in {topic} that are open, even if they were closed since: up to {count}."
    return f"Jobs of group {group} in {topic} that will run, even if they were finished since: up to {count}."


def _unfinished(manifest: Manifest, topic: TopicImage, group: SavedGroup) -> int:
    """A partition without a position counts whole, because the group may begin at its first record."""
    count = 0
    for partition in topic.partitions:
        chain = manifest.chains.get(partition.group_id, Chain())
        position = group.queues.get((topic.name, partition.partition), Progress(0))
        count += unfinished_count(position, Stored(range(chain.log_start_offset, chain.end_offset)))
    return count


def _later_offsets(manifest: Manifest, later: SavedCluster, topic: TopicImage) -> int:
    """After a takeover, the same offsets may have other records, so only backups of one history are compared."""
    newest = later.manifest
    if newest.history != manifest.history:
        return 0
    present = later.image.topics_by_id.get(topic.topic_id, topic)
    ends = ((newest.chains.get(one.group_id, Chain()), manifest.chains.get(one.group_id, Chain())) for one in present.partitions)
    return sum(max(last.end_offset - saved.end_offset, 0) for last, saved in ends)
