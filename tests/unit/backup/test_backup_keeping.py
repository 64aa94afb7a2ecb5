"""How long backups are kept, what they cost, and when erased records leave the bucket."""

import asyncio
import random
from bisect import bisect_right
from contextlib import closing, suppress
from dataclasses import replace
from types import SimpleNamespace

import msgspec
import pytest

from broker.backup import rounds
from broker.backup.archive import DATA, LABELS, MANIFESTS, Backup, BackupError, Chain, Manifest, OwnedArchive, manifest_name
from broker.backup.keeping import CLOCK_AHEAD_MS_MAX, check_clock, kept_numbers
from broker.backup.pinning import PinReader
from broker.backup.source import Response
from broker.io.ages import Ages
from broker.metadata.image import TrashedTopic
from broker.metadata.records import PrefixClaimed
from broker.partition.partition import TopicConfig
from broker.remote.bucket import BucketError
from broker.remote.limits import DEFAULT_LIMITS, BackupLimits, RemoteLimits
from broker.remote.pins import NOTHING
from broker.remote.spans import Span
from tests.support.backups import DAY_MS, World
from tests.support.buckets import MemoryBucket
from tests.support.restored import restored

pytestmark = pytest.mark.medium

MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS
SECRET = b"an address that had to be erased"


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch):
    monkeypatch.setattr(rounds, "AGAIN_S", 0)


def kept(backups, keep_ms, history_ms=0):
    numbers = kept_numbers(backups, keep_ms, history_ms, DEFAULT_LIMITS.backup)
    return [one for one in backups if one.number in numbers]


def take_over(world, history, keep_ms):
    url = world.bucket.url
    world.image = replace(world.image, prefixes={url: PrefixClaimed(url, "ab" * 16, history, ())})
    world.keep_ms = keep_ms
    world.rounds[0] = world.elect(0)


def has_secret(world):
    return any(SECRET in data for data in world.bucket.objects.values())


@pytest.mark.parametrize(("keep_ms", "count_max"), [(10 * MINUTE_MS, 8), (DAY_MS, 40), (7 * DAY_MS, 70)])
def test_each_time_within_backup_keep_has_a_backup_that_is_close_to_it(keep_ms, count_max):
    backups = []
    for number in range(1, 9 * 24 * 12):
        now_ms = number * 5 * MINUTE_MS + 7
        backups = kept([*backups, Backup(number, now_ms, history=1)], keep_ms)
        assert len(backups) <= count_max
    times = [one.time_ms for one in backups]
    for age_ms in range(0, keep_ms + 1, MINUTE_MS):
        at = bisect_right(times, now_ms - age_ms)
        gap_ms = 5 * MINUTE_MS if age_ms < HOUR_MS else HOUR_MS if age_ms < 47 * HOUR_MS else DAY_MS
        assert at and now_ms - age_ms - times[at - 1] < gap_ms
    assert times[1] > now_ms - keep_ms


def test_a_requested_backup_is_not_thinned_out_but_expires():
    backups = [Backup(number, number * 20 * MINUTE_MS, history=1, requested=number == 4) for number in range(100)]
    assert [one.number for one in kept(backups[:20], DAY_MS)][:4] == [0, 3, 4, 6]
    assert 4 not in [one.number for one in kept(backups, DAY_MS)]


@pytest.mark.parametrize(("old_keep_ms", "new_keep_ms"), [(7 * DAY_MS, HOUR_MS), (0, 7 * DAY_MS), (7 * DAY_MS, 7 * DAY_MS)])
def test_backups_from_before_a_takeover_get_the_longer_time_from_the_takeover_on(old_keep_ms, new_keep_ms):
    earlier = [Backup(number, number * MINUTE_MS, keep_ms=old_keep_ms, history=1) for number in range(100)]
    for days, expected in ((0, earlier), (6.9, earlier), (7, [])):
        newest = Backup(100, int((30 + days) * DAY_MS), keep_ms=new_keep_ms, history=2)
        assert kept([*earlier, newest], new_keep_ms, 30 * DAY_MS) == [*expected, newest]


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 4))])
def test_every_kept_backup_restores_its_moment(seed):
    rng = random.Random(seed)
    limits = RemoteLimits(backup=BackupLimits(piece_bytes=8000, shared_bytes=4000, step_bytes=20_000, small_pieces_max=3))
    models = {}
    with closing(World(3, limits=limits, keep_ms=5 * HOUR_MS)) as world:
        for step in range(1, 121):
            for _ in range(rng.randrange(3)):
                world.produce(rng.choice(world.groups), rng.randbytes(rng.choice((10, 500, 3000))))
            if rng.random() < 0.1 and world.model[group := rng.choice(world.groups)]:
                world.delete(group, rng.choice(list(world.model[group])) + 1)
                world.write()
            if rng.random() < 0.02:
                take_over(world, str(step), rng.choice((2 * HOUR_MS, 5 * HOUR_MS)))
            if rng.random() < 0.1:
                world.rounds[0] = world.elect(0)
            world.bucket.fails_at = world.bucket.requests + rng.randrange(100)
            with suppress(BackupError, BucketError):
                world.save(after_ms=rng.choice((1, 10 * MINUTE_MS, 25 * MINUTE_MS)), requested=rng.random() < 0.05)
            world.bucket.fails_at = 0
            models[world.now_ms] = {group: dict(values) for group, values in world.model.items()}
            manifests = [world.archive.manifest(one.number) for one in world.archive.backups()]
            assert all(one.object_names() <= world.bucket.objects.keys() for one in manifests)
            for manifest in manifests if step % 60 == 0 else ():
                assert restored(world.archive, world.archive.at(manifest.time_ms)).records == models[manifest.time_ms]
        assert manifests[0].number > 50 and manifests[0].time_ms <= manifests[-1].time_ms - world.keep_ms


def test_kept_backups_hold_each_record_once():
    with closing(World(2, keep_ms=DAY_MS)) as world:
        for _ in range(12 * 10):
            for group in world.groups:
                world.produce(group, bytes(1000))
            world.save(after_ms=6 * MINUTE_MS)
        world.save(after_ms=HOUR_MS)
        world.save(after_ms=HOUR_MS)
        assert len(world.archive.backups()) == 15
        assert sum(len(data) for name, data in world.bucket.objects.items() if name.startswith(DATA)) == world.archive.newest().size_bytes()


def delete_topic(world):
    topic = world.image.topics["t"]
    world.image = replace(world.image, version=2, topics={"t": replace(topic, partitions=topic.partitions[:1])})
    del world.model[world.groups[1]]


def delete_records(world):
    world.delete(world.groups[1], 9)
    world.write()


def compact(world):
    leader = world.replicas[0][world.groups[1]]
    leader.configure(TopicConfig.parse({"cleanup.policy": "compact"}, None, 8192))
    rule = SimpleNamespace(
        may_use_reserve=lambda: False, begin=len, payload=lambda offset, payload: payload if offset else b"", is_outdated=lambda _: False
    )
    job = leader.group.log.sealed.rewrite_job(1, 12, rule)
    while not job.step():
        pass
    assert job.complete()
    del world.model[world.groups[1]][0]


@pytest.mark.parametrize(
    ("erase", "shared_bytes", "hours"),
    [(delete_topic, 1 << 20, 27), (delete_records, 1 << 20, 27), (compact, 1 << 20, 27), (compact, 20_000, 51)],
)
def test_an_erased_record_leaves_the_bucket_although_its_partition_is_idle_and_shared_an_object(erase, shared_bytes, hours):
    with closing(World(2, limits=RemoteLimits(backup=BackupLimits(shared_bytes=shared_bytes)), keep_ms=DAY_MS)) as world:
        world.save()
        world.produce(world.groups[0], b"stays for ever")
        world.produce(world.groups[1], SECRET)
        world.save()
        assert len(world.bucket.list(DATA)) == 1
        for _ in range(12):
            world.produce(world.groups[1], bytes(3000))
        world.write()
        world.save(after_ms=HOUR_MS)
        before = world.now_ms
        erase(world)
        for hour in range(hours):
            if hour == 23:
                assert restored(world.archive, world.archive.at(before)).records[world.groups[1]][0] == SECRET
            world.save(after_ms=HOUR_MS)
        assert not has_secret(world)
        assert world.restored() == world.model


def test_a_shared_piece_that_compaction_has_changed_is_settled_from_the_bucket_or_saved_again():
    for is_lost in (False, True):
        with closing(World(2, limits=RemoteLimits(backup=BackupLimits(shared_bytes=20_000)), keep_ms=DAY_MS)) as world:
            world.save()
            world.produce(world.groups[1], SECRET)
            world.save()
            (shared,) = world.bucket.list(DATA)
            for _ in range(12):
                world.produce(world.groups[1], bytes(3000))
            world.write()
            world.save()
            compact(world)
            if is_lost:
                world.bucket.delete([shared.name])
            world.save(after_ms=HOUR_MS)
            assert shared.name not in world.archive.newest().object_names()
            assert world.restored()[world.groups[1]] == world.model[world.groups[1]] | ({} if is_lost else {0: SECRET})


@pytest.fixture
def world():
    """Its first backup has a record that no later one has."""
    with closing(World(2)) as world:
        world.produce(world.groups[1], SECRET)
        world.save()
        delete_topic(world)
        world.produce(world.groups[0], b"kept")
        world.save()
        yield world


def pass_hours(world):
    for _ in range(4):
        with suppress(BucketError):
            world.save(after_ms=HOUR_MS)


def test_a_backup_stays_while_a_restore_reads_it(world):
    world.in_use.add(1)
    pass_hours(world)
    assert restored(world.archive, world.archive.manifest(1)).records[world.groups[1]] == {0: SECRET}
    world.in_use.clear()
    pass_hours(world)
    assert not has_secret(world)


def test_a_locked_manifest_keeps_its_objects_and_stops_no_other_deletion(world):
    delete = world.bucket.delete

    def refusing(names):
        delete([name for name in names if name != manifest_name(1)])
        if manifest_name(1) in names:
            raise BucketError("locked")

    world.bucket.delete = refusing
    pass_hours(world)
    with pytest.raises(BucketError, match="locked"):
        world.save(after_ms=HOUR_MS)
    assert [one.number for one in world.archive.backups()] == [1, 6, 7] and len(world.bucket.list(LABELS)) == 3
    assert restored(world.archive, world.archive.manifest(1)).records[world.groups[1]] == {0: SECRET}


def test_nothing_is_collected_while_the_newest_backup_lacks_an_object(world):
    world.save(after_ms=HOUR_MS - world.now_ms)
    world.bucket.delete(world.archive.newest().object_names())
    pass_hours(world)
    assert has_secret(world)
    asyncio.run(world.checker().check())
    pass_hours(world)
    assert not has_secret(world) and world.restored() == world.model


@pytest.mark.parametrize("loses_reply", [False, True])
def test_a_former_controller_that_publishes_under_a_collected_number_costs_no_object(loses_reply):
    with closing(World(1, keep_ms=DAY_MS)) as world:
        world.save()
        world.produce(world.groups[0], b"thinned out")
        world.save()
        former = world.elect(0)
        asyncio.run(former.load())
        world.produce(world.groups[0], bytes(2 << 20))
        world.save()
        pass_hours(world)
        create = world.bucket.create

        def creating(name, data):
            if loses_reply and name == manifest_name(3):
                world.bucket.fails_at = world.bucket.requests + 1
            return create(name, data)

        world.bucket.create = creating
        with pytest.raises((BackupError, BucketError), match=r"newer backup|lost reply"):
            asyncio.run(former.run(requested=True))
        world.save(after_ms=HOUR_MS)
        assert world.restored() == world.model
        assert (manifest_name(3) in world.bucket.objects) == loses_reply


def test_a_check_names_an_older_backup_that_lacks_an_object_until_it_is_back(world):
    (name,) = world.archive.manifest(1).object_names()
    data = world.bucket.objects.pop(name)
    checker = world.checker()
    asyncio.run(checker.check())
    assert checker.faults == {1: f"{name} is missing"} and not world.rounds[0].unusable
    world.bucket.objects[name] = data
    asyncio.run(checker.check())
    assert checker.faults == {}


def test_one_request_notices_an_emptied_prefix_and_the_next_round_fills_it(world):
    checker = world.checker()
    before = world.bucket.requests
    assert not asyncio.run(checker.probe()) and world.bucket.requests == before + 1
    world.bucket.objects.clear()
    assert asyncio.run(checker.probe()) and world.rounds[0].unusable
    world.save()
    assert not world.rounds[0].unusable and world.restored() == world.model


def test_a_lower_backup_keep_acts_on_the_backups_of_the_same_history(world):
    world.keep_ms = MINUTE_MS
    world.rounds[0] = world.elect(0)
    for _ in range(12):
        world.save(after_ms=MINUTE_MS)
    assert not has_secret(world) and len(world.bucket.list(MANIFESTS)) <= 3


A, B = b"a" * 20, b"b" * 20
SPANS = (Span(1, 0, 100, 0, 0, 0, "url", "name", 0, 1, 0),)


@pytest.fixture
def pinning():
    """Topic B is only in the middle. The last history has gone back to lower offsets, and to a shorter backup_keep."""
    archive = OwnedArchive(MemoryBucket())
    backups = [("old", {A: 10}), ("old", {A: 20}), ("old", {A: 30, B: 5}), ("old", {A: 40, B: 6}), ("old", {A: 50}), ("new", {A: 20})]
    for number, (history, starts) in enumerate(backups, 1):
        chains = {group: Chain(1, 1, log_start_offset=start, spans=SPANS) for group, start in starts.items()}
        archive.publish(Manifest(number, "origin", history, number, 1, b"", chains, keep_ms=1000 if history == "old" else 10))
    return archive


@pytest.mark.parametrize(("spans", "is_in_trash", "is_saved"), [(SPANS, False, False), (SPANS, True, True), ((), False, True)])
def test_no_backup_points_to_the_objects_of_a_topic_that_was_deleted_during_its_round(world, spans, is_in_trash, is_saved):
    topic = world.image.topics["t"]
    world.image = replace(world.image, topics_by_id={topic.topic_id: topic})
    source = world.sources[0]
    answer = source.answer

    async def save_and_delete(sender, payload):
        response = msgspec.msgpack.decode(await answer(sender, payload), type=Response)
        if response.done:
            response.chains = {group: msgspec.structs.replace(chain, spans=spans) for group, chain in response.chains.items()}
            trash = {topic.topic_id: TrashedTopic(topic, world.now_ms)} if is_in_trash else {}
            world.image = replace(world.image, version=3, topics={}, topics_by_id={}, trash=trash)
            world.replicas[0].clear()
        return msgspec.msgpack.encode(response)

    source.answer = save_and_delete
    world.produce(world.groups[0], b"new")
    world.save()
    newest = world.archive.newest()
    assert (newest.number, bool(newest.chains)) == (3, is_saved)


def test_all_kept_backups_pin_and_few_manifests_are_read(pinning):
    reader = PinReader(True, DAY_MS, lambda: Ages(1 << 50))
    before = pinning.bucket.requests
    pinned = reader.read(pinning.bucket)
    assert pinned.offsets == {A: 10, B: 5} and len(pinned.histories) == 2
    assert pinning.bucket.requests == before + 2 + 4
    pinning.bucket.delete([manifest_name(1), manifest_name(3)])
    assert reader.read(pinning.bucket).offsets == {A: 20, B: 6}


def test_a_chain_of_the_last_release_pins_although_it_names_no_tiered_object(pinning):
    chain = msgspec.msgpack.decode(msgspec.msgpack.encode([1, 1, None, [], 3, 0, 0]), type=Chain)
    for number, chains in ((7, {A: chain}), (8, {})):
        pinning.publish(Manifest(number, "origin", "other", number, 1, b"", chains))
    assert PinReader(True, DAY_MS, lambda: Ages(0)).read(pinning.bucket).offsets[A] == 3


def test_the_pins_of_a_cluster_without_backups_end_with_the_longest_backup_keep(pinning):
    clock = SimpleNamespace(now_ms=DAY_MS)
    reader = PinReader(False, 1, lambda: Ages(clock.now_ms))
    clock.now_ms += 999
    assert reader.read(pinning.bucket).offsets == {A: 10, B: 5}
    clock.now_ms += 1
    assert reader.read(pinning.bucket) == NOTHING


def test_a_check_samples_the_checksums_in_turn(world):
    (name,) = world.archive.newest().object_names()
    world.bucket.objects[name] = bytes(len(world.bucket.objects[name]))
    asyncio.run(world.checker().check())
    assert world.rounds[0].unusable == {name}
    world.save()
    assert not world.rounds[0].unusable and world.restored() == world.model


def test_a_clock_far_ahead_of_the_others_stops_the_collection():
    check_clock(DAY_MS + CLOCK_AHEAD_MS_MAX, DAY_MS)
    with pytest.raises(BackupError, match="not known"):
        check_clock(DAY_MS, 0)
    with pytest.raises(BackupError, match="1440 minutes ahead"):
        check_clock(2 * DAY_MS, DAY_MS)
