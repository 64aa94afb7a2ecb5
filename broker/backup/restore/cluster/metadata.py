"""The metadata and the owner record of a cluster that begins with a backup (docs/adr/0103). `filling.py` restores its partitions.

Like a forced recovery, a restore counts as an outage with a loss (docs/adr/0157). Functions block. Only `take_over` writes to the bucket.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace

from broker.backup.archive import Manifest
from broker.backup.restore.cluster.flushing import Flusher
from broker.backup.restore.cluster.placing import Seat, place
from broker.backup.restore.cluster.replaying import next_entry
from broker.metadata.builder import ImageBuilder
from broker.metadata.image import MetadataImage
from broker.metadata.operations.outages import next_outage
from broker.metadata.operations.prefixes import read_only_prefixes
from broker.metadata.records import PrefixClaimed, decode_records
from broker.metadata.terms import term_after
from broker.remote.bucket import Bucket
from broker.remote.owner import Owner, read_owner, write_owner
from raft.core.membership import encode, simple
from wal.api import WalStore
from wal.entry import META_GROUP, META_TOPIC


def image_of(metadata: bytes) -> MetadataImage:
    builder = ImageBuilder(MetadataImage())
    for record in decode_records(metadata):
        builder.apply(record)
    return builder.image(0)


def saved_image(manifest: Manifest) -> MetadataImage:
    return image_of(manifest.metadata)


def first_term(manifest: Manifest, newest: Manifest, now_ms: int) -> int:
    """`newest`: clients have seen its terms too, if an earlier backup is restored."""
    return term_after(max(manifest.term, newest.term), newest.time_ms, now_ms)


def new_image(manifest: Manifest, newest: Manifest, url: str, cluster_id: str, seats: Sequence[Seat], now_ms: int) -> MetadataImage:
    """The saved metadata with new replicas, and without everything that concerns the former nodes. `url`: where the backup is."""
    saved = saved_image(manifest)
    outage = next_outage(saved_image(newest), is_loss=True, now_ms=now_ms)
    topics = place(saved, manifest.chains, seats)
    return replace(
        saved,
        cluster_id=cluster_id,
        brokers={},
        generations={seat.broker: 0 for seat in seats if not seat.restores},
        replica_generations={},
        topics=topics,
        topics_by_id={topic.topic_id: topic for topic in topics.values()},
        next_producer_id=max(saved.next_producer_id, outage.number),
        outage=outage,
        prefixes=read_only_prefixes(saved, url),
        removals={},
        deleting={},
        trash={},
        tasks={},
        answers={},
        lost=frozenset(),
        is_forming=len({seat.node for seat in seats}) > 1,
    )


def write_metadata(store: WalStore, metadata: bytes, voters: Collection[int], learners: Collection[int]) -> None:
    """Make the log of `__meta`, the same on all brokers. May be repeated. Fsynced on return."""
    meta = store.groups.get(META_GROUP) or store.create_group(META_GROUP, META_TOPIC, encode(simple(voters, learners)))
    if not meta.last_index:
        meta.save_hard_state(1, min(voters))
        meta.append([next_entry(meta, metadata, len(decode_records(metadata)))])
    Flusher(store).flush()


def take_over(bucket: Bucket, origin: str, cluster_id: str, token: str, address: str) -> PrefixClaimed:
    """Make the new cluster the owner of the backup's prefix, which locks the old one out. May be repeated. Raises BucketError."""
    owner = read_owner(bucket)
    while owner is None or owner.token != token:
        owner = write_owner(bucket, Owner(owner.number + 1 if owner else 1, token, cluster_id, origin, address))
    return PrefixClaimed(bucket.url, origin, token, (token,))
