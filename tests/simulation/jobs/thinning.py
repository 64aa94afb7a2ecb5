"""The workloads `thinning` and `tiered_jobs`: a group holds topics with a short retention, and some of their jobs are delayed for a year.

The model is what producers and members were told. A job that no member has finished must be on every replica, or in the bucket, and in each backup.
In the end, nothing else may be left.
"""

from __future__ import annotations

from broker.backup.archive import BackupError
from broker.backup.saved.positions import share_groups
from broker.metadata.operations.operations import ConfigChange, SetConfigs
from broker.remote.bucket import MissingObject
from broker.remote.spans import generation_of, unpack_index
from broker.tiering.objects import parse_name
from chronik._base.errors import DamageError
from chronik._jobs.delays import DELIVER_AT
from chronik._kafka.protocol._generated.find_coordinator import FindCoordinatorRequest
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from tests.simulation.backup.backup import Backup
from tests.simulation.backup.cluster import TOPIC_RESOURCE
from tests.simulation.invariants import Broken
from tests.simulation.jobs.cluster import FIRST_BEAT_US, GROUP, QueueCluster
from tests.simulation.jobs.members import Deliveries, Member
from tests.simulation.jobs.wire import Wire, group_settings
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.clients import Producer
from tests.simulation.whole.cluster import HEAL_US
from tests.simulation.whole.process import WALL_MS
from tests.simulation.workload import decode_values
from tests.support.restored import payloads_of, restored

YEAR_MS = 365 * 86_400_000
HOLDING = {"share.retention.hold.enable": "true", "share.auto.offset.reset": "earliest"}
SHORT = {"share.group.id": "g", "cleanup.policy": "delete", "retention.ms": "1500", "segment.ms": "1000", "file.delete.delay.ms": "0"}
TIERED = SHORT | {"remote.storage.enable": "true", "retention.ms": "3000"}


class Sender(Producer):
    """Delays the last job of some batches. `parked`: the values that wait for a year. `beside`: all values of their batches."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.parked = set()
        self.beside = set()
        self._built = None

    def send(self):
        if self._built is not self.values:
            self._built = self.values
            self._delay({1: YEAR_MS, 3: 6_000}.get(self.batches % 7, 0))
        super().send()

    def _delay(self, delay_ms):
        now_ms = WALL_MS + self.cluster.scheduler.now_us // 1000
        headers = {self.values[-1]: ((DELIVER_AT, b"%d" % (now_ms + delay_ms)),)}
        records = [Record(0, now_ms, self.cluster.key_of(value), value, headers.get(value, ())) for value in self.values]
        self.batch = bytes(build_batch(records, producer=(1000 + self.number, 0, self.sequence)))
        if delay_ms == YEAR_MS:
            self.parked.add(self.values[-1])
            self.beside.update(self.values)


def begin_jobs(cluster, name, topic_id, partitions):
    """Takes the place of `WholeCluster.produce`."""
    cluster.topics[name] = []
    for partition in range(partitions):
        sender = Sender(cluster, name, topic_id, partition, len(cluster.deliveries) + 1)
        cluster.topics[name].append(sender)
        cluster.deliveries.append(Deliveries(sender))
        cluster.members += [Member(cluster, cluster.deliveries[-1], f"{sender.number}.{number}") for number in range(2)]


def replicas_of(cluster, sender):
    return [process.partitions[sender.group] for process in cluster.nodes.values() if sender.group in process.partitions]


def surplus(sender, values, where):
    """Says what `values` has too much. Raises Broken if it lacks a job that waits."""
    if not sender.parked <= values:
        raise Broken(f"LostJob: {sender.history.name} lacks {[value[:12] for value in sorted(sender.parked - values)]} {where}")
    return f"{sender.history.name} has {len(values - sender.beside)} finished jobs {where}. " if values - sender.beside else ""


def check_finished(deliveries, letters=()):
    sender = deliveries.producer
    for offset, value in sender.history.acknowledged.items():
        if offset not in deliveries.accepted and value not in sender.parked and value not in letters:
            raise Broken(f"LostJob: {sender.history.name} offset {offset} was neither accepted nor a dead letter")


class ThinnedCluster(QueueCluster):
    """All faults of whole nodes: replicas crash, fall behind, move, and are rebuilt from thinned logs."""

    group_settings = GROUP | HOLDING
    produce = begin_jobs

    def __init__(self, seed, **options):
        super().__init__(2 * seed, **options)  # with odd seeds, all topics are compacted
        self.scheduler.at(SECOND_US, self._shorten_retention)

    def configure(self, config):
        config = super().configure(config)
        config.kafka.update({"log.retention.check.interval.ms": "1000", "log.cleaner.backoff.ms": "500"})
        return config

    def is_compacted(self, group):
        return True

    def _shorten_retention(self):
        """Again and again, because topics are made anew."""
        image = max((process.image for process in self.nodes.values()), key=lambda one: one.version)
        for name in self.topics if self.coordinator else ():
            if name in image.topics and "retention.ms" not in image.topics[name].configs:
                operation = SetConfigs(TOPIC_RESOURCE, name, tuple(ConfigChange(*one) for one in SHORT.items()))
                self.administrator.ask(lambda one, operation=operation: one.node.base.controller.submit(operation, 5_000), lambda _: None)
        self.scheduler.at(SECOND_US, self._shorten_retention)

    def _surplus(self, sender):
        found = ""
        for partition in replicas_of(self, sender):
            try:
                stored = [pair for payload in payloads_of(partition.group.log) for pair in decode_values([payload])]
            except DamageError as error:
                return str(error)  # the node's own check finds it
            values = {value for offset, value in stored if offset >= partition.log_start_offset}
            found += surplus(sender, values, "on a disk")
            progress = partition.shares.groups.get("g")
            if progress is None or progress.runs.records != len(sender.parked) or progress.end_offset != partition.high_watermark:
                found += f"{sender.history.name} has {progress}. "
        return found

    def check_records(self):
        live = [one for one in self.deliveries if not one.producer.stopped]
        end_us = self.scheduler.now_us + HEAL_US
        for member in self.members:
            self.scheduler.at(FIRST_BEAT_US, member.beat)
        while trouble := self.why_not_settled() or "".join(self._surplus(one.producer) for one in live):
            if self.scheduler.now_us > end_us:
                raise Broken(f"NotThinned: {trouble}")
            self.scheduler.run_until(self.scheduler.now_us + SECOND_US)
        letters = self._dead_letters()
        for one in live:
            check_finished(one, letters)
            self.counts["thinned"] += replicas_of(self, one.producer)[0].kept.version


class TieredJobs(Backup):
    """Two topics are tiered, and all three are in the backups. With odd seeds, the disks are short, so jobs are only in the bucket."""

    def __init__(self, seed):
        super().__init__(seed, "jobs_wait")
        self.is_short = seed % 2 == 1
        cluster = self.cluster
        cluster.pace_us = 400_000
        cluster.coordinator = None
        cluster.healing = True  # members accept every job
        cluster.deliveries = []
        cluster.members = []
        cluster.is_compacted = lambda group: True
        cluster.produce = lambda *topic: begin_jobs(cluster, *topic)

    def jobs_wait(self):
        cluster = self.cluster
        self._wait("the group", self._has_group)
        cluster.coordinator = self._image().topics["__consumer_offsets"].partitions[0].group_id
        self._configure({"moved": TIERED | {"local.retention.ms": "500"}, "remade": TIERED, "both": SHORT})
        self._kill_for(15)
        self._pass(15)
        self._end_faults()
        cluster._heal()
        for member in cluster.members:
            member.beat()
        self._wait("finished jobs to leave the bucket", lambda: all(self._is_thinned(cluster.topics[name][0]) for name in ("moved", "remade")))
        self._wait("the last jobs", lambda: all(len(one.accepted) + len(one.producer.parked) >= one.producer.sent for one in cluster.deliveries))
        self._wait_saved()

    def _has_group(self):
        for request in (group_settings("g", HOLDING), FindCoordinatorRequest(coordinator_keys=["g"])):
            Wire(self._serving()[0]).send(request, lambda _: None)
        return all("g" in one.image.group_configs and "__consumer_offsets" in one.image.topics for one in self._serving())

    def _is_thinned(self, sender):
        partition = replicas_of(self.cluster, sender)[0]
        if partition.tier.end_offset < sender.sent:
            return False
        values = set()
        needed = set()
        spans = list(partition.tier.spans)
        while spans:
            span = spans.pop()
            if span.end_offset > partition.log_start_offset:
                needed.add(span.name)
                data = self.archive.bucket.get(span.name, span.position, span.position + span.length)
                if span.level:
                    spans += unpack_index(data)
                else:
                    values.update(value for offset, value in decode_values([data]) if offset >= partition.log_start_offset)
        self.counts["thinned"] += generation_of(partition.tier.spans) > 0
        self.counts["jobs_only_in_bucket"] += partition.local_start_offset > partition.shares.first_unfinished()
        stored = {name for name in self.bucket.objects if sender.topic_id.hex() in name and parse_name(name)}
        return not surplus(sender, values, "in the bucket") and stored == needed

    def _check_new(self):
        for process in self._serving() if self.is_short else ():
            process.node.health.disk.free_bytes = 0
        super()._check_new()

    def _check_data(self):
        """The oldest backup needs the objects that thinning has replaced since."""
        super()._check_data()
        for backup in self.archive.backups()[:1]:
            self._check_jobs(self.archive.manifest(backup.number))

    def _check_newest(self):
        self._check_jobs(self.archive.newest())

    def _check_jobs(self, manifest):
        """A backup has each record that its own state of the group calls unfinished."""
        try:
            found = restored(self.archive, manifest)
        except (BackupError, MissingObject) as error:
            raise Broken(f"NotRestored: {error}") from None
        self.counts["restored"] += 1
        for sender in self.producers:
            chain = manifest.chains.get(sender.group)
            progress = share_groups(chain, self.archive.bucket).get("g") if chain else None
            if progress is None:
                continue
            parked = {offset for offset, value in sender.history.acknowledged.items() if value in sender.parked and offset < chain.end_offset}
            unfinished = {offset for run in progress.runs for offset in range(run.first, run.stop)}
            unfinished.update(range(progress.end_offset, chain.end_offset))
            wanted = parked | {offset for offset in unfinished if offset >= found.starts[sender.group]}
            if lost := (wanted - found.records[sender.group].keys()) | (parked - unfinished):
                raise Broken(f"LostJob: backup {manifest.number} lacks offsets {sorted(lost)} of {sender.history.name}")
