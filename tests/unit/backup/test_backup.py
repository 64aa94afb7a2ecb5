"""Backups of real logs, against a plain model."""

import asyncio
import random
from contextlib import closing, nullcontext, suppress
from dataclasses import replace
from types import SimpleNamespace

import msgspec
import pytest

from broker.backup import rounds, verifying
from broker.backup.archive import DATA, MANIFESTS, PROGRESS, BackupError, read_entries
from broker.backup.cutting import cut_cluster
from broker.backup.restore.cluster.losses import Losses
from broker.backup.restore.nodes.report import describe
from broker.backup.source import Response
from broker.coordinator.transactions.gate import CommitGate
from broker.metadata.builder import ImageBuilder
from broker.metadata.image import BrokerImage, MetadataImage
from broker.metadata.operations.draft import ControllerPolicy, Draft
from broker.metadata.operations.prefixes import ClaimPrefix
from broker.metadata.records import AclsChanged, CredentialChanged, PrefixClaimed, ProducerIdBlock
from broker.partition.partition import TopicConfig
from broker.remote.bucket import BucketError
from broker.remote.limits import BackupLimits, RemoteLimits
from chronik._kafka.errors import KafkaError
from chronik._kafka.records.batch import TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from chronik._kafka.security.acls import Acl
from chronik._kafka.security.credentials import Credential
from tests.support.backups import DAY_MS, KEPT_MS, World, verified
from tests.support.buckets import FixedOwner, MemoryBucket
from tests.support.restored import restored
from wal.entry import EntryKind

pytestmark = pytest.mark.medium


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch):
    monkeypatch.setattr(rounds, "AGAIN_S", 0)


@pytest.fixture
def world():
    with closing(World(1)) as world:
        world.produce(world.groups[0], b"first")
        world.save()
        yield world


@pytest.mark.parametrize("seed", range(3))
def test_a_restore_equals_the_model_at_the_time_of_its_manifest(seed):
    rng, models, node = random.Random(seed), {}, 0
    with closing(World(3, 2)) as world:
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


def test_slow_partitions_share_an_object_and_idle_ones_cause_no_request():
    with closing(World(1000)) as world:
        world.save()
        for group in world.groups:
            world.produce(group, b"slow")
        world.save()
        assert len(world.bucket.list(DATA)) == 1
        before = world.bucket.requests
        for _ in range(3):
            world.save(after_ms=60_000)
        assert world.bucket.requests == before
        world.save(after_ms=KEPT_MS)
        before = world.bucket.requests
        world.save(after_ms=KEPT_MS)
        assert world.bucket.requests < before + 20


def test_small_pieces_are_merged_and_collected():
    with closing(World(1, limits=RemoteLimits(backup=BackupLimits(small_pieces_max=8)))) as world:
        for _ in range(400):
            world.produce(world.groups[0], b"slow")
            world.save(after_ms=KEPT_MS // 10)
        world.save(after_ms=KEPT_MS)
        world.save(after_ms=KEPT_MS)
        assert len(world.bucket.objects) < 20
        assert world.restored() == world.model


@pytest.mark.parametrize("during", [False, True])
def test_a_key_stays_deleted_if_compaction_removes_its_tombstone(request, during):
    world = World(1, limits=RemoteLimits(backup=BackupLimits(shared_bytes=10_000)), keep_ms=7 * DAY_MS)  # the log is too large to be saved again
    request.addfinalizer(world.close)
    (group,) = world.groups
    world.produce(group, b"first")
    world.save()
    leader = world.replicas[0][group]
    leader.configure(TopicConfig.parse({"cleanup.policy": "compact"}, None, 8192))
    held, answer = [], world.sources[0].answer
    world.sources[0].answer = lambda *call: held.append(world.pins.logs_pinned) or answer(*call)
    world.produce(group, None)
    for _ in range(10):
        world.produce(group, bytes(3000))
    world.write()

    def compact():
        rule = SimpleNamespace(
            may_use_reserve=lambda: False, begin=len, payload=lambda offset, payload: payload if offset > 1 else b"", is_outdated=lambda _: False
        )
        job = leader.group.log.sealed.rewrite_job(1, 12, rule)
        while not job.step():
            pass
        assert job.complete()

    if during:
        read, once = leader.group.read, [compact]
        leader.group.read = lambda job, done: (read(job, done), once and once.pop()())
    else:
        compact()
    world.save(after_ms=DAY_MS)
    assert any(held) == during and not world.pins.logs_pinned
    assert sorted(world.restored()[group]) == list(range(0 if during else 2, 12))


@pytest.mark.parametrize("folder", [DATA, MANIFESTS])
def test_every_flipped_or_missing_byte_is_reported_with_its_object(world, folder):
    name = world.bucket.list(folder)[0].name
    whole = world.bucket.objects[name]
    for place, byte in enumerate(whole):
        for rest in (b"", bytes([byte ^ 1]) + whole[place + 1 :]):
            world.bucket.objects[name] = whole[:place] + rest
            with pytest.raises(BackupError, match=name):
                list(read_entries(world.archive.newest().chains[world.groups[0]], world.archive.read))


def test_users_and_acls_return_and_no_producer_id_is_used_again(world):
    builder, acl = ImageBuilder(world.image), Acl(2, "t", 3, "User:ann", "*", 3, 3)
    for record in (CredentialChanged("ann", "SCRAM-SHA-256", Credential(4096, b"a", b"b", b"c")), AclsChanged((acl,)), ProducerIdBlock(1000)):
        builder.apply(record)
    world.image = builder.image(2)
    world.save()
    image = restored(world.archive).image
    assert (image.users, list(image.acls.values())) == (world.image.users, [(acl,)])
    assert image.next_producer_id == image.outage.loss_number > 1000


def test_a_deleted_object_is_uploaded_again(world):
    world.bucket.delete([world.bucket.list(DATA)[0].name])
    asyncio.run(world.checker().check())
    world.save()
    assert world.restored() == world.model


@pytest.mark.parametrize("harm", [lambda data: None, lambda data: data[:-1], lambda data: bytes([data[0] ^ 1]) + data[1:]])
def test_a_check_names_each_unusable_object_and_the_next_backup_replaces_it(harm, monkeypatch):
    monkeypatch.setattr(verifying, "OBJECTS_PER_STEP", 2)
    for victim in range(6):
        with closing(World(2)) as world:
            for turn in range(5):
                world.produce(world.groups[turn % 2], b"value")
                world.save()
            assert verified(world) == []
            name = [*sorted(world.archive.newest().object_names()), world.bucket.list(MANIFESTS)[-1].name][victim]
            if (data := harm(world.bucket.objects.pop(name))) is not None:
                world.bucket.objects[name] = data
            assert [name in error for error in verified(world)] == [True]
            world.save()
            assert verified(world) == [] and not world.rounds[0].unusable and world.restored() == world.model


def test_a_partition_that_was_lost_in_a_forced_recovery_stays_in_the_backup():
    with closing(World(2)) as world:
        for group in world.groups:
            world.produce(group, b"saved")
        undecided = build_batch([Record(0, 1, b"key", b"undecided")], producer=(7, 0, 0), base_offset=1, attributes=TRANSACTIONAL_BIT)
        world.append(world.groups[1], EntryKind.DATA, bytes(undecided))
        world.save()
        del world.replicas[0][world.groups[1]]
        world.image = replace(world.image, version=2, lost=frozenset(world.groups[1:]), cluster_id="ef" * 16)
        world.image = replace(world.image, prefixes={"other": PrefixClaimed("other", "ab" * 16, "", ())})
        for _ in range(3):
            world.produce(world.groups[0], b"later")
            world.save(after_ms=KEPT_MS)
        assert len(world.bucket.list(MANIFESTS)) < 3 and world.restored() == world.model
        later_commit = msgspec.structs.replace(world.archive.newest(), committed=(7,))
        assert restored(world.archive, later_commit).records == world.model
        restored(world.archive, losses=(losses := Losses()))
        assert "t-1 is as in the last backup that had it" in describe(world.archive.newest(), set(), False, losses.lines)


def test_a_node_that_fails_the_owner_check_uploads_nothing(world):
    owner, before = FixedOwner(), dict(world.bucket.objects)
    owner.refusal = "not ours"
    world.produce(world.groups[0], b"second")
    world.sources[0] = world.source(world.replicas[0], world.bucket, owner)
    with pytest.raises(BackupError, match="not ours"):
        world.save()
    assert world.bucket.objects == before


def test_no_backup_is_published_without_a_partition(world):
    world.produce(world.groups[0], b"second")
    world.sources[0] = world.source(world.replicas[0], MemoryBucket())
    with pytest.raises(BackupError, match="same storage"):
        world.save()
    world.replicas[0].clear()
    with pytest.raises(BackupError, match="no leader of t-0"):
        world.save()
    assert world.archive.newest().number == 1


@pytest.mark.parametrize("compacted", [False, True])
def test_a_large_backup_ends_although_every_attempt_fails_and_gets_a_new_leader(compacted):
    limits = RemoteLimits(backup=BackupLimits(piece_bytes=3000, shared_bytes=3000, step_bytes=3000, progress_ms=0))
    with closing(World(2, limits=limits)) as world:
        for group in world.groups * 30:
            world.produce(group, bytes(3000))
        world.write()
        for leader in world.replicas[0].values() if compacted else ():
            leader.configure(TopicConfig.parse({"cleanup.policy": "compact"}, None, 8192))
            job = leader.group.log.sealed.rewrite_job(
                1, 30, SimpleNamespace(may_use_reserve=lambda: False, begin=len, payload=lambda _, data: data, is_outdated=lambda _: False)
            )
            while not job.step():
                pass
            assert job.complete()
        answer, attempts = world.sources[0].answer, 0

        async def failing(sender, payload):
            world.now_ms += 1
            if len(world.bucket.list(DATA)) >= 10 * attempts:
                raise ConnectionError("killed")
            return await answer(sender, payload)

        world.sources[0].answer = failing
        while world.archive.newest() is None:
            attempts += 1
            assert attempts < 12
            world.produce(world.groups[0], b"more")
            world.rounds[0] = world.elect(0)
            with suppress(BackupError):
                world.save()
        assert attempts > 5 and not world.bucket.list(PROGRESS)
        assert world.restored() == world.model


def test_a_log_with_other_entries_does_not_continue_the_backup(world):
    (group,) = world.groups
    with closing(World(1)) as other:
        other.bucket, other.archive, other.term, other.random = world.bucket, world.archive, 2, world.random
        other.replicas[0][group].group.term = 2
        other.sources, other.rounds = [other.source(other.replicas[0], world.bucket)], [other.elect(0)]
        other.produce(group, b"other")
        other.save()
        assert other.restored() == other.model


@pytest.mark.parametrize("after", [(2, 7, (5,)), (1, 8, (5,)), (1, 7, ()), None])
def test_a_cut_does_not_count_if_a_commit_was_decided_or_completed(after):
    standings = {"pause": (1, 7, (5,)), "resume": (1, 7, (5,))}

    async def ask(step):
        return {1: Response(standings={b"coordinator": standings[step]} if standings.get(step) else {})}

    assert asyncio.run(cut_cluster(ask, MetadataImage)).committed == (5,)
    standings["resume"] = after
    with pytest.raises(BackupError, match="were committed"):
        asyncio.run(cut_cluster(ask, MetadataImage))


def test_commits_go_on_if_the_leader_of_the_backup_is_lost():
    timers, ran = [], []
    gate = CommitGate(SimpleNamespace(call_later=lambda _, then: timers.append(then), call_soon=lambda then: then()))
    gate.close(1)
    gate.open()
    gate.close(1)
    gate.enter(lambda: ran.append(1))
    timers[0]()
    assert (ran, gate.running) == ([], 0)
    timers[1]()
    assert (ran, gate.running) == ([1], 1)


@pytest.mark.parametrize(("before", "now", "kept"), [("one", "one", True), ("one", "copy", False), ("", "", False)])
def test_a_node_with_a_new_address_keeps_the_prefix_if_it_has_the_same_directory(before, now, kept):
    first = Draft(MetadataImage(cluster_id="ab", brokers={1: BrokerImage(1, "old", 1, "")}), ControllerPolicy())
    ClaimPrefix("url", 1, "", "a", directory=before).execute(first)
    second = Draft(replace(first.image, brokers={1: BrokerImage(1, "new", 1, "")}), ControllerPolicy())
    with nullcontext() if kept else pytest.raises(KafkaError, match="other addresses"):
        ClaimPrefix("url", 1, "a", "b", directory=now).execute(second)
    with pytest.raises(KafkaError, match="has used it since"):
        ClaimPrefix("url", 1, "unknown", "c", directory=now).execute(second)


def test_a_prefix_stays_with_the_cluster_that_knows_its_token_and_has_kept_an_address():
    def claim(image, node, seen, token, force=False):
        draft = Draft(image, ControllerPolicy())
        ClaimPrefix("url", node, seen, token, force).execute(draft)
        return draft.image

    def at(image, *ports):
        return replace(image, brokers={node: BrokerImage(node, "", port, "") for node, port in enumerate(ports, 1)})

    copy = claim(at(MetadataImage(cluster_id="ab"), 10, 20), 1, "", "a")
    original = claim(copy, 1, "a", "b")
    for failed_write in range(200):
        original = claim(original, 1, "b", str(failed_write))
    with pytest.raises(KafkaError, match="has used it since"):
        claim(copy, 1, "b", "c")
    with pytest.raises(KafkaError, match="other addresses"):
        claim(at(original, 11, 21), 2, "b", "c")
    moved = claim(claim(at(original, 11, 20), 2, "b", "c"), 1, "c", "d")
    assert moved.prefixes["url"].history == copy.prefixes["url"].history != claim(copy, 1, "d", "e", True).prefixes["url"].history
