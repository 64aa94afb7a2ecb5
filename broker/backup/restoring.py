"""Fills the empty log store of a new cluster's first node from a backup. Blocks. Only `take_over` writes to the bucket.

The node is the only voter of each partition; the other nodes receive their replicas when they join. As in a forced recovery, terms and producer
ids continue far above those that clients have seen.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

import msgspec

from broker.backup.archive import Archive, BackupError, Chain, Damaged, Manifest, Start
from broker.backup.downloads import Downloads
from broker.backup.losses import Indexes, Losses, moment, whole_spans
from broker.backup.replaying import apply_entries, begin, empty_at, flush, next_entry, replay
from broker.config import NodeConfig, RemoteConfig
from broker.coordinator.groups.state import GroupsState
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC, TRANSACTIONS_TOPIC
from broker.memory import MemoryBudget
from broker.metadata.builder import ImageBuilder, image_records
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.operations.prefixes import read_only_prefixes
from broker.metadata.records import PrefixClaimed, Record, decode_records, encode_records
from broker.partition.observer import join_state
from broker.partition.partition import Partition, TopicConfig
from broker.partition.state import encode_command
from broker.remote.access import BucketAccess
from broker.remote.bucket import Bucket
from broker.remote.owner import Owner, read_owner, write_owner
from broker.remote.requests import Requests
from broker.replicas.forced_recovery import PRODUCER_IDS_AHEAD, TERMS_AHEAD
from broker.settings.live import static_settings
from raft.core.membership import encode, simple
from raft.core.replica_id import replica_of
from wal.api import StartState, WalStore
from wal.entry import META_GROUP, META_TOPIC

INDEXES_BYTES = 64 << 20
"""The memory budget for reading the indexes of tiered objects."""


def saved_image(manifest: Manifest) -> MetadataImage:
    builder = ImageBuilder(MetadataImage())
    for record in decode_records(manifest.metadata):
        builder.apply(record)
    return builder.image(0)


def restore(
    archive: Archive,
    manifest: Manifest,
    store: WalStore,
    config: NodeConfig,
    buckets: BucketAccess,
    cluster_id: str,
    claim: PrefixClaimed | None = None,
    losses: Losses | None = None,
) -> set[str]:
    """Returns the URLs at which tiered records stay. Everything is fsynced by then. `claim`: see `take_over`. Raises BackupError."""
    tiered: list[Partition] = []
    image, voters, term = saved_image(manifest), encode(simple([replica_of(config.node_id)])), manifest.term + TERMS_AHEAD
    image = replace(image, prefixes=read_only_prefixes(image, archive.bucket.url))
    meta = store.create_group(META_GROUP, META_TOPIC, voters)
    flush(store)  # from now on, no node takes the directory for an empty one
    defaults, losses = static_settings(config), losses or Losses()
    topics = sorted(image.topics.values(), key=lambda topic: topic.name == GROUPS_TOPIC)  # groups need the ends of the others
    chains = {one.group_id: manifest.chains.get(one.group_id, Chain()) for topic in topics for one in topic.partitions}
    downloads = Downloads(archive, (piece for chain in chains.values() for piece in chain.all_pieces()))
    ends, short_ends = dict[tuple[str, int], int](), dict[tuple[str, int], int]()
    for topic in topics:
        settings = TopicConfig.parse(topic.configs, defaults, config.storage.segment_size_bytes)
        settings = replace(settings, mirror=topic.origin.mirror) if topic.origin and not topic.origin.closed else settings
        for partition in topic.partitions:
            group, name, place = partition.group_id, f"{topic.name}-{partition.partition}", (topic.name, partition.partition)
            log, chain = store.create_group(group, topic.name, voters), chains[group]
            log.save_hard_state(term, 0)
            if older := group in image.lost or group in manifest.stale:
                losses.lines.append(_why_older(manifest, group, topic.name, name))
            # Such a chain is older than the cut, so its open transactions are not the ones that were committed then.
            cut = msgspec.structs.replace(manifest, committed=()) if older else manifest
            try:
                if topic.name == GROUPS_TOPIC and chain.start is not None:
                    try:
                        start: Start | None = msgspec.msgpack.decode(downloads.take(chain.start), type=Start)
                    except Damaged as error:
                        losses.accept(name, error)
                        start, older = _earlier_groups(archive, manifest, group, name, losses), True
                    if start is not None:
                        begin(log, _groups_state(start.state, () if older else cut.committed, ends if older else short_ends, losses))
                elif chain.index:
                    replica, end_offset = replay(chain, downloads, store, log, settings, cut, losses)
                    older |= end_offset < chain.end_offset
                    if replica.tier.spans:
                        tiered.append(replica)
            except BackupError as error:
                raise type(error)(f"{name}: {error}") from error
            ends[place] = log.next_offset
            if older:
                short_ends[place] = log.next_offset
    prefixes = asyncio.run(_check_tiered(tiered, store, list(image.prefixes), config.remote, buckets, losses)) if tiered else set()
    meta.save_hard_state(1, 0)
    others = sorted({seed.node_id for seed in config.seeds} - {config.node_id})
    records = [*_new_metadata(image, cluster_id, config.node_id, others), *([claim] if claim else [])]
    meta.append([next_entry(meta, encode_records(records), len(records))])
    flush(store)
    return prefixes


def _why_older(manifest: Manifest, group: bytes, topic: str, name: str) -> str:
    chain = manifest.chains.get(group)
    if group not in manifest.stale:
        return f"{name} {'is as in the last backup that had it' if chain else 'is empty'}, because it was lost in a forced recovery."
    if topic == TRANSACTIONS_TOPIC:
        return f"{name} had no leader, so the transactions that it was committing are aborted where they were still open."
    if chain is None:
        return f"{name} had no leader and was in no backup, so it is empty."
    lost = "later positions of its groups" if topic == GROUPS_TOPIC else f"any offsets from {chain.end_offset} on"
    return f"{name} had no leader, so it is as at {moment(manifest.stale[group])}; {lost} are lost."


def _earlier_groups(archive: Archive, manifest: Manifest, group: bytes, name: str, losses: Losses) -> Start | None:
    for older in archive.newest_first():
        if isinstance(older, Manifest) and older.history == manifest.history and older.number < manifest.number:
            if (piece := older.chains.get(group, Chain()).start) is None:
                break
            with suppress(Damaged):
                start = msgspec.msgpack.decode(archive.read(piece), type=Start)
                losses.lines.append(f"{name}: its groups have their positions of {moment(older.stale.get(group, older.time_ms))}.")
                return start
    losses.lines.append(f"{name}: its groups have lost their positions, and begin at their auto.offset.reset.")
    return None


def take_over(bucket: Bucket, origin: str, cluster_id: str, token: str, address: str) -> PrefixClaimed:
    """Make the new cluster the owner of the backup's prefix, which locks the old one out. Raises BucketError."""
    owner = read_owner(bucket)
    while owner is None or owner.token != token:
        owner = write_owner(bucket, Owner(owner.number + 1 if owner else 1, token, cluster_id, origin, address))
    return PrefixClaimed(bucket.url, origin, token, (token,))


def _new_metadata(image: MetadataImage, cluster_id: str, own: int, others: Sequence[int]) -> Iterator[Record]:
    """The saved metadata without everything that concerns the former nodes."""

    def placed(number: int, topic: TopicImage) -> TopicImage:
        partitions = []
        for turn, one in enumerate(topic.partitions, number):
            nodes = [own, *(others[(turn + step) % len(others)] for step in range(min(len(one.replicas) - 1, len(others))))]
            first = turn % len(nodes)
            partitions.append(replace(one, replicas=(*nodes[first:], *nodes[:first]), first_voters=(replica_of(own),), original=(), leaving=()))
        return replace(topic, partitions=tuple(partitions))

    image = replace(image, brokers={}, replica_generations={}, removals={}, deleting={}, trash={}, tasks={}, answers={}, lost=frozenset())
    return image_records(
        replace(
            image,
            cluster_id=cluster_id,
            generations=dict.fromkeys(others, 0),
            topics={topic.name: placed(number, topic) for number, topic in enumerate(image.topics.values())},
            broker_configs={node: configs for node, configs in image.broker_configs.items() if node < 0},
            next_producer_id=image.next_producer_id + PRODUCER_IDS_AHEAD,
        )
    )


def _groups_state(saved: StartState, committed: Collection[int], ends: Mapping[tuple[str, int], int], losses: Losses) -> StartState:
    """The state of a partition that has these groups and no records. Offsets of open transactions are aborted, unless `committed`."""
    groups = GroupsState()
    groups.restore(saved.data)
    for producer_id in {producer_id for entry in groups.entries.values() for producer_id in entry.pending}:
        groups.replay_marker(producer_id, producer_id in committed)
    losses.rewind(groups, ends)
    return saved._replace(data=join_state(empty_at(saved.next_offset), groups.capture()))


async def _check_tiered(
    partitions: Sequence[Partition], logs: WalStore, urls: Sequence[str], config: RemoteConfig, buckets: BucketAccess, losses: Losses
) -> set[str]:
    """Read the index at the end of each tiered object, and return their URLs."""
    indexes = Indexes(Requests(config, buckets, MemoryBudget(INDEXES_BYTES), lambda: urls))

    async def check(partition: Partition) -> set[str]:
        name, tier, start = f"{partition.topic}-{partition.index}", partition.tier, partition.log_start_offset
        try:
            spans = await whole_spans(indexes, tier.spans, start, name, losses, urls := set[str]())
        except BackupError as error:
            raise type(error)(f"{name}: {error}") from error
        if spans != tier.spans:
            command = encode_command(msgspec.structs.replace(tier, version=tier.version + 1, spans=spans))
            apply_entries(logs, partition, [next_entry(partition.group.log, command, 0)])
        return urls

    return set().union(*await asyncio.gather(*map(check, partitions)))
