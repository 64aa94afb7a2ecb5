"""Whole nodes tier their topics while they are killed and partitions move. The bucket delays requests, fails them, and loses replies."""

import asyncio
from dataclasses import replace
from functools import partial

import pytest

from broker.config import RemoteConfig
from broker.metadata.operations.operations import ConfigChange, SetConfigs
from broker.metadata.tasks import REASSIGN
from broker.node.parts import prefix
from broker.remote.bucket import BucketError, MissingObject, Stored
from broker.tiering import leader, objects, service, store
from tests.simulation.invariants import Broken
from tests.simulation.scheduler import SECOND_US
from tests.simulation.test_tasks import SEEDS
from tests.simulation.test_undelete import Mistakes
from tests.simulation.whole.cluster import TOPICS
from tests.simulation.whole.process import WALL_MS
from tests.simulation.workload import decode_values


class SimBucket:
    def __init__(self, random):
        self.random, self.objects, self.failure_rate, self.requests = random, {}, 0.1, []
        self.hangs = False

    def _maybe_fail(self):
        if self.random.random() < self.failure_rate:
            raise BucketError("timeout")

    def put(self, name, data):
        self._maybe_fail()
        assert self.objects.setdefault(name, data) == data
        self._maybe_fail()

    def create(self, name, data):
        self._maybe_fail()
        created = self.objects.setdefault(name, data) == data
        self._maybe_fail()
        return created

    def get(self, name, start=0, end=None):
        self._maybe_fail()
        if name not in self.objects:
            raise MissingObject(name)
        return self.objects[name][start:end]

    def list(self, folder):
        self._maybe_fail()
        return [Stored(name, 0, 0) for name in sorted(self.objects) if name.startswith(folder.rstrip("/") + "/")]

    def folders(self, folder):
        return sorted({one.name.removeprefix(f"{folder}/").partition("/")[0] for one in self.list(folder)})

    def delete(self, names):
        for name in names:
            self.objects.pop(name, None)
            self._maybe_fail()

    async def on_thread(self, work):
        self.requests.append(work)
        while self.hangs:
            await asyncio.sleep(1)
        slow = self.random.random() < self.failure_rate / 2
        await asyncio.sleep(self.random.uniform(0, 3 if slow else 0.002))
        found = work()
        await asyncio.sleep(self.random.uniform(0, 3 if slow else 0.002))
        return found


class Tiers(Mistakes):
    def __init__(self, seed, patch):
        super().__init__(2 * seed)  # odd seeds have compacted topics
        self.bucket = SimBucket(self.random)
        self.cluster.pace_us = 700_000
        patch.setattr(store, "open_bucket", lambda _: self.bucket)
        patch.setattr(store.Store, "on_thread", self.bucket.on_thread)
        patch.setattr(objects, "BLOCK_BYTES", 2_000)
        patch.setattr(leader, "OBJECT_BYTES", 4_000)
        patch.setattr(leader, "FANOUT", 2)
        patch.setattr(prefix, "LEASE_MS", 4_000)
        patch.setattr(leader, "VERSIONS_PER_FOLDER", 10)
        patch.setattr(leader, "DELETES_MAX", 5)
        often = {"log.retention.check.interval.ms": "1000", "auto.leader.rebalance.enable": "false"}  # a new leader loads indexes
        for process in self.cluster.nodes.values():
            process.configure = lambda config: replace(config, remote=RemoteConfig(url="file:///simulated"), kafka={**config.kafka, **often})

    def run(self, story=None):
        cluster = self.cluster
        self.scheduler.after_event = cluster.invariants.after_event
        try:
            for process in cluster.nodes.values():
                process.start()
            for name in TOPICS:
                cluster.administrator.create(name, 1)
            self._wait("all topics and nodes", lambda: len(cluster.topics) == len(TOPICS) and all(one.serving for one in cluster.nodes.values()))
            (story or self.kills)()
        finally:
            for process in cluster.nodes.values():
                process.clock.alive = False

    def kills(self):
        cluster = self.cluster
        self._keep(3_600_000)
        self._set({"remote.storage.enable": "true", "local.retention.ms": "500", "segment.ms": "2000", "file.delete.delay.ms": "0"})
        self.kill_until_us = self.scheduler.now_us + 25 * SECOND_US
        self._kill_sometimes()
        self.scheduler.run_until(self.kill_until_us)
        self._carry_out(REASSIGN)
        producers = self._delete("remade")
        self._pause()
        self._restore("remade", producers)
        self.kill_until_us = self.bucket.failure_rate = 0
        cluster._heal()
        self._until(lambda one: one.local_start_offset == one.high_watermark)
        cluster.check_records()
        self._check_lookups()
        self._check_retention()

    def outage(self):
        """All workers hang, and only then do the disks fill up."""
        self.bucket.failure_rate = 0
        self._set({"remote.storage.enable": "true"})
        self._until(lambda one: one.config.tiered)
        for (producer,) in self.cluster.topics.values():
            process = self.cluster.leader_for_clients(producer.group)
            assert [self._list_offset(process, process.partitions[producer.group], which) for which in (-5, -6)] == [-1, 0]
        self._set({"segment.ms": "1000"})
        self._until(lambda one: one.tier.end_offset)
        self.scheduler.run_until(self.scheduler.now_us + 2 * SECOND_US)
        self.bucket.hangs = True
        self._wait("a warning", lambda: any(service.BEHIND in process.node.base.troubles.shown() for process in self._serving()))
        for process in self._serving():
            process.member.tiering.short_of_disk = lambda: self.cluster.nodes
        self._until(lambda one: one.local_start_offset == one.tier.end_offset < one.high_watermark)
        self.bucket.hangs = False
        self.cluster._heal()
        self.cluster.check_records()

    def _set(self, settings):
        for name in TOPICS:
            done = partial(lambda name: settings.items() <= self._image().topics[name].configs.items(), name)
            self._ask(SetConfigs(2, name, tuple(ConfigChange(*one) for one in settings.items())), done)
            self._wait("the settings", done)

    def _terms(self):
        return [one.leader_epoch for process in self._serving() for one in process.partitions.values()]

    def _until(self, condition):
        self._wait("the tiers", lambda: all(condition(one) for process in self._serving() for one in process.partitions.values()))

    def _list_offset(self, process, partition, timestamp):
        answers = []
        process.clock.run(lambda: partition.list_offset(timestamp, -1, False, lambda *answer: answers.append(answer)))
        self._wait("an offset", lambda: answers)
        return answers[0][2]

    def _check_lookups(self):
        for (producer,) in self.cluster.topics.values():
            process = self.cluster.leader_for_clients(producer.group)
            partition = process.partitions[producer.group]
            end = partition.high_watermark
            found = [self._list_offset(process, partition, timestamp) for timestamp in (WALL_MS, 2 * WALL_MS, -2, -3, -4, -5, -6)]
            assert found == [0, -1, 0, end - len(producer.values), end, end - 1, end]
            for offset in range(0, end, 7):
                epoch = int.from_bytes(b"".join(self.cluster._read_at(producer, offset).chunks)[12:16])
                if not partition.end_of_epoch(-1, epoch - 1)[2] <= offset < partition.end_of_epoch(-1, epoch)[2]:
                    raise Broken(f"WrongEpoch: offset {offset} has epoch {epoch}, but the leader knows {partition.epochs()}")

    def _check_retention(self):
        self._set({"retention.bytes": "8000"})
        self._until(lambda one: 0 < one.log_start_offset == one.tier.swept_offset)
        for (producer,) in self.cluster.topics.values():
            offset, size = self.cluster._read_at(producer, producer.sent).log_start_offset, 0
            while offset < producer.sent:
                found = self.cluster._read_at(producer, offset)
                offset, size = offset + len(list(decode_values(found.chunks))), size + found.size
            assert 8_000 <= size < 11_000
        self.scheduler.run_until(self.scheduler.now_us + 1000 * prefix.LEASE_MS + SECOND_US)  # the last owner records
        terms = self._terms()
        self.bucket.requests.clear()
        self.scheduler.run_until(self.scheduler.now_us + 5 * SECOND_US)
        assert not self.bucket.requests, f"terms before and after: {terms}, {self._terms()}"
        self._set({"retention.ms": "1"})
        self._until(lambda one: one.tier.swept_offset == one.high_watermark)
        if left := [name for name in self.bucket.objects if objects.parse_name(name)]:
            raise Broken(f"LeftBehind: {left}")


@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", range(1, SEEDS + 1))
def test_every_record_is_read_from_the_bucket(seed, monkeypatch):
    tiers = Tiers(seed, monkeypatch)
    tiers.run()
    assert tiers.cluster.counts["killed"]


def test_full_disks_are_freed_while_the_bucket_hangs(monkeypatch):
    monkeypatch.setattr(service, "WORKERS", 1)
    monkeypatch.setattr(service, "BEHIND_MS", 3_000)
    tiers = Tiers(1, monkeypatch)
    tiers.run(tiers.outage)


async def put_without_checking(self, name, data):
    await asyncio.gather(self.call(lambda bucket: bucket.put(name, data)), return_exceptions=True)


async def all_old_objects(_store, names, tier, *_):
    return [name for name in names if objects.parse_name(name)[2] < tier.end_offset]


async def release_without_epochs(self, offset):
    await self._commit(local_start_offset=offset)


async def sweep_up_to_the_disks(self, _offset, sweep=leader.TierLeader.sweep):
    return await sweep(self, self.partition.local_start_offset)


async def expire_all_uploaded(self, _now_ms):
    return self.partition.tier.end_offset


MUTANTS = {
    "objects above the log start deleted": (leader.TierLeader, "sweep", sweep_up_to_the_disks),
    "local retention taken for retention": (leader.TierLeader, "expired_offset", expire_all_uploaded),
    "expired objects left behind": (leader, "parse_name", lambda _: None),
    "commit of a failed upload": (store.Store, "put", put_without_checking),
    "release before the upload": (service, "releasable", lambda partition, *_: partition.high_watermark),
    "live objects taken for orphans": (leader, "orphans", all_old_objects),
    "epochs forgotten": (leader.TierLeader, "release", release_without_epochs),
}


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("mutant", MUTANTS)
def test_a_broken_rule_is_found(mutant, monkeypatch):
    monkeypatch.setattr(*MUTANTS[mutant])
    with pytest.raises(Broken):
        Tiers(1, monkeypatch).run()
