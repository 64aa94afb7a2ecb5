"""The workload `queues`: whole nodes with all their faults and moves, and a share group on every topic."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

from chronik._kafka.protocol._generated.find_coordinator import FindCoordinatorRequest
from chronik._kafka.records.reader import read_batches
from tests.simulation.invariants import Broken
from tests.simulation.jobs.members import FAILURE, LOCK_MS, Deliveries, Member, fails
from tests.simulation.jobs.wire import Wire, group_settings
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.cluster import HEAL_US, STEP_US, WholeCluster

FIRST_BEAT_US = 10 * SECOND_US
"""Members begin to send heartbeats when a queue is not empty so long after the faults."""
BROKERS = {
    "offsets.topic.num.partitions": "1",
    "group.share.record.lock.duration.ms": str(LOCK_MS),
    "errors.deadletterqueue.auto.create.topics.enable": "true",
}
GROUP = {
    "share.auto.offset.reset": "earliest",
    "share.delivery.count.limit": 4,
    "share.redelivery.backoff.ms": 100,
    "errors.deadletterqueue.topic.name": "dlq.g",
    "errors.deadletterqueue.copy.record.enable": "true",
}


class QueueCluster(WholeCluster):
    """`coordinator`: the partition of the group, once it has its settings."""

    group_settings = GROUP
    new_deliveries = Deliveries
    new_member = Member

    def __init__(self, seed, **options):
        super().__init__(seed, **options)
        self.pace_us = min(self.pace_us, 200_000)
        self.coordinator, self.healing, self.deliveries = None, False, []
        self.members = []
        for process in self.nodes.values():
            process.configure = self.configure
        self.scheduler.at(SECOND_US, self._prepare)

    def configure(self, config):
        return replace(config, kafka={**config.kafka, **BROKERS})

    def _prepare(self):
        serving = [process for process in self.nodes.values() if process.serving]
        if serving and all("g" in one.image.group_configs and "__consumer_offsets" in one.image.topics for one in serving):
            self.coordinator = serving[0].image.topics["__consumer_offsets"].partitions[0].group_id
            return
        if len(serving) >= 3:
            for request in (group_settings("g", self.group_settings), FindCoordinatorRequest(coordinator_keys=["g"])):
                Wire(self.random.choice(serving)).send(request, lambda _: None)
        self.scheduler.at(STEP_US, self._prepare)

    def produce(self, name, topic_id, partitions):
        super().produce(name, topic_id, partitions)
        for producer in self.topics[name]:
            self.deliveries.append(self.new_deliveries(producer))
            for number in range(2):
                self.members.append(self.new_member(self, self.deliveries[-1], f"{producer.number}.{number}"))

    def is_compacted(self, group):
        return self.seed % 2 == 1

    def _heal(self):
        self.healing = True
        super()._heal()

    def _unfinished(self, group):
        """Every replica must end with nothing but the end offset."""
        for process in self.nodes.values():
            if (partition := process.partitions.get(group)) is not None:
                progress = partition.shares.groups.get("g")
                if progress is None or progress.runs or progress.end_offset != partition.high_watermark:
                    return f"node {process.id} has {progress} of {partition.topic}-{partition.index}, which ends at {partition.high_watermark}"
        return ""

    def check_records(self):
        super().check_records()
        live = [one for one in self.deliveries if not one.producer.stopped]
        end_us = self.scheduler.now_us + HEAL_US
        for member in self.members:
            self.scheduler.at(FIRST_BEAT_US, member.beat)
        while trouble := "".join(self._unfinished(one.producer.group) for one in live):
            if self.scheduler.now_us > end_us:
                raise Broken(f"QueueNotEmptied: {trouble}")
            self.scheduler.run_until(self.scheduler.now_us + STEP_US)
        letters = self._dead_letters()
        self.counts["dead_letters"] += len(letters)
        for one in live:
            lost = [offset for offset, value in self.jobs_among(self._read(one.producer)) if offset not in one.accepted and value not in letters]
            if lost:
                raise Broken(f"LostFromQueue: {one.producer.history.name} offsets {lost[:10]} were neither accepted nor dead letters")
            self.check_failures(one)

    def check_failures(self, deliveries):
        """Every replica that has applied the last command has counted each confirmed failure, and none twice."""
        sent = sum(map(fails, deliveries.accepted))
        confirmed = len(deliveries.surely_failed())
        group = deliveries.producer.group
        replicas = {process: process.partitions[group] for process in self.nodes.values() if group in process.partitions}
        last_number = max((partition.shares.number for partition in replicas.values()), default=0)  # its topic may be deleted by now
        for process, partition in replicas.items():
            if partition.shares.number == last_number:
                failures = partition.shares.groups["g"].failures
                counted = failures.counts[FAILURE].ended_jobs if FAILURE in failures.counts else 0
                in_streak = failures.streaks["pay"].jobs if failures.streaks else 0
                if not confirmed <= counted == in_streak <= sent:
                    raise Broken(f"FailuresMiscounted: node {process.id} has {failures}; {confirmed} of {sent} were confirmed")

    def jobs_among(self, values):
        """Offset and value of those that must be accepted, or become dead letters."""
        return list(enumerate(values))

    def _dead_letters(self):
        topic = next(iter(self.nodes.values())).image.topics.get("dlq.g")
        values, offset = set(), 0
        while topic is not None:
            source = SimpleNamespace(group=topic.partitions[0].group_id, history=topic)
            records = list(read_batches(b"".join(self._read_at(source, offset).chunks)))
            if not records:
                break
            values.update(record.value for record in records)
            offset = records[-1].offset + 1
        return values
