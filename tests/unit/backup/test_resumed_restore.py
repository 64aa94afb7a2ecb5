"""Restores that are interrupted anywhere, against a plain model: one store with power cuts, and whole clusters with kills and lost disks."""

import asyncio
import shutil
from collections import Counter
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from random import Random

import msgspec
import pytest
from crc32c import crc32c

from broker.backup.archive import Archive, BackupError, Chain, Manifest, OwnedArchive, Piece, Start, data_name
from broker.backup.restore.cluster import downloads, flushing
from broker.backup.restore.cluster.downloads import Downloads
from broker.backup.restore.cluster.filling import Outcome
from broker.backup.restore.cluster.metadata import first_term, image_of, new_image
from broker.backup.restore.cluster.placing import Seat, place
from broker.backup.restore.cluster.replaying import empty_at
from broker.backup.restore.nodes import creator, deciding, share
from broker.backup.restore.nodes.creator import DECISION, Creator
from broker.backup.restore.nodes.deciding import Request, agreed
from broker.backup.restore.nodes.failures import Refusal
from broker.backup.restore.nodes.folder import Folder, cluster_of
from broker.backup.restore.nodes.machine import Machine
from broker.backup.restore.nodes.messages import Order, Status, Wanted
from broker.config import WORKER_STRIDE, NodeConfig, RemoteConfig, Seed, StorageConfig
from broker.metadata.joining.bootstrap import ClusterInfo, Unreachable
from broker.metadata.joining.identity import IdentityStore
from broker.metadata.records import ClusterCreated, PartitionSpec, ProducerIdBlock, TopicCreated, encode_records
from broker.remote.bucket import open_bucket
from broker.replicas.forced_recovery import read_image
from chronik._kafka.records.batch import TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from raft.core.replica_id import replica_of
from tests.support.buckets import MemoryBucket
from tests.support.memory_filesystem import MemoryFile, MemoryFileSystem
from tests.support.restored import SMALL, contents, fill, source_of
from wal.api import StartState
from wal.entry import META_GROUP, Entry, EntryKind, group_id
from wal.filesystem import RealFileSystem
from wal.logs.store import WalStore
from wal.snapshot import SnapshotStore

pytestmark = pytest.mark.medium

TOPIC_ID = b"t" * 16
COMMITTED, ABORTED = 7, 8
"""Producers whose transactions are open in the backup."""
TINY = replace(SMALL, memory_limit_bytes=40_000, segment_bytes=16384)


def metadata_of(assignments, producers=1000):
    topic = TopicCreated("t", TOPIC_ID, tuple(PartitionSpec(replicas) for replicas in assignments), {"segment.bytes": "1048576"})
    return encode_records([ClusterCreated("ab" * 16), topic, ProducerIdBlock(producers)])


def encode_entries(entries):
    return msgspec.msgpack.encode([(one.term, one.index, one.kind, one.base_offset, one.record_count, one.payload()) for one in entries])


def save_backup(bucket, rng, assignments, value_bytes=3000):
    """Publish a backup in which all partitions share their objects. Returns the values that a restore must have, by group and offset."""
    model, chains, objects = {}, {}, {}

    def piece(number, data, index, end_offset):
        stored = objects.setdefault(data_name(1, bytes([number])), bytearray())
        stored += data
        return Piece(data_name(1, bytes([number])), len(stored) - len(data), len(data), crc32c(data), index, end_offset)

    for partition in range(len(assignments)):
        values = model[group_id(TOPIC_ID, partition)] = {}
        index = offset = first = rng.choice([0, 50])
        start = piece(0, msgspec.msgpack.encode(Start(StartState(index, 1, offset, b"", empty_at(offset)))), index, offset) if index else None
        pieces = []
        for number in range(1, rng.randrange(2, 9)):
            entries = []
            for _ in range(rng.randrange(1, 9)):
                producer, value = rng.choice([-1, -1, COMMITTED, ABORTED]), rng.randbytes(rng.randrange(value_bytes))
                marks = {"producer": (producer, 0, offset), "attributes": TRANSACTIONAL_BIT} if producer > 0 else {}
                batch = bytes(build_batch([Record(0, 1, None, value)], base_offset=offset, **marks))
                entries.append(Entry(2, index + 1, EntryKind.DATA, (batch,), len(batch), crc32c(batch), offset, 1))
                if producer != ABORTED:
                    values[offset] = value
                index += 1
                offset += 1
            pieces.append(piece(number, encode_entries(entries), index, offset))
        chains[group_id(TOPIC_ID, partition)] = Chain(index, 2, start, tuple(pieces), first)
    for name, data in objects.items():
        bucket.put(name, bytes(data))
    OwnedArchive(bucket).publish(Manifest(1, "ab" * 16, "history", 1000, 2, metadata_of(assignments), chains, (COMMITTED,)))
    return model


def entries_of(log):
    rows, index = [], log.first_index
    while index <= log.last_index:
        job = log.read_job(index, 1 << 20)
        job.run()
        rows += [(one.term, one.index, one.kind, bytes(one.payload())) for one in job.entries]
        index = job.entries[-1].index + 1
    return rows


def logs_of(files, directory="data"):
    with closing(WalStore.open(files, directory, TINY)) as store:
        return {group: (log.hard_state, log.configurations[-1][1], entries_of(log)) for group, log in store.groups.items()}


class PowerCut(BaseException):
    pass


@pytest.mark.parametrize("loses_objects", [False, True])
@pytest.mark.parametrize("seed", range(4))
def test_a_share_that_resumes_after_power_cuts_has_the_logs_of_an_undisturbed_one(seed, loses_objects, monkeypatch):
    monkeypatch.setattr(flushing, "FLUSH_BYTES", 15_000)
    rng, bucket = Random(seed), MemoryBucket()
    model = save_backup(bucket, rng, [(1,)] * 8)
    archive = Archive(bucket)
    source = source_of(archive, archive.newest(), [Seat(0)], allows_partial=True)
    whole = dict(bucket.objects)
    if loses_objects:
        del bucket.objects[data_name(1, bytes([seed % 3]))]
    sync, syncs_left = MemoryFile.fdatasync, 0

    def sync_or_cut(file):
        nonlocal syncs_left
        syncs_left -= 1
        if not syncs_left:
            raise PowerCut
        sync(file)

    def attempt(files, noted):
        store = WalStore.open(files, "data", TINY, wall_ms=lambda: 1)
        outcomes = fill(source, store, noted)
        store.close()
        return outcomes

    monkeypatch.setattr(MemoryFile, "fdatasync", sync_or_cut)
    files, noted, cuts = MemoryFileSystem(rng), set(), 0
    while True:
        syncs_left = rng.randrange(1, 8 + 2 * cuts)
        with suppress(PowerCut):
            outcomes = attempt(files, noted)
            break
        files.crash(rng)
        cuts += 1
        if noted and seed >= 2:
            bucket.objects = whole  # somebody repairs the object
    syncs_left = 0
    undisturbed = MemoryFileSystem(rng)
    assert cuts > 2 and outcomes == attempt(undisturbed, set())
    assert logs_of(files) == logs_of(undisturbed)
    assert any(one.lines for one in outcomes) or contents(archive, files).records == model


def test_a_resumed_share_downloads_only_what_it_lacks(monkeypatch):
    monkeypatch.setattr(flushing, "FLUSH_BYTES", 1)
    bucket = MemoryBucket()
    model = save_backup(bucket, Random(1), [(1,)], value_bytes=60_000)
    archive, files = Archive(bucket), MemoryFileSystem(Random(0))
    source = source_of(archive, archive.newest(), [Seat(0)])
    *earlier, last = source.manifest.chains[group_id(TOPIC_ID, 0)].pieces
    data = bucket.objects.pop(last.name)
    with closing(WalStore.open(files, "data", TINY)) as store, pytest.raises(BackupError, match=last.name):
        fill(source, store, set())
    bucket.objects[last.name] = data
    for piece in earlier:
        del bucket.objects[piece.name]
    with closing(WalStore.open(files, "data", TINY)) as store:
        fill(source, store, set())
    assert earlier and contents(archive, files).records == model


def test_neighbours_share_a_request_but_not_their_damage(monkeypatch):
    bucket = MemoryBucket()
    save_backup(bucket, Random(0), [(1,)] * 20, value_bytes=100)
    archive = Archive(bucket)
    manifest = archive.newest()
    pieces = [piece for chain in manifest.chains.values() for piece in chain.all_pieces()]
    expected = [archive.read(piece) for piece in pieces]
    bucket.requests = 0
    assert list(map(Downloads(archive, pieces).take, pieces)) == expected
    assert bucket.requests == len(manifest.object_names())

    monkeypatch.setattr(downloads, "WINDOW_BYTES", 10 * downloads.GAP_BYTES)
    damaged = pieces[len(pieces) // 2]
    data = bytearray(bucket.objects[damaged.name])
    data[damaged.position] ^= 1
    bucket.objects[damaged.name] = bytes(data)
    ahead = Downloads(archive, pieces)
    for piece, data in zip(pieces, expected, strict=True):
        if piece is damaged:
            with pytest.raises(BackupError, match=f"after position {piece.position}"):
                ahead.take(piece)
        else:
            assert ahead.take(piece) == data


@pytest.mark.parametrize("seed", range(20))
def test_shares_are_even_and_replicas_are_apart(seed):
    rng = Random(seed)
    racks, factor, workers = rng.choice([0, 3]), rng.choice([1, 2, 3]), rng.choice([1, 2])
    nodes = rng.choice([3, 6]) if racks else rng.randrange(1, 8)
    seats = [Seat(node + WORKER_STRIDE * worker, f"r{node % racks}" if racks else None) for node in range(nodes) for worker in range(workers)]
    sizes = [int(rng.expovariate(1e-9)) for _ in range(100)]
    chains = {group_id(TOPIC_ID, number): Chain(pieces=(Piece("", 0, size, 0, 1, 1),)) for number, size in enumerate(sizes)}
    partitions = place(image_of(metadata_of([(11, 12, 13)[:factor]] * 100)), chains, seats)["t"].partitions
    used = Counter()
    for one, size in zip(partitions, sizes, strict=True):
        assert len({broker % WORKER_STRIDE % (racks or nodes) for broker in one.replicas}) == len(one.replicas) == min(factor, nodes)
        assert one.first_voters == tuple(map(replica_of, one.replicas))
        used.update({broker % WORKER_STRIDE: size for broker in one.replicas})
    assert max(used.values()) <= 1.05 * used.total() / nodes
    assert max(Counter(one.replicas[0] for one in partitions).values()) <= 1.5 * 100 / len(seats)


def test_workers_of_one_node_get_several_replicas_only_if_the_old_ones_had():
    seats = [Seat(1 + WORKER_STRIDE * worker) for worker in range(4)]
    for old, replicas in (((1, 2, 3), 1), ((5, 5 + WORKER_STRIDE, 5 + 2 * WORKER_STRIDE), 3)):
        assert len(place(image_of(metadata_of([old])), {}, seats)["t"].partitions[0].replicas) == replicas


def test_a_seed_without_the_flag_is_no_first_voter():
    seats = [Seat(1, restores=False), Seat(2), Seat(3, restores=False)]
    partitions = place(image_of(metadata_of([(1,), (1, 2), (1, 2, 3)] * 3)), {}, seats)["t"].partitions
    assert [(one.first_voters, len(one.replicas)) for one in partitions] == [((2,), 1), ((2,), 2), ((2,), 3)] * 3


def test_an_earlier_backup_continues_above_the_terms_and_producers_of_the_newest():
    early = Manifest(1, "", "", 0, 2, metadata_of([(1,)]), {})
    newest = Manifest(2, "", "", 0, 1 << 20, metadata_of([(1,)], producers=1 << 40), {})
    assert first_term(early, newest, newest.time_ms) > newest.term
    assert new_image(early, newest, "memory://", "cd" * 16, [Seat(1)], newest.time_ms).next_producer_id > 1 << 40


def test_replicas_with_different_losses_found_no_cluster():
    whole = Outcome(b"g", 9, 9, False, (), (), ())
    lossy = Outcome(b"g", 9, 9, False, ("t-0: gone", "t-0: offsets 0 to 3 are lost."), ("t-0: gone",), ())
    in_other_words = Outcome(b"g", 9, 9, False, ("t-0: 404", lossy.lines[1]), ("t-0: 404",), ())
    assert agreed([lossy, in_other_words]) == {b"g": lossy}
    with pytest.raises(BackupError, match="t-0: gone"):
        agreed([whole, lossy])


def test_a_damaged_file_of_the_restore_is_named(tmp_path):
    folder = Folder(tmp_path)
    folder.save("plan", Wanted("s3://a"))
    data = (tmp_path / "restore/plan").read_bytes()
    for changed in (b"", data[:-1], data + b"\n", *(data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in range(len(data)))):
        (tmp_path / "restore/plan").write_bytes(changed)
        with pytest.raises(Refusal, match="restore/plan is damaged"):
            folder.load("plan", Wanted)


class Killed(Exception):
    pass


class Nodes:
    """Stands in for `Seeds`. Before a message, a node may be killed, or a worker may lose its disk. Node 2 has two workers."""

    def __init__(self, directory, url, rng):
        self.rng, self.wanted, self.accidents = rng, Wanted(url), 6
        seeds = tuple(Seed(node, f"127.0.0.1:{node}") for node in (1, 2, 3))
        self.others = {seed.node_id: seed for seed in seeds[1:]}
        self.configs = {}
        for broker in (1, 2, 2 + WORKER_STRIDE, 3):
            data = directory / str(broker)
            data.mkdir()
            config = NodeConfig(broker, data, StorageConfig(data / "wal", data / "snapshots"), seeds=seeds)
            self.configs.setdefault(broker % WORKER_STRIDE, []).append(config)
        self.machines = {node: Machine(configs[0], configs, self.wanted) for node, configs in self.configs.items()}
        self.lost_late = set()
        self.is_killed = False

    def stop(self, node):
        machine = self.machines[node]
        if machine._job is not None:
            machine._job.result()
        for one in machine.shares:
            one.close()

    def maybe_harm(self):
        """The creator's disk is lost only before its decision. Afterwards it would be refused, because the cluster exists."""
        is_decided = self.machines[1].folder.has(DECISION)
        if not self.accidents or self.rng.random() > (0.4 if is_decided else 0.15) or self.machines[1].has_ended:
            return
        self.accidents -= 1
        node = self.rng.choice([1, 2, 3])
        self.stop(node)
        config = self.rng.choice(self.configs[node])
        is_member = cluster_of(self.configs[node][0].data_dir)
        if is_member or self.machines[node].has_ended:
            return
        if self.rng.random() < 0.4 and not (is_decided and node == 1):
            shutil.rmtree(config.data_dir)
            config.data_dir.mkdir()
            self.lost_late |= {config.node_id} if is_decided else set()
        self.machines[node] = Machine(self.configs[node][0], self.configs[node], self.wanted)
        if node == 1:
            self.is_killed = True
            raise Killed

    async def infos(self):
        return {node: await self.info(node) for node in self.others}

    async def info(self, node):
        if self.rng.random() < 0.1:
            return Unreachable("down")
        return ClusterInfo("", node) if self.machines[node].has_ended else self.machines[node].info()

    async def step(self, node, order):
        if self.is_killed:
            return None
        if node == 1 or order.founding:  # else a disk could be lost between an answer and the decision, and be counted as lost early
            self.maybe_harm()
        if node != 1 and self.rng.random() < 0.1:
            return None
        status = self.machines[node].step(msgspec.msgpack.decode(msgspec.msgpack.encode(order), type=Order))
        if self.machines[node]._job is not None:
            self.machines[node]._job.result()
        return msgspec.msgpack.decode(msgspec.msgpack.encode(status), type=Status)


@pytest.mark.parametrize("seed", range(8))
def test_every_voter_of_a_founded_cluster_has_the_whole_log(seed, tmp_path, monkeypatch):
    monkeypatch.setattr(creator, "PAUSE_S_MAX", 0)
    monkeypatch.setattr(creator, "PAUSE_S_MIN", 0)
    monkeypatch.setattr(share, "WalSettings", partial(replace, TINY))
    monkeypatch.setattr(deciding, "first_term", lambda manifest, newest, now_ms: first_term(manifest, newest, manifest.time_ms))  # as `source_of`
    rng, bucket = Random(seed), open_bucket(RemoteConfig(url=f"file://{tmp_path}/bucket"))
    model = save_backup(bucket, rng, [(1,), (1, 2), (1, 2, 3)] * 2, value_bytes=100)
    nodes = Nodes(tmp_path, bucket.url, rng)
    while not nodes.machines[1].has_ended:
        nodes.is_killed = False
        with suppress(Killed):
            asyncio.run(Creator(nodes.machines[1], nodes, Request(nodes.wanted)).run())

    whole = MemoryFileSystem(rng)
    with closing(WalStore.open(whole, "data", TINY)) as store:
        fill(source_of(Archive(bucket), Archive(bucket).newest(), [Seat(0)]), store, set())
    assert contents(Archive(bucket), whole).records == model
    entries = {group: log[2] for group, log in logs_of(whole).items()}
    files, found = RealFileSystem(), {}
    with closing(WalStore.open(files, str(tmp_path / "1"), TINY)) as store:
        image = read_image(store.groups[META_GROUP], SnapshotStore(files, str(tmp_path / "1"), "none"))
    assert image.brokers.keys() == {1, 2, 3, 2 + WORKER_STRIDE}
    for broker, registered in image.brokers.items():
        directory = tmp_path / str(broker)
        if broker in nodes.lost_late:
            assert not any(directory.iterdir())
            continue
        identity = IdentityStore(files, str(directory)).load()
        assert (identity.state, identity.cluster_id, identity.directory_id) == ("member", image.cluster_id, registered.directory_id)
        logs = logs_of(files, str(directory))
        own = [one.group_id for one in image.topics["t"].partitions if replica_of(broker) in one.first_voters]
        assert logs.keys() == {META_GROUP, *own}
        assert all(logs[group][2] == entries[group] for group in own)
        assert all(found.setdefault(group, log) == log for group, log in logs.items())


def test_a_node_that_has_begun_one_founding_refuses_another(tmp_path, monkeypatch):
    """The power goes while node 2 writes the log of `__meta`, and the creator loses its decision with its disk."""
    monkeypatch.setattr(creator, "PAUSE_S_MAX", 0)
    monkeypatch.setattr(creator, "PAUSE_S_MIN", 0)
    monkeypatch.setattr(share, "WalSettings", partial(replace, TINY))
    rng, bucket = Random(0), open_bucket(RemoteConfig(url=f"file://{tmp_path}/bucket"))
    save_backup(bucket, rng, [(1, 2, 3)], value_bytes=100)
    nodes = Nodes(tmp_path, bucket.url, rng)
    nodes.accidents = 0

    def lose_power(*_):
        raise OSError("no power")

    with monkeypatch.context() as patch, pytest.raises(Refusal, match="no power"):
        patch.setattr(IdentityStore, "save", lose_power)
        asyncio.run(Creator(nodes.machines[1], nodes, Request(nodes.wanted)).run())
    for node in nodes.configs:
        nodes.stop(node)
    shutil.rmtree(tmp_path / "1")
    (tmp_path / "1").mkdir()
    nodes.machines = {node: Machine(configs[0], configs, nodes.wanted) for node, configs in nodes.configs.items()}

    with pytest.raises(Refusal, match="has begun to found the cluster with other directories"):
        asyncio.run(Creator(nodes.machines[1], nodes, Request(nodes.wanted)).run())
    for node in nodes.configs:
        nodes.stop(node)
    assert not cluster_of(tmp_path / "1") and not cluster_of(tmp_path / "2")
