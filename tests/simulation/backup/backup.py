"""The workload `backup`: whole nodes make backups in a faulty bucket, while they are killed, partitions move, and transactions run.

The model is what the clients were told. Each manifest that appears is restored. It must have every record that was acknowledged before its time,
and each transaction wholly or not at all.
"""

import copy
from dataclasses import replace

import msgspec

from broker.backup.archive import DATA, MANIFESTS, Archive, BackupError
from broker.backup.source import Request
from broker.coordinator.transactions.wire import METHOD_MARKERS
from broker.metadata.operations.operations import NewTopic
from broker.node.parts.backups import BEHIND, METHOD_BACKUP
from broker.remote.bucket import MissingObject
from broker.remote.ownership import NOT_OWNER
from tests.simulation.backup.cluster import TINY, BucketCluster
from tests.simulation.backup.ledger_job import GROUP, LEDGER, LedgerJob
from tests.simulation.invariants import Broken
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.cluster import TOPICS
from tests.simulation.whole.process import WALL_MS
from tests.support.restored import restored

SCENES = ("short", "faults", "stall", "commits", "leaderless", "faults", "older_disks", "faults")
"""The seed chooses one."""
LIMITS = replace(TINY, tiering=replace(TINY.tiering, topic_sweep_ms=3_000))
SETTINGS = {
    "moved": {"remote.storage.enable": "true", "local.retention.ms": "500", "segment.ms": "1000", "file.delete.delay.ms": "0"},
    "remade": {"remote.storage.enable": "true", "segment.ms": "1000"},
    "both": {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01", "segment.ms": "1000"},
}


class Backup(BucketCluster):
    """`ends`: the acknowledged end of each partition at some times. `checked`: the name of the last manifest that was restored."""

    def __init__(self, seed, scene="", keep_ms=4_000):
        scene = scene or SCENES[seed % len(SCENES)]
        spare = scene in ("faults", "leaderless")
        super().__init__(seed, scene, spare=spare, failure_rate=0.02, limits=LIMITS, backup_interval_ms=1_500, keep_ms=keep_ms)
        self.archive = Archive(self.bucket.without_faults())
        self.producers = []
        self.ends = []
        self.checked = ""
        self.deleted_count = 0
        self.cluster.is_compacted = lambda group: self._image().topics_by_id.get(group[:16]) is self._image().topics.get("both")
        self.cluster.network.call_delay_us = self._call_delay_us

    def _call_delay_us(self, method, payload):
        """Cuts are slow, and commits are aimed at them. Some markers are late, so that a decided transaction can last for a whole cut."""
        if method == METHOD_MARKERS and self.random.random() < 0.05:
            self.counts["markers_late"] += 1
            return 3 * SECOND_US
        if method == METHOD_BACKUP and msgspec.msgpack.decode(payload, type=Request).step not in ("save", "end"):
            for job in self.jobs:
                job.wake()
            return self.random.randrange(15_000)
        return 0

    # Scenes

    def short(self):
        """A few backups amid transactions and kills."""
        self._prepare()
        self._kill_for(5)
        self.jobs = [LedgerJob(self.cluster, 0)]
        self._pass(5)
        self._wait("a commit", lambda: self.jobs[0].committed)
        self._end_faults()
        self._wait_saved()

    def commits(self):
        """Without other faults, many cuts meet the ends of transactions."""
        self._end_faults()
        for name in TOPICS:
            self.cluster.topics[name][0].paused = True
        self.jobs = [LedgerJob(self.cluster, number) for number in range(3)]
        self._wait("many backups", lambda: self.counts["restored"] > 8)

    def faults(self):
        """The first backup begins late, so it takes many steps, during which logs are compacted and tiered."""
        cluster = self.cluster
        self.bucket.refused = "backup/"
        self._prepare()
        self.jobs = [LedgerJob(cluster, number) for number in range(2)]
        self._pass(6)
        self.bucket.refused = None
        self._kill_for(16)
        self._pass(8)
        self._remove("remade")
        cluster.administrator.create("remade", 1)
        self._pass(8)
        self._wait_saved()
        self._end_faults()
        cluster.administrator.move("both", 1, self.random.sample(sorted(cluster.nodes), 3))
        self._wait("enough backups and commits", lambda: self.counts["restored"] > 8 and all(len(job.committed) > 5 for job in self.jobs))
        for job in self.jobs:
            job.stopped = True
        cluster._heal()
        self._wait_saved()
        self._wait("older backups and orphans to be deleted", self._is_collected)
        self._check_newest()

    def stall(self):
        """Tiered records and a tiered topic are deleted while no backup succeeds."""
        self._end_faults()
        self._prepare()
        self._wait_released("moved")
        self._wait_saved()
        self.bucket.refused = "backup/"
        self._pass(1)
        needed = {name for name in self.bucket.objects if name.startswith("topics/")}
        self.cluster.topics["moved"][0].history.deleted_below = 1 << 60
        self._configure({"moved": {"retention.ms": "1"}})
        self._remove("remade")
        self._pass(10)
        self._check_newest()
        self._wait("the problem", lambda: any("refused" in text for text in self._reports(BEHIND)))
        self._check_newest()
        self.bucket.refused = None
        self._wait("the objects to be deleted", lambda: needed.isdisjoint(self.bucket.objects))
        self._check_newest()

    def leaderless(self):
        """The only replica of a partition is away for a while."""
        cluster = self.cluster
        self._prepare()
        cluster.administrator.ask(lambda one: one.node.base.controller.create_topics([NewTopic("alone", 1, 1)], 5_000, False), lambda _: None)
        self._wait("the topic", lambda: "alone" in self._image().topics)
        self._wait_saved()
        (alone,) = self._image().topics["alone"].partitions
        process = cluster.nodes[alone.replicas[0]]
        process.crash("all")
        self._wait("the problem", lambda: any("no leader of alone-0" in text for text in self._reports(BEHIND)))
        self._wait("the others", lambda: any("without alone-0" in text for text in self._reports(BEHIND)))
        self._end_faults()
        first = self.archive.newest()
        if list(first.stale) != [alone.group_id]:
            raise Broken(f"NotStale: backup {first.number} calls {list(first.stale)} stale")
        self._wait("further backups", lambda: self.archive.newest().number > first.number + 1)
        process.start()
        self._wait_saved()
        self._wait("health", lambda: not self._reports(BEHIND))

    def older_disks(self):
        """The disks are copied while the cluster is stopped. It goes on, and later the copy is started."""
        cluster = self.cluster
        self._prepare()
        self._wait_released("moved")
        older = self._restart_all()
        self._pass(4)
        self._wait_saved()
        self.scheduler.after_event = None  # the copy has forgotten committed entries
        self.producers.clear()
        self.ends.clear()
        for name in TOPICS:
            cluster.deleted.add(cluster.forget(name))
        self._end_faults()
        self._pass(4)
        self._restart_all(older)
        objects = dict(self.bucket.objects)
        cluster.administrator.delete("remade", self._image().topics["remade"].topic_id, lambda: None)
        self._configure({"moved": {"retention.ms": "1"}})
        self._pass(8)
        if self.bucket.objects != objects:
            raise Broken(f"TwoOwners: the copy has changed {sorted(self.bucket.objects.keys() ^ objects.keys())}")
        self._wait("the problem", lambda: len(self._reports(NOT_OWNER)) == len(cluster.nodes))

        process, before = cluster.nodes[2], self.archive.newest()
        process.clock.run(lambda: process.begin(process.member.remote.prefix.ownership.take_over()))
        self._wait_saved()
        self._wait("health", lambda: not self._reports(NOT_OWNER))
        if not self.archive.newest().object_names().isdisjoint(before.object_names()):
            raise Broken("TwoHistories: the backup of the copy continues that of the original")

    # Steps

    def _prepare(self):
        self._keep(0)
        self._configure(SETTINGS)

    def _remove(self, name):
        topic_id = self.cluster.forget(name)
        self.cluster.administrator.delete(name, topic_id, lambda: None)
        self._wait("the deletion", lambda: topic_id not in self._image().topics_by_id)

    def _restart_all(self, disks=()):
        """Return copies of the disks at the stop. `disks` take their place."""
        nodes = self.cluster.nodes.values()
        for process in nodes:
            process.crash("all")
        copies = [copy.deepcopy(process.files) for process in nodes]
        self.scheduler.run_until(self.scheduler.now_us + SECOND_US)
        for process, files in zip(nodes, disks, strict=False):
            process.files = files
        for process in nodes:
            process.start()
        self._wait("all nodes", lambda: all(one.serving for one in nodes))
        return copies

    @property
    def now_ms(self):
        return WALL_MS + self.scheduler.now_us // 1000

    def _wait(self, what, condition):
        """Checks new manifests meanwhile."""

        def step():
            self._check_new()
            return condition()

        super()._wait(what, step)

    def _wait_released(self, name):
        """Wait until some records of a topic are only in the bucket."""
        group = self.cluster.topics[name][0].group
        self._wait("tiered records", lambda: any(one.partitions[group].local_start_offset for one in self._serving() if group in one.partitions))

    def _wait_saved(self):
        """Wait for a backup that has everything up to now."""
        began_ms = self.now_ms

        def saved(process):
            status = process.member.backups.status()
            return status is not None and status["age_ms"] is not None and self.now_ms - status["age_ms"] > began_ms

        self._wait("a backup", lambda: any(map(saved, self._serving())))

    def _is_collected(self):
        """Whether only the manifests of the last few periods are left, and no data object from before them that they do not need."""
        backups = self.archive.backups()
        manifests = [self.archive.manifest(one.number) for one in backups]
        needed = {name for manifest in manifests for name in manifest.object_names()}
        old = {name for number, name in self.archive.numbered(DATA) if number <= backups[0].number}
        return old <= needed and backups[0].time_ms > self.now_ms - 3 * self.remote.backup_keep_ms

    # Checks

    def _check_new(self):
        self.producers += [one for some in self.cluster.topics.values() for one in some if one not in self.producers]
        self.ends.append((self.now_ms, {one: one.history.acknowledged_end for one in self.producers}))
        newest = max((name for name in self.bucket.objects if name.startswith(MANIFESTS)), default="")
        if newest != self.checked:
            self.checked = newest
            self._check_newest()
        if self.counts["objects_deleted"] != self.deleted_count:
            self.deleted_count = self.counts["objects_deleted"]
            self._check_data()

    def _check_data(self):
        """The nodes replace a data object that they miss, and so would hide a wrong deletion."""
        for backup in self.archive.backups():
            if missing := self.archive.manifest(backup.number).object_names() - self.bucket.objects.keys():
                raise Broken(f"NotRestored: backup {backup.number} lacks {sorted(missing)}")

    def _check_newest(self):
        try:
            manifest = self.archive.newest()
            found = restored(self.archive, manifest)
        except (BackupError, MissingObject) as error:
            raise Broken(f"NotRestored: {error}") from None
        self.counts["restored"] += 1
        self.counts["restored_with_unfinished_commit"] += bool(manifest.committed)
        ends = next((ends for time_ms, ends in reversed(self.ends) if time_ms < manifest.time_ms), {})
        for producer, end in ends.items():
            self._check_records(producer, end, found, manifest.number)
        ledger = found.image.topics.get(LEDGER)
        for job in self.jobs if ledger else ():
            partitions = [found.records[one.group_id].values() for one in ledger.partitions]
            last = job.check_records(partitions, manifest.time_ms, f"backup {manifest.number}")
            offset = found.offsets.get((GROUP, LEDGER, job.number))
            if offset != last:
                raise Broken(f"Torn: {job.name} has records up to {last} and offset {offset} in backup {manifest.number}")
        return manifest, found

    def _check_records(self, producer, end, found, number):
        history = producer.history
        if producer.group not in found.records:
            if producer.topic_id not in self.cluster.deleted:
                raise Broken(f"LostTopic: {history.name} is not in backup {number}")
            return
        records, start = found.records[producer.group], found.starts[producer.group]
        wrong = [offset for offset, value in records.items() if history.acknowledged.get(offset, value) != value]
        if wrong or start > history.deleted_below or set(range(start, end)) - records.keys():
            raise Broken(f"LostRecord: {history.name} in backup {number} has {sorted(records)} of {start} to {end}; wrong: {wrong}")
