"""Whole nodes make backups while they are killed, partitions move, and transactions run. The bucket delays requests, fails them, and loses replies.

Each manifest that appears is restored and compared with what the clients were told. `CHRONIK_SIM_TASK_SEEDS` sets how many seeds run (1).
"""

import asyncio
import copy
from dataclasses import replace

import pytest

from broker.backup import archive, cutting, needs, rounds, saving
from broker.backup.archive import MANIFESTS, Archive, BackupError
from broker.config import RemoteConfig
from broker.coordinator.transactions.gate import CommitGate
from broker.coordinator.transactions.markers import MarkerSender
from broker.metadata.operations.operations import ConfigChange, NewTopic, SetConfigs
from broker.metadata.operations.prefixes import ClaimPrefix
from broker.node.parts import prefix
from broker.node.parts.backups import BEHIND
from broker.node.parts.prefix import NOT_OWNER, Prefix
from broker.remote.bucket import BucketError
from broker.tiering import service
from tests.restored import restored
from tests.simulation.invariants import Broken
from tests.simulation.ledger_job import GROUP, LEDGER, LedgerJob
from tests.simulation.scheduler import SECOND_US
from tests.simulation.test_tasks import SEEDS
from tests.simulation.test_tiering import Tiers
from tests.simulation.whole.cluster import TOPICS
from tests.simulation.whole.process import WALL_MS

ROUTE = MarkerSender._route
BROKERS = {
    "log.retention.check.interval.ms": "1000",
    "log.cleaner.backoff.ms": "500",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
}
SETTINGS = {
    "moved": {"remote.storage.enable": "true", "local.retention.ms": "500", "segment.ms": "1000", "file.delete.delay.ms": "0"},
    "remade": {"remote.storage.enable": "true", "segment.ms": "1000"},
    "both": {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01", "segment.ms": "1000"},
}


class Backups(Tiers):
    """`ends`: the acknowledged end of each partition at some times. `checked`: the numbers of the manifests that were restored."""

    def __init__(self, seed, patch):
        super().__init__(seed, patch)
        self.bucket.url, self.bucket.failure_rate, self.archive = "file:///simulated", 0.02, Archive(self.bucket)
        self.cluster.pace_us = 900_000
        self.jobs, self.producers, self.ends, self.checked = [], [], [], set()
        for module, sizes in (
            (saving, {"READ_BYTES": 6_000, "SHARED_BYTES": 4_000, "STEP_BYTES": 12_000}),
            (rounds, {"KEPT_MS": 4_000, "PROGRESS_MS": 500, "SAVE_TIMEOUT_MS": 20_000}),
            (service, {"TOPIC_SWEEP_MS": 3_000}),
            (needs, {"FRESH_MS": 500}),
            (RemoteConfig, {"kept_for_backups_ms": 1_000}),
        ):
            for name, value in sizes.items():
                patch.setattr(module, name, value)
        patch.setattr(rounds, "cut_cluster", self._cut_amid_commits)
        patch.setattr(MarkerSender, "_route", self._delaying(ROUTE))
        self.cluster.is_compacted = lambda group: self._image().topics_by_id.get(group[:16]) is self._image().topics.get("both")
        remote = RemoteConfig(url=self.bucket.url, backup_interval_ms=1_500)
        for process in self.cluster.nodes.values():
            process.configure = lambda config: replace(config, remote=remote, kafka={**config.kafka, **BROKERS})

    async def _cut_amid_commits(self, ask, image, may_lack):
        async def slowly(step):
            for job in self.jobs:
                job.wake()
            await asyncio.sleep(self.random.uniform(0, 0.02))
            return await ask(step)

        return await cutting.cut_cluster(slowly, image, may_lack)

    def _delaying(self, route):
        """Some markers are late, so that a decided transaction can last for a whole cut."""

        def late(sender, delivery):
            delay_ms = 3_000 if self.random.random() < 0.02 else 0
            sender._parts.clock.call_later(delay_ms, lambda: route(sender, delivery))

        return late

    def play(self, scene):
        cluster = self.cluster
        self.scheduler.after_event = cluster.invariants.after_event
        try:
            for process in cluster.nodes.values():
                process.start()
            for name in TOPICS:
                cluster.administrator.create(name, 1)
            self._wait("all topics and nodes", lambda: len(cluster.topics) == len(TOPICS) and all(one.serving for one in cluster.nodes.values()))
            self._keep(0)
            for name, settings in SETTINGS.items():
                self._configure(name, settings)
            scene(self)
        finally:
            for process in cluster.nodes.values():
                process.clock.alive = False

    def _configure(self, name, settings):
        def done():
            return settings.items() <= self._image().topics[name].configs.items()

        self._ask(SetConfigs(2, name, tuple(ConfigChange(*one) for one in settings.items())), done)
        self._wait("the settings", done)

    @property
    def now_ms(self):
        return WALL_MS + self.scheduler.now_us // 1000

    def _wait(self, what, condition):
        super()._wait(what, lambda: self._check_new() or condition())

    def _pass(self, seconds):
        end_us = self.scheduler.now_us + seconds * SECOND_US
        self._wait("time", lambda: self.scheduler.now_us >= end_us)

    def _wait_saved(self):
        now_ms = self.now_ms

        def saved():
            return any(one.member.backups._rounds and one.member.backups._rounds.complete_ms > now_ms for one in self._serving())

        self._wait("a backup", saved)
        self._check_new()

    def _remove(self, name):
        topic_id = self.cluster.forget(name)
        self.cluster.administrator.delete(name, topic_id, lambda: None)
        self._wait("the deletion", lambda: topic_id not in self._image().topics_by_id)

    def _check_new(self):
        self.producers += [one for some in self.cluster.topics.values() for one in some if one not in self.producers]
        self.ends.append((self.now_ms, {one: one.history.acknowledged_end for one in self.producers}))
        newest = max((name for name in self.bucket.objects if name.startswith(MANIFESTS)), default="")
        if newest and newest not in self.checked:
            self.checked.add(newest)
            self.check_newest()

    def check_newest(self):
        rate, self.bucket.failure_rate = self.bucket.failure_rate, 0
        try:
            manifest = self.archive.newest()
            found = restored(self.archive, manifest)
        except BackupError as error:
            raise Broken(f"NotRestored: {error}") from error
        self.bucket.failure_rate = rate
        for producer, end in next((ends for time_ms, ends in reversed(self.ends) if time_ms < manifest.time_ms), {}).items():
            if producer.group not in found.records:
                if producer.topic_id not in self.cluster.deleted:
                    raise Broken(f"LostTopic: {producer.history.name} is not in backup {manifest.number}")
                continue
            records, start, history = found.records[producer.group], found.starts[producer.group], producer.history
            wrong = [offset for offset, value in records.items() if history.acknowledged.get(offset, value) != value]
            if wrong or start > history.deleted_below or set(range(start, end)) - records.keys():
                raise Broken(f"LostRecord: {history.name} in backup {manifest.number} has {sorted(records)} of {start} to {end}; wrong: {wrong}")
        ledger = found.image.topics.get(LEDGER)
        for job in self.jobs if ledger else ():
            job.check([found.records[one.group_id].values() for one in ledger.partitions], found.offsets.get((GROUP, LEDGER, job.number)), manifest)


def faults(backups):
    """The first backup begins late, so it takes many steps, during which logs are compacted and tiered."""
    cluster, bucket = backups.cluster, backups.bucket
    backups.jobs = [LedgerJob(cluster, number) for number in range(2)]
    refuse(backups, "backup/")
    backups._pass(8)
    refuse(backups, None)
    backups.kill_until_us = backups.scheduler.now_us + 20 * SECOND_US
    backups._kill_sometimes()
    backups._pass(10)
    backups._remove("remade")
    cluster.administrator.create("remade", 1)
    backups._pass(10)
    backups._wait_saved()
    backups.kill_until_us = bucket.failure_rate = 0
    cluster.administrator.move("both", 1, backups.random.sample(sorted(cluster.nodes), 3))
    backups._pass(10)
    for job in backups.jobs:
        job.stopped = True
    cluster._heal()
    backups._wait_saved()
    assert len(backups.checked) > 8 and all(len(job.committed) > 5 for job in backups.jobs) and cluster.counts["killed"]

    def collected():
        kept = {name for name in bucket.objects if name.startswith("backup/")}
        return len(kept - backups.archive.newest().object_names()) == 1

    backups._wait("older backups and orphans to be deleted", collected)
    backups.check_newest()


def refuse(backups, folder):
    """Let all writes below `folder` fail."""
    bucket = backups.bucket

    def guarded(write):
        def call(name, data):
            if folder is not None and name.startswith(folder):
                raise BucketError("refused")
            return write(bucket, name, data)

        return call

    bucket.put, bucket.create = guarded(type(bucket).put), guarded(type(bucket).create)


def stall(backups):
    """Tiered records and a tiered topic are deleted while no backup succeeds."""
    bucket = backups.bucket
    bucket.failure_rate = 0
    backups._pass(12)
    backups._wait_saved()
    refuse(backups, "backup/")
    backups._pass(1)
    needed = {name for name in bucket.objects if name.startswith("topics/")}
    backups.cluster.topics["moved"][0].history.deleted_below = 1 << 60
    backups._configure("moved", {"retention.ms": "1"})
    backups._remove("remade")
    backups._pass(14)
    backups.check_newest()
    assert any("refused" in reason for one in backups._serving() for kind, reasons in shown(one).items() for reason in reasons)
    refuse(backups, None)
    backups._wait("the objects to be deleted", lambda: needed.isdisjoint(bucket.objects))
    backups.check_newest()


def leaderless(backups):
    cluster = backups.cluster
    cluster.administrator.ask(lambda one: one.node.base.controller.create_topics([NewTopic("alone", 1, 1)], 5_000, False), lambda _: None)
    backups._wait("the topic", lambda: "alone" in backups._image().topics)
    backups._wait_saved()
    process = cluster.nodes[backups._image().topics["alone"].partitions[0].replicas[0]]
    process.crash("all")
    backups._wait("the problem", lambda: any("no leader of alone-0" in text for one in backups._serving() for text in shown(one).get(BEHIND, ())))
    backups._wait("the others", lambda: any("without alone-0" in text for one in backups._serving() for text in shown(one).get(BEHIND, ())))
    backups.bucket.failure_rate = 0
    first = backups.archive.newest()
    backups._wait("further backups", lambda: max(backups.checked) > archive.manifest_name(first.number + 1))
    assert list(first.stale) == [backups._image().topics["alone"].partitions[0].group_id]
    process.start()
    backups._wait_saved()
    backups._wait("health", lambda: not any(BEHIND in shown(one) for one in backups._serving()))


def shown(process):
    process.node.base.troubles.tick(process.clock.now_ms())
    return process.node.base.troubles.shown()


def older_disks(backups):
    """The disks are copied while the cluster is stopped. It goes on, and later the copy is started."""
    cluster, bucket = backups.cluster, backups.bucket
    nodes = cluster.nodes.values()

    def restart(disks=()):
        for process in nodes:
            process.crash("all")
        copies = [copy.deepcopy(process.files) for process in nodes]
        backups.scheduler.run_until(backups.scheduler.now_us + SECOND_US)
        for process, files in zip(nodes, disks, strict=False):
            process.files = files
        for process in nodes:
            process.start()
        backups._wait("all nodes", lambda: all(one.serving for one in nodes))
        return copies

    backups._pass(12)
    older = restart()
    backups._pass(6)
    backups._wait_saved()
    backups.scheduler.after_event, backups.producers, backups.ends = lambda: None, [], []  # the copy has forgotten committed entries
    for name in TOPICS:
        cluster.deleted.add(cluster.forget(name))
    bucket.failure_rate = 0
    backups._pass(4)
    restart(older)
    objects = dict(bucket.objects)
    topic_id = backups._image().topics["remade"].topic_id
    cluster.administrator.delete("remade", topic_id, lambda: None)
    backups._configure("moved", {"retention.ms": "1"})
    backups._pass(10)
    if bucket.objects != objects:
        raise Broken(f"TwoOwners: the copy has changed {sorted(bucket.objects.keys() ^ objects.keys())}")
    backups._wait("the problem", lambda: all(NOT_OWNER in shown(one) for one in nodes))

    process, before = cluster.nodes[2], backups.archive.newest()
    process.clock.run(lambda: process.begin(process.member.prefix.take_over()))
    backups._wait_saved()
    backups._wait("health", lambda: not any(NOT_OWNER in shown(one) for one in nodes))
    if not backups.archive.newest().object_names().isdisjoint(before.object_names()):
        raise Broken("TwoHistories: the backup of the copy continues that of the original")


@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", range(1, SEEDS + 1))
@pytest.mark.parametrize(
    "scene", [pytest.param(stall, marks=pytest.mark.slow), *(pytest.param(one, marks=pytest.mark.long) for one in (faults, leaderless, older_disks))]
)
def test_every_backup_is_whole(scene, seed, monkeypatch):
    Backups(seed, monkeypatch).play(scene)


async def nothing(*_):
    pass


async def flush_without_waiting(self):
    await self._put_shared()


def all_older_objects(self, oldest):
    names = self._numbered(archive.DATA)
    return [name for number, name in names if number < oldest.number], {name for _, name in names}


async def renew_once(self, owner, force=False, renew=Prefix._renew):
    return owner if owner is not None and self._knows(owner) else await renew(self, owner, force)


async def no_offset(*_):
    return 1 << 60


async def no_topics(*_):
    return set()


MUTANTS = {
    "commits during the cut": (faults, (cutting, "check_no_commit", lambda *_: None), (CommitGate, "close", lambda *_: None)),
    "decided commits aborted": (
        faults,
        (cutting, "ClusterCut", lambda image, ends, _, missing: rounds.ClusterCut(image, ends, (), missing)),
    ),
    "partitions cut before the pause": (faults, (cutting, "ORDER", ("records", "groups", "schemas", "pause"))),
    "manifest before its objects": (faults, (saving.Saver, "flush", flush_without_waiting), (rounds.Rounds, "_check_shared", nothing)),
    "objects of earlier backups collected": (faults, (Archive, "garbage", all_older_objects)),
    "tiered records deleted under a stalled backup": (stall, (needs.Needs, "start_offset", no_offset)),
    "tiered topic deleted under a stalled backup": (stall, (needs.Needs, "topics", no_topics)),
    "an unknown token is accepted": (older_disks, (prefix, "ClaimPrefix", lambda *fields: ClaimPrefix(*fields[:4], True))),
    "the owner record is written only once": (older_disks, (Prefix, "_renew", renew_once)),
    "histories joined": (older_disks, (rounds.Rounds, "_history", lambda _: ""), (saving, "continues", lambda chain, *_: chain.start is None)),
}


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("mutant", MUTANTS)
def test_a_broken_rule_is_found(mutant, monkeypatch):
    scene, *patches = MUTANTS[mutant]
    for patch in patches:
        monkeypatch.setattr(*patch)
    with pytest.raises(Broken, match=r"Torn|NotRestored|LostRecord|TwoOwners|TwoHistories"):
        for seed in range(1, 6):
            Backups(seed, monkeypatch).play(scene)
