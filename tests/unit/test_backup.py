"""Backups of real logs, against a plain model."""

import asyncio
import random
from contextlib import closing, suppress
from types import SimpleNamespace

import pytest
from crc32c import crc32c

from broker.backup.archive import DATA, MANIFESTS, Archive, BackupError
from broker.backup.restoring import restore
from broker.backup.rounds import KEPT_MS, Rounds, doubtful
from broker.backup.source import Source
from broker.coordinator.transactions.state import TransactionState
from broker.metadata.builder import ImageBuilder, topic_image
from broker.metadata.image import MetadataImage
from broker.metadata.records import AclsChanged, CredentialChanged, PartitionSpec, ProducerIdBlock, TopicCreated
from broker.partition.partition import Partition, PartitionContext, TopicConfig
from broker.partition.state import LogStart, decode_state, encode_command
from broker.records.builder import build_batch
from broker.records.reader import Record, read_batch
from broker.remote.bucket import BucketError, MissingObject, Stored
from broker.replicas.forced_recovery import read_image
from broker.security.acls import Acl
from broker.security.credentials import Credential
from cli.config import load, node_config
from raft.core.membership import encode, simple
from wal.entry import META_GROUP, Entry, EntryKind
from wal.filesystem import RealFileSystem
from wal.logs.store import WalStore
from wal.settings import WalSettings
from wal.snapshot import SnapshotStore


class MemoryBucket:
    """The request with the number `fails_at` takes effect, but its reply is lost."""

    url = "memory://"

    def __init__(self):
        self.objects, self.requests, self.fails_at = {}, 0, 0

    def reply(self, value=None):
        self.requests += 1
        if self.requests == self.fails_at:
            raise BucketError("lost reply")
        return value

    def create(self, name, data):
        return self.reply(self.objects.setdefault(name, data) == data)

    put = create

    def get(self, name, start=0, end=None):
        if name not in self.objects:
            raise MissingObject(name)
        return self.reply(self.objects[name][start:end])

    def list(self, folder):
        return self.reply([Stored(name, 0, 0) for name in sorted(self.objects) if name.startswith(folder)])

    def delete(self, names):
        for name in names:
            self.reply(self.objects.pop(name))


def open_store(directory):
    directory.mkdir(exist_ok=True)
    return WalStore.open(RealFileSystem(), str(directory), WalSettings(), wall_ms=lambda: 1)


class Leader:
    """A partition that always says that it leads."""

    def __init__(self, log, segment_bytes):
        self.partition = Partition("t", log.partition, log.group_id[:16], PartitionContext(None, lambda: 1, lambda: False))
        self.configure(TopicConfig.parse({}, None, segment_bytes))
        self.attach(SimpleNamespace(log=log, term=1, read=lambda job, done: done(job.run())))
        log.capture_state = self.capture

    def __getattr__(self, name):
        return getattr(self.partition, name)

    def leadership(self):
        return True, True


class World:
    """Replicas with different segment sizes. `model`: the values of each partition by offset."""

    def __init__(self, directory, partitions, nodes=1):
        topic = topic_image(TopicCreated("t", b"t" * 16, (PartitionSpec((1,)),) * partitions))
        self.image = MetadataImage(1, "ab" * 16, topics={"t": topic})
        self.directory, self.bucket, self.now_ms = directory, MemoryBucket(), 0
        self.archive = Archive(self.bucket)
        self.groups = [one.group_id for one in topic.partitions]
        self.model = {group: {} for group in self.groups}
        self.stores = [open_store(directory / str(node)) for node in range(nodes)]
        self.replicas = [
            {group: Leader(store.create_group(group, "t", encode(simple([1]))), 8192 << node) for group in self.groups}
            for node, store in enumerate(self.stores)
        ]
        self.sources = [Source(replicas, lambda: self.bucket, 0) for replicas in self.replicas]
        self.rounds = [Rounds(self.archive, lambda node, payload, _: self.sources[node].answer(0, payload), 0) for _ in range(nodes)]

    def append(self, group, kind, payload):
        for replicas in self.replicas:
            log = replicas[group].group.log
            entry = Entry(1, log.last_index + 1, kind, (payload,), len(payload), crc32c(payload), log.next_offset, int(kind == EntryKind.DATA))
            log.append([entry])
            log.advance_commit(entry.index)
            replicas[group].apply([entry])

    def produce(self, group, value):
        offset = self.replicas[0][group].high_watermark
        self.append(group, EntryKind.DATA, offset.to_bytes(8) + build_batch([Record(0, 1, b"key", value)])[8:])
        self.model[group][offset] = value

    def delete(self, group, below):
        self.append(group, EntryKind.COMMAND, encode_command(LogStart(below)))
        self.model[group] = {offset: value for offset, value in self.model[group].items() if offset >= below}

    def write(self):
        for store in self.stores:
            while job := store.next_flush() or store.next_background():
                job.run()
                job.complete()

    def save(self, node=0, after_ms=1):
        self.now_ms += after_ms
        try:
            asyncio.run(self.rounds[node].run(self.image, [node], self.now_ms))
        except (BackupError, BucketError):
            self.rounds[node].forget()
            raise

    def restored(self):
        directory, found = self.directory / f"restored-{self.bucket.requests}", {group: {} for group in self.groups}
        with closing(open_store(directory)) as store:
            restore(self.archive, self.archive.newest(), store, node_config(load({"data_dir": str(directory)}, {}, None)), "cd" * 16)
        with closing(open_store(directory)) as store:
            self.restored_image = read_image(store.groups[META_GROUP], SnapshotStore(store.fs, str(directory), "none"))
            for group in self.groups:
                log = store.groups[group]
                index = log.first_index
                while index <= log.last_index:
                    job = log.read_job(index, 1 << 20)
                    job.run()
                    index, start = job.entries[-1].index + 1, decode_state(log.applied_state.data).log_start_offset
                    batches = [one.payload() for one in job.entries if one.kind == EntryKind.DATA and one.size and one.base_offset >= start]
                    found[group] |= {record.offset: record.value for batch in batches for record in read_batch(batch)}
        return found

    def close(self):
        for store in self.stores:
            store._close_files()


@pytest.fixture
def world(tmp_path):
    with closing(World(tmp_path, 1)) as world:
        world.produce(world.groups[0], b"first")
        world.save()
        yield world


@pytest.mark.parametrize("seed", range(3))
def test_a_restore_equals_the_model_at_the_time_of_its_manifest(tmp_path, seed):
    rng, models, node = random.Random(seed), {}, 0
    with closing(World(tmp_path, 3, 2)) as world:
        for step in range(1, 121):
            for _ in range(rng.randrange(5)):
                world.produce(rng.choice(world.groups), rng.randbytes(rng.randrange(3000)))
            if rng.random() < 0.15:
                group = rng.choice(world.groups[1:])
                world.delete(group, rng.choice([0, *world.model[group]]) + 1 if world.model[group] else 0)
                world.write()
            if rng.random() < 0.15:
                node = 1 - node  # its manifest is out of date
            world.bucket.fails_at = world.bucket.requests + rng.randrange(25)
            with suppress(BackupError, BucketError):
                world.save(node, rng.choice([1, 1, KEPT_MS]))
            world.bucket.fails_at = 0
            models[world.now_ms] = {group: dict(values) for group, values in world.model.items()}
            if manifest := world.archive.newest():
                assert manifest.object_names() <= world.bucket.objects.keys()
            if step % 60 == 0:
                assert manifest.number > step // 3
                assert world.restored() == models[manifest.time_ms]
        assert any(chain.start for chain in manifest.chains.values())


def test_slow_partitions_share_an_object_and_idle_ones_cause_no_request(tmp_path):
    with closing(World(tmp_path, 1000)) as world:
        for group in world.groups:
            world.produce(group, b"slow")
        world.save()
        assert len(world.bucket.list(DATA)) == 1
        world.save(after_ms=KEPT_MS)
        before = world.bucket.requests
        for _ in range(3):
            world.save(after_ms=KEPT_MS)
        assert world.bucket.requests == before


def test_small_pieces_are_merged_and_collected(world):
    for _ in range(200):
        world.produce(world.groups[0], b"slow")
        world.save(after_ms=KEPT_MS)
    assert len(world.bucket.objects) < 30
    assert world.restored() == world.model


@pytest.mark.parametrize("during", [False, True])
def test_a_key_stays_deleted_if_its_tombstone_was_never_saved(world, during):
    (group,) = world.groups
    leader = world.replicas[0][group]
    leader.configure(TopicConfig.parse({"cleanup.policy": "compact"}, None, 8192))
    world.produce(group, None)
    for _ in range(10):
        world.produce(group, bytes(3000))
    world.write()

    def compact():
        rule = SimpleNamespace(begin=len, payload=lambda offset, payload: payload if offset > 1 else b"", is_outdated=lambda _: False)
        job = leader.group.log.sealed.rewrite_job(1, 12, rule)
        while not job.step():
            pass
        assert job.complete()

    if during:
        read, once = leader.group.read, [compact]
        leader.group.read = lambda job, done: (read(job, done), once and once.pop()())
        with pytest.raises(BackupError, match="compacted during"):
            world.save()
        leader.group.read = read
    else:
        compact()
    world.save()
    assert sorted(world.restored()[group]) == list(range(2, 12))


@pytest.mark.parametrize("folder", [DATA, MANIFESTS])
def test_every_flipped_or_missing_byte_is_reported_with_its_object(world, folder):
    name = world.bucket.list(folder)[0].name
    whole = world.bucket.objects[name]
    for place, byte in enumerate(whole):
        for rest in (b"", bytes([byte ^ 1]) + whole[place + 1 :]):
            world.bucket.objects[name] = whole[:place] + rest
            with pytest.raises(BackupError, match=name):
                list(world.archive.entries(world.archive.newest().chains[world.groups[0]]))


def test_users_and_acls_return_and_no_producer_id_is_used_again(world):
    builder, acl = ImageBuilder(world.image), Acl(2, "t", 3, "User:ann", "*", 3, 3)
    for record in (CredentialChanged("ann", "SCRAM-SHA-256", Credential(4096, b"a", b"b", b"c")), AclsChanged((acl,)), ProducerIdBlock(1000)):
        builder.apply(record)
    world.image = builder.image(2)
    world.save()
    assert world.restored() == world.model
    image = world.restored_image
    assert (image.users, list(image.acls.values())) == (world.image.users, [(acl,)])
    assert image.next_producer_id > 1 << 32


def test_a_deleted_object_is_uploaded_again(world):
    world.bucket.delete([world.bucket.list(DATA)[0].name])
    world.save(after_ms=KEPT_MS)
    world.save()
    assert world.restored() == world.model


def test_no_backup_is_published_without_a_partition(world):
    world.produce(world.groups[0], b"second")
    world.sources[0] = Source(world.replicas[0], MemoryBucket, 0)
    with pytest.raises(BackupError, match="same storage"):
        world.save()
    world.replicas[0].clear()
    with pytest.raises(BackupError, match="no leader of t-0"):
        world.save()
    assert world.archive.newest().number == 1


def test_transactions_that_end_during_the_cut_are_named():
    state = TransactionState
    before = {"open": (state.ONGOING, 1, 0, 5), "ends": (state.ONGOING, 2, 0, 5), "marking": (state.PREPARE_COMMIT, 3, 0, 5)}
    before |= {"idle": (state.COMPLETE_COMMIT, 4, 0, 5), "again": (state.COMPLETE_COMMIT, 5, 0, 5)}
    after = before | {"ends": (state.COMPLETE_COMMIT, 2, 0, 5), "again": (state.COMPLETE_COMMIT, 5, 0, 9)}
    assert doubtful(before, after) == ("again", "ends", "marking")
