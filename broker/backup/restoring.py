"""Fills the empty log store of a new cluster's first node from a backup. Blocks. Only `take_over` writes to the bucket.

The node is the only voter of each partition; the other nodes receive their replicas when they join. As in a forced recovery, terms and producer
ids continue far above those that clients have seen.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import cast

import msgspec
from crc32c import crc32c

from broker.backup.archive import Archive, BackupError, Chain, Damaged, Manifest, Piece, Start, read_entries
from broker.backup.downloads import Downloads
from broker.backup.losses import Indexes, Losses, hole, moment, whole_spans
from broker.config import NodeConfig, RemoteConfig
from broker.coordinator.groups.state import GroupsState
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC, TRANSACTIONS_TOPIC
from broker.memory import MemoryBudget
from broker.metadata.builder import ImageBuilder, image_records
from broker.metadata.image import MetadataImage, TopicImage
from broker.metadata.records import PrefixClaimed, Record, decode_records, encode_records
from broker.partition.copy_state import NOT_COPIED, PROMOTED, CopyState
from broker.partition.observer import join_state
from broker.partition.partition import Partition, PartitionContext, TopicConfig
from broker.partition.state import LogStart, StateEncoder, empty_state, encode_command
from broker.remote.access import BucketAccess
from broker.remote.bucket import Bucket
from broker.remote.owner import Owner, read_owner, write_owner
from broker.remote.requests import Requests
from broker.replicas.forced_recovery import PRODUCER_IDS_AHEAD, TERMS_AHEAD
from broker.settings.live import static_settings
from chronik._kafka.records.control import Marker, marker_batch
from raft.api import Clock, Group
from raft.core.membership import encode, simple
from raft.core.replica_id import replica_of
from wal.api import AppliedState, GroupLog, StartState, WalStore
from wal.entry import META_GROUP, META_TOPIC, Entry, EntryKind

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
    meta = store.create_group(META_GROUP, META_TOPIC, voters)
    _write(store)  # from now on, no node takes the directory for an empty one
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
                        _begin(log, _groups_state(start.state, () if older else cut.committed, ends if older else short_ends, losses))
                elif chain.index:
                    replica, end_offset = _replay(chain, downloads, store, log, settings, cut, losses)
                    older |= end_offset < chain.end_offset
                    if replica.tier.spans:
                        tiered.append(replica)
            except BackupError as error:
                raise type(error)(f"{name}: {error}") from error
            ends[place] = log.next_offset
            if older:
                short_ends[place] = log.next_offset
    prefixes = asyncio.run(_check_tiered(tiered, store, config.remote, buckets, losses)) if tiered else set()
    meta.save_hard_state(1, 0)
    others = sorted({seed.node_id for seed in config.seeds} - {config.node_id})
    records = [*_new_metadata(image, cluster_id, config.node_id, others), *([claim] if claim else [])]
    meta.append([_next_entry(meta, encode_records(records), len(records))])
    _write(store)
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
    return saved._replace(data=join_state(_empty_at(saved.next_offset), groups.capture()))


def _empty_at(offset: int) -> bytes:
    return StateEncoder().encode(empty_state()._replace(high_watermark=offset, log_start_offset=offset))


def _begin(log: GroupLog, start: StartState) -> AppliedState:
    state = AppliedState(start.index, start.data)
    log.install_snapshot(start.index, start.term, start.next_offset, log.configurations[-1][1])
    log.start_segment(state)
    log.capture_state = lambda: state
    return state


def _apply(store: WalStore, partition: Partition, entries: list[Entry]) -> None:
    log = partition.group.log
    log.append(entries)
    log.advance_commit(log.last_index)
    partition.apply(entries)
    if store.memory_bytes > store.memory_limit_bytes // 4:  # many small partitions share an fsync
        _write(store)


def _read_start(piece: Piece, downloads: Downloads, name: str, losses: Losses) -> Start:
    """If it is lost, the log begins as after retention, and no entry after it has a lower term than 1."""
    try:
        return msgspec.msgpack.decode(downloads.take(piece), type=Start)
    except Damaged as error:
        losses.accept(name, error)
        losses.lines.append(f"{name}: its queues may have lost their positions.")
        return Start(StartState(piece.index, 1, piece.end_offset, b"", _empty_at(piece.end_offset)))


def _replay(
    chain: Chain, downloads: Downloads, store: WalStore, log: GroupLog, settings: TopicConfig, manifest: Manifest, losses: Losses
) -> tuple[Partition, int]:
    """Apply the chain as a follower would, which needs only the group's log and no timers. Then end the open transactions.

    Also returns the offset that the chain has reached. Nothing after a lost piece is used, because it may have had the marker of an abort.
    """
    time_ms, name, whole, noted = manifest.time_ms, f"{log.topic}-{log.partition}", True, len(losses.lines)
    start = _read_start(chain.start, downloads, name, losses) if chain.start else None
    clock = cast(Clock, SimpleNamespace(now_ms=lambda: 0))
    partition = Partition(log.topic, log.partition, log.group_id[:16], PartitionContext(clock, lambda: time_ms, lambda: False))
    partition.configure(settings)
    partition.restore(_begin(log, start.state) if start else None)
    partition.attach(cast(Group, SimpleNamespace(log=log)))
    log.capture_state = partition.capture
    apply = partial(_apply, store, partition)
    try:
        for entries in read_entries(chain, downloads.take):
            apply(
                [
                    Entry(one.term, one.index, EntryKind.NOOP, (), 0, 0, one.base_offset) if one.kind == EntryKind.CONFIGURATION else one
                    for one in entries
                ]
            )
    except Damaged as error:
        losses.accept(name, error)
        whole = False
        if partition.log_start_offset < chain.log_start_offset:
            apply([_next_entry(log, encode_command(LogStart(chain.log_start_offset)), 0)])
    end_offset = partition.high_watermark
    if start is not None and partition.local_start_offset < (offset := start.state.next_offset):  # tiered, or deleted after the cut
        tier = msgspec.structs.replace(partition.tier, version=partition.tier.version + 1, local_start_offset=offset, epochs=start.epochs)
        if not whole and partition.log_start_offset < tier.end_offset < offset:  # the pointers to the last uploads are lost
            losses.offsets(name, tier.end_offset, offset)
            tier = msgspec.structs.replace(tier, end_offset=offset, spans=(*tier.spans, hole(tier.spans[-1], tier.end_offset, offset)))
        apply([_next_entry(log, encode_command(tier if tier.end_offset >= offset else LogStart(offset)), 0)])
    if len(losses.lines) > noted:
        losses.offsets(name, chain.log_start_offset, partition.log_start_offset)
        losses.offsets(name, max(end_offset, chain.log_start_offset), chain.end_offset)
    if settings.mirror and partition.copy_state.phase != PROMOTED:
        return partition, end_offset  # the source ends its own transactions
    term = log.hard_state.term
    for producer_id, first_offset in list(partition.producers.transactions.open.items()):
        if not whole:
            losses.lines.append(f"{name}: the transaction that begins at offset {first_offset} is aborted, because its end is lost.")
        commit = whole and producer_id in manifest.committed
        batch = marker_batch(Marker(producer_id, partition.producers.applied[producer_id].epoch, term, commit), time_ms)
        batch[:8], batch[12:16] = log.next_offset.to_bytes(8), term.to_bytes(4)  # base offset and leader epoch
        apply([_next_entry(log, bytes(batch), 1)])
    if (opened := _opened(partition.copy_state)) != partition.copy_state:
        apply([_next_entry(log, encode_command(opened), 0)])
    return partition, end_offset


def _opened(state: CopyState) -> CopyState:
    """The metadata is newer than the logs, so it may have ended a promotion or a revert that a log is still in. It alone keeps a topic closed."""
    state = msgspec.structs.replace(state, closings=0)
    return state if state == NOT_COPIED or state.phase == PROMOTED else CopyState(PROMOTED)


async def _check_tiered(partitions: Sequence[Partition], logs: WalStore, config: RemoteConfig, buckets: BucketAccess, losses: Losses) -> set[str]:
    """Read the index at the end of each tiered object, and return their URLs."""
    requests = Requests(config, buckets, MemoryBudget(INDEXES_BYTES))
    indexes = Indexes(requests, lambda url: buckets.open(replace(config, url=url)))

    async def check(partition: Partition) -> set[str]:
        name, tier, start = f"{partition.topic}-{partition.index}", partition.tier, partition.log_start_offset
        try:
            spans = await whole_spans(indexes, tier.spans, start, name, losses, urls := set[str]())
        except BackupError as error:
            raise type(error)(f"{name}: {error}") from error
        if spans != tier.spans:
            command = encode_command(msgspec.structs.replace(tier, version=tier.version + 1, spans=spans))
            _apply(logs, partition, [_next_entry(partition.group.log, command, 0)])
        return urls

    return set().union(*await asyncio.gather(*map(check, partitions)))


def _next_entry(log: GroupLog, payload: bytes, records: int) -> Entry:
    kind = EntryKind.DATA if records else EntryKind.COMMAND
    return Entry(log.hard_state.term, log.last_index + 1, kind, (payload,), len(payload), crc32c(payload), log.next_offset, records)


def _write(store: WalStore) -> None:
    """Flush everything that is staged, with the background work that makes room for it."""
    while True:
        job = store.next_flush() or store.next_background()
        if store.disk_full:
            raise BackupError("the disk is full; this node needs room for one replica of every partition")
        if job is not None:
            job.run()
            job.complete()
        elif not store.has_staged():
            return
