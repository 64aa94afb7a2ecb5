"""Restores a backup into memory, and reads it as a consumer with read_committed would."""

from contextlib import closing
from pathlib import Path
from random import Random
from typing import NamedTuple

from broker.backup.restore.cluster.filling import End, Filling, Source
from broker.backup.restore.cluster.losses import Losses
from broker.backup.restore.cluster.metadata import first_term, new_image, write_metadata
from broker.backup.restore.cluster.placing import Seat
from broker.config import NodeConfig, StorageConfig
from broker.coordinator.groups.state import GroupsState
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC
from broker.metadata.builder import image_records
from broker.metadata.image import MetadataImage
from broker.metadata.records import encode_records
from broker.partition.copy_state import CopyState
from broker.partition.observer import split_state
from broker.partition.state import decode_state
from broker.remote.spans import check_bytes, unpack_index
from broker.replicas.forced_recovery import read_image
from chronik._kafka.records.batch import CONTROL_BIT, TRANSACTIONAL_BIT, stored_batches
from chronik._kafka.records.control import markers_of
from chronik._kafka.records.reader import read_batch
from raft.core.membership import decode
from raft.core.replica_id import ZERO
from tests.support.buckets import access_to
from tests.support.memory_filesystem import MemoryFileSystem
from wal.entry import META_GROUP, EntryKind
from wal.logs.store import WalStore
from wal.settings import WalSettings
from wal.snapshot import SnapshotStore

SMALL = WalSettings(journal_file_bytes=1 << 20, reserve_bytes=4096)
CONFIG = NodeConfig(0, Path("data"), StorageConfig(Path("data/wal"), Path("data/snapshots")))


class Restored(NamedTuple):
    """`records`: the values of each partition by offset. `offsets`: by group, topic and partition."""

    image: MetadataImage
    records: dict[bytes, dict[int, bytes]]
    starts: dict[bytes, int]
    offsets: dict[tuple[str, str, int], int]
    copies: dict[bytes, CopyState]


def source_of(archive, manifest, seats, allows_partial=False):
    image = new_image(manifest, manifest, archive.bucket.url, "cd" * 16, seats, manifest.time_ms)
    return Source(archive, access_to(archive.bucket), manifest, image, first_term(manifest, manifest, manifest.time_ms), allows_partial)


def fill(source, store, noted, start_thread=None):
    """All of a restore on node 0. `noted`: the groups with losses, which an earlier attempt has left."""
    store.access.ranges = True
    filling = Filling(source, store, CONFIG, set(noted), noted.add, start_thread)
    outcomes = filling.records()
    outcomes += filling.groups({one.group: End(one.next_offset, one.is_short) for one in outcomes})
    write_metadata(store, encode_records(list(image_records(source.image))), [ZERO], [])
    return outcomes


def restored(archive, manifest=None, losses=None):
    files, losses = MemoryFileSystem(Random(0)), losses or Losses()
    with closing(WalStore.open(files, "data", SMALL, wall_ms=lambda: 1)) as store:
        outcomes = fill(source_of(archive, manifest or archive.newest(), [Seat(0)], losses.allowed), store, set())
    losses.lines += [line for one in outcomes for line in one.lines]
    return contents(archive, files)


def contents(archive, files):
    with closing(WalStore.open(files, "data", SMALL, wall_ms=lambda: 1)) as store:
        found = Restored(read_image(store.groups[META_GROUP], SnapshotStore(files, "data", "none")), {}, {}, {}, {})
        assert all(one.first_voters == (ZERO,) for topic in found.image.topics.values() for one in topic.partitions)
        for group, log in store.groups.items():
            assert set(decode(log.configurations[-1][1]).members) == {ZERO}  # the replica id of node 0, the chart's first pod
            if group == META_GROUP:
                continue
            found.records[group], found.starts[group] = {}, 0
            if log.applied_state is None:
                continue
            own, observed = split_state(log.applied_state.data)
            if log.topic == GROUPS_TOPIC:
                groups = GroupsState()
                groups.restore(observed)
                assert not any(entry.pending for entry in groups.entries.values())
                for name, entry in groups.entries.items():
                    found.offsets.update({(name, topic, number): one.offset for topic, number, one in entry.all_offsets()})
            else:
                state = decode_state(own)
                start = found.starts[group] = state.log_start_offset
                payloads = [*_blocks(archive.bucket, state.tier.spans, start, state.tier.local_start_offset), *payloads_of(log)]
                found.records[group] = {offset: value for offset, value in committed_of(payloads) if offset >= start}
                found.copies[group] = state.copy
                assert not state.transactions.open
    return found


def _blocks(bucket, spans, start, end):
    for span in spans:
        if span.length and span.end_offset > start and span.first_offset < end:
            data = check_bytes(span, bucket.get(span.name, span.position, span.position + span.length))
            yield from _blocks(bucket, unpack_index(data), start, end) if span.level else (data[: span.size_bytes],)


def payloads_of(log):
    index = log.first_index
    while index <= log.last_index:
        job = log.read_job(index, 1 << 20)
        job.run()
        index = job.entries[-1].index + 1
        yield from (one.payload() for one in job.entries if one.kind == EntryKind.DATA and one.size)


def committed_of(payloads):
    """The log may begin with batches that the tiered blocks before it have, too."""
    pending, last_offset = {}, -1
    for payload in payloads:
        position = 0
        for offset, _, attributes, _, _, producer_id, _, _ in stored_batches((payload,)):
            end = position + 12 + int.from_bytes(payload[position + 8 : position + 12])
            batch, position = payload[position:end], end
            if offset <= last_offset:
                continue
            last_offset = offset
            if attributes & CONTROL_BIT:
                records = pending.pop(producer_id, [])
                yield from records if records and markers_of((batch,))[offset].commit else ()
            elif attributes & TRANSACTIONAL_BIT:
                pending.setdefault(producer_id, []).extend((one.offset, one.value) for one in read_batch(batch))
            else:
                yield from ((one.offset, one.value) for one in read_batch(batch))
