"""Restores with lost objects, and backups while a partition has no leader."""

import random
import re
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import msgspec
import pytest

from broker.backup import rounds
from broker.backup.archive import DATA, MANIFESTS, BackupError, Damaged
from broker.backup.restore.cluster.losses import Losses
from broker.backup.restore.nodes.deciding import choose
from broker.backup.restore.nodes.report import describe
from broker.coordinator.groups.records import StoredOffset
from broker.coordinator.groups.state import GroupEntry, GroupsState
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC
from broker.metadata.builder import topic_image
from broker.metadata.records import PartitionSpec, PrefixClaimed, TopicCreated
from broker.remote.bucket import BucketError
from broker.remote.limits import DEFAULT_LIMITS
from chronik._kafka.records.batch import TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.control import Marker, marker_batch
from chronik._kafka.records.reader import Record
from tests.support.backups import KEPT_MS, World, verified
from tests.support.restored import restored
from wal.entry import EntryKind


@pytest.fixture
def world(monkeypatch):
    """It has a group, and `commit` moves that to the ends of all partitions."""
    monkeypatch.setattr(rounds, "AGAIN_S", 0)
    with closing(World(3)) as world:
        topic = topic_image(TopicCreated(GROUPS_TOPIC, b"g" * 16, (PartitionSpec((1,)),)))
        world.image = replace(world.image, topics={GROUPS_TOPIC: topic, **world.image.topics})
        group, state, entry = topic.partitions[0].group_id, GroupsState(), GroupEntry()
        state.entries["billing"], log = entry, SimpleNamespace(applied_index=0)
        world.replicas[0][group] = SimpleNamespace(
            topic=GROUPS_TOPIC,
            group_id=group,
            group=log,
            observer=state,
            leader_epoch=1,
            log_start_offset=0,
            high_watermark=0,
            tier=SimpleNamespace(end_offset=0, spans=()),
            config=SimpleNamespace(restoring=False),
            leadership=lambda: (True, True),
            index=0,
        )

        def commit():
            log.applied_index, entry.encoded = log.applied_index + 1, None
            for number, one in enumerate(world.groups):
                entry.put("t", number, StoredOffset(max(world.model[one], default=-1) + 1, 1, "", 1))

        world.commit = commit
        yield world


def report_of(world, allowed=True):
    manifest, skipped = choose(world.archive, None, allowed)
    found = restored(world.archive, manifest, losses := Losses(allowed))
    return found, describe(manifest, set(), False, losses.lines, skipped)


def write_all(world):
    for group in world.groups:
        world.produce(group, b"value")
    world.commit()


def test_exactly_the_named_offsets_are_lost_and_no_group_is_ahead(world):
    rng = random.Random(1)
    for step in range(14):
        for _ in range(8):
            world.produce(rng.choice(world.groups), rng.randbytes(rng.randrange(3000)))
        if step in (6, 10):
            world.delete(world.groups[1], sorted(world.model[world.groups[1]])[-3])
            world.write()
        world.commit()
        world.save()
    manifest, whole = world.archive.newest(), dict(world.bucket.objects)
    assert manifest.chains[world.groups[1]].start and "Complete" in report_of(world)[1]
    for name in sorted(manifest.object_names()):
        world.bucket.objects = dict(whole)
        if rng.random() < 0.5:
            del world.bucket.objects[name]
        else:
            world.bucket.objects[name] = bytes(len(whole[name]) // 2)
        with pytest.raises(Damaged, match=name):
            report_of(world, False)
        found, report = report_of(world)
        assert name in report and "Complete" not in report and "No transaction is torn" not in report
        for number, group in enumerate(world.groups):
            ranges = re.findall(rf"t-{number}: offsets (\d+) to (\d+) are lost", report)
            lost = {offset for first, last in ranges for offset in range(int(first), int(last) + 1)}
            assert lost <= world.model[group].keys() and (not lost or name in manifest.chains[group].object_names())
            assert found.records[group] == {offset: value for offset, value in world.model[group].items() if offset not in lost}
            assert found.offsets["billing", "t", number] <= max(found.records[group], default=found.starts[group] - 1) + 1


def test_a_transaction_whose_end_is_lost_is_aborted_and_named(world):
    group = world.groups[0]
    world.produce(group, b"plain")
    world.append(
        group, EntryKind.DATA, bytes(build_batch([Record(0, 1, b"", b"x")], producer=(7, 0, 0), base_offset=1, attributes=TRANSACTIONAL_BIT))
    )
    world.save()
    world.append(group, EntryKind.DATA, (2).to_bytes(8) + marker_batch(Marker(7, 0, 1, False), 1)[8:])
    world.save()
    world.bucket.delete([world.bucket.list(DATA)[-1].name])
    manifest = world.archive.newest()
    found = restored(world.archive, msgspec.structs.replace(manifest, committed=(7,)), losses := Losses(True))
    assert found.records[group] == {0: b"plain"} and any("begins at offset 1 is aborted" in line for line in losses.lines)


def test_a_bucket_that_does_not_answer_is_no_loss(world):
    write_all(world)
    world.save()
    manifest = world.archive.newest()

    def away(*_):
        raise BucketError("timed out")

    world.bucket.get = away
    with pytest.raises(BackupError, match="timed out"):
        restored(world.archive, manifest, Losses(True))


def test_the_backup_before_a_damaged_manifest_is_used_only_on_request(world):
    for _ in range(2):
        write_all(world)
        world.save()
    world.bucket.objects[name := world.bucket.list(MANIFESTS)[-1].name] = b"damaged"
    with pytest.raises(Damaged, match=name):
        report_of(world, False)
    found, report = report_of(world)
    assert found.records[world.groups[0]] == {0: b"value"} and name in report and "Complete" not in report


def without_leader(world):
    write_all(world)
    world.save()
    write_all(world)
    leader = world.replicas[0].pop(world.groups[0])
    with pytest.raises(BackupError, match="no leader of t-0"):
        world.save()
    return leader


def test_the_backup_goes_on_without_a_partition_that_has_no_leader(world):
    leader, (alone, other, _) = without_leader(world), world.groups
    for _ in range(4):
        world.produce(other, b"later")
        world.save(after_ms=KEPT_MS)
        assert world.rounds[0].stale == ["t-0"] and world.rounds[0].complete_ms == 1
    world.rounds[0] = world.elect(0)
    world.produce(other, b"last")
    world.save()
    assert world.rounds[0].stale == ["t-0"] and world.rounds[0].complete_ms == 1
    found, report = report_of(world, False)
    assert (found.records[alone], found.records[other], found.offsets["billing", "t", 0]) == ({0: b"value"}, world.model[other], 1)
    assert "t-0 had no leader" in report and "offsets from 1 on" in report and "may be torn" in report and "Complete" not in report

    world.replicas[0][alone] = leader
    world.save()
    found, report = report_of(world, False)
    assert found.records[alone] == world.model[alone] and found.offsets["billing", "t", 0] == 2 and "Complete" in report
    assert not world.rounds[0].stale and world.rounds[0].complete_ms == world.now_ms


def test_a_lost_object_of_a_partition_without_a_leader_is_replaced_when_it_returns(world):
    leader = without_leader(world)
    world.bucket.delete([world.bucket.list(DATA)[0].name])
    assert verified(world)
    world.save(after_ms=DEFAULT_LIMITS.backup.leaderless_ms)
    assert world.rounds[0].unusable and report_of(world)[0].records[world.groups[1]] == world.model[world.groups[1]]
    world.replicas[0][world.groups[0]] = leader
    world.save()
    assert not world.rounds[0].unusable and report_of(world, False)[0].records[world.groups[0]] == world.model[world.groups[0]]


def test_the_first_backup_after_a_takeover_needs_every_partition(world):
    without_leader(world)
    world.image = replace(world.image, prefixes={(url := world.rounds[0]._store.url): PrefixClaimed(url, "ab" * 16, "new", ())})
    with pytest.raises(BackupError, match="no leader of t-0"):
        world.save(after_ms=KEPT_MS)
