"""One node gets a random other configuration, or a clock that jumps, and leads everything. Nothing may be deleted that the others would keep.

All that could be deleted is two days old, and the other nodes keep it for a week.
"""

from dataclasses import replace

from broker.backup.archive import Archive
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC, TRANSACTIONS_TOPIC
from broker.node.parts.clock_file import CLOCK_FILE
from tests.simulation.backup.cluster import BROKERS, TINY, BucketCluster
from tests.simulation.backup.ledger_job import GROUP, LedgerJob
from tests.simulation.invariants import Broken
from tests.simulation.scheduler import SECOND_US

DAY_MS = 86_400_000
WEEK_MS = 7 * DAY_MS
USUAL = {
    **BROKERS,
    "offsets.retention.minutes": "10079",  # below the default, so that their age alone decides
    "offsets.retention.check.interval.ms": "1000",
    "transaction.remove.expired.transaction.cleanup.interval.ms": "1000",
    "log.message.timestamp.after.max.ms": str(1 << 60),
}
SHORTER = {
    "log.retention.hours": "1",
    "log.retention.minutes": "5",
    "log.retention.ms": "1000",
    "log.retention.bytes": "0",
    "offsets.retention.minutes": "1",
    "transactional.id.expiration.ms": "60000",
}
LIMITS = replace(TINY, backup=replace(TINY.backup, kept_ms=6_000))
TIERED = {"remote.storage.enable": "true", "local.retention.ms": "500", "segment.ms": "1000"}


class OddNode(BucketCluster):
    """`steps`: names of the methods that are played, in a random order. `kept`: what must stay."""

    def __init__(self, seed, steps=("other_file", "clock_ahead", "clock_behind")):
        super().__init__(seed, "play", spare=False, failure_rate=0, limits=LIMITS, backup_interval_ms=3_000, keep_ms=WEEK_MS)
        self.steps = self.random.sample(steps, len(steps))
        self.archive = Archive(self.bucket.without_faults())
        self.odd = self.random.choice(list(self.cluster.nodes.values()))
        self.kept = set()
        for process in self.cluster.nodes.values():
            self._give_file(process, {}, self.remote)

    def play(self):
        self._prepare()
        for step in self.steps:
            getattr(self, step)()
            self._check()
        self.shorten_everywhere()

    # Steps

    def other_file(self):
        """Another node is killed meanwhile."""
        kafka = dict(self.random.sample(sorted(SHORTER.items()), self.random.randrange(3, len(SHORTER) + 1)))
        self._restart(self.odd, kafka, replace(self.remote, backup_keep_ms=DAY_MS // 2, backup_interval_ms=self.random.choice((0, 1_000))))
        self._lead_everything()
        self._pass(2)
        self._check()
        self._wait_for_backup()
        other = self.random.choice([one for one in self.cluster.nodes.values() if one is not self.odd])
        other.crash()
        self._pass(3)
        other.start()
        self._restart(self.odd, {}, self.remote)

    def clock_ahead(self):
        self._jump(self.random.randrange(WEEK_MS, 100 * WEEK_MS))
        self.odd.clock_ahead_ms = 0

    def clock_behind(self):
        """What the node writes meanwhile must not seem old afterwards."""
        self._jump(-self.random.randrange(WEEK_MS, 100 * WEEK_MS))
        self._commit()
        self.odd.clock_ahead_ms = 0
        self._pass(3)

    def shorten_everywhere(self):
        """The last node is down while the others get the shorter times."""
        short = replace(self.remote, backup_keep_ms=DAY_MS // 2)
        *others, last = self.random.sample(list(self.cluster.nodes.values()), len(self.cluster.nodes))
        for process in others:
            self._restart(process, SHORTER, short)
        last.crash()
        self._pass(6)
        self._check()
        self._restart(last, SHORTER, short)
        self._wait("the deletion", lambda: {kind for kind, _ in self.kept & self._stored()} == {"deleted topic"})

    # Helpers

    def _prepare(self):
        self._keep(WEEK_MS)
        self._configure({"moved": TIERED})
        self._delete("remade")
        self._commit()
        self._wait("tiered records", lambda: all(self._partition(one, "moved").local_start_offset for one in self._serving()))
        for producers in self.cluster.topics.values():
            producers[0].paused = True
        for _ in range(2):
            self._wait_for_backup()
            self._let_a_day_pass()
        self._wait_for_backup()
        self.kept = self._stored()
        assert {kind for kind, _ in self.kept} == {"records", "offsets", "transactional id", "deleted topic", "backup"}

    def _let_a_day_pass(self):
        """Nodes that do not know when they last ran believe their clocks at once."""
        processes = list(self.cluster.nodes.values())
        self._stop(processes)
        for process in processes:
            process.time_shift_ms += DAY_MS
            process.files.remove(f"data/{CLOCK_FILE}")
        self._start(processes)

    def _stop(self, processes):
        for process in processes:
            process.crash("all")

    def _start(self, processes):
        for process in processes:
            process.start()
        self._wait("the nodes", lambda: all(process.serving for process in processes))

    def _commit(self):
        job = LedgerJob(self.cluster, 0, rest_us=SECOND_US // 10, commit_rate=1)
        self._wait("a transaction", lambda: job.committed)
        job.finish()
        self._wait("its end", lambda: job.finished)

    def _jump(self, ahead_ms):
        """While the node runs, or before it starts."""
        self.odd.clock_ahead_ms = ahead_ms
        if self.random.random() < 0.5:
            self.odd.crash()
            self.odd.start()
        self._lead_everything()
        self._pass(4)

    def _give_file(self, process, kafka, remote):
        process.configure = lambda config: replace(config, remote=remote, kafka={**config.kafka, **USUAL, **kafka})

    def _restart(self, process, kafka, remote):
        self._give_file(process, kafka, remote)
        self._stop([process])
        self._start([process])

    def _lead_everything(self):
        def leads_all():
            led = [(one, group) for one in self._serving() if one is not self.odd for group in one.groups.values() if group.serving]
            for process, group in led:
                process.clock.run(lambda group=group: group.transfer_leadership(self.odd.id))
            hidden = self.odd.member.replicas.hidden if self.odd.serving else {}
            return self.odd.serving and all(group.serving or group_id in hidden for group_id, group in self.odd.groups.items())

        self._wait("all leaderships", leads_all)

    def _wait_for_backup(self):
        """One of a later period, after which older ones may be deleted."""
        before = max((one.number for one in self.archive.backups()), default=0)
        self._wait("a backup", lambda: any(one.number > before for one in self.archive.backups()))
        self._pass(2)

    def _partition(self, process, topic):
        return process.member.replicas.get(topic, 0)

    def _stored(self):
        """What the nodes that run still have, as (kind, name)."""
        self._wait("leaders", lambda: all(self._coordinators(topic) for topic in (GROUPS_TOPIC, TRANSACTIONS_TOPIC)))
        serving = self._serving()
        found = {("records", name) for name in self.cluster.topics if not any(self._partition(one, name).log_start_offset for one in serving)}
        found |= {("deleted topic", topic_id) for topic_id in self._image().trash}
        found |= {("backup", 1) for one in self.archive.backups() if one.number == 1}
        entries = [machine.state.entries.get(GROUP) for machine in self._coordinators(GROUPS_TOPIC)]
        found |= {("offsets", GROUP) for entry in entries if entry is not None and entry.offsets}
        return found | {("transactional id", name) for machine in self._coordinators(TRANSACTIONS_TOPIC) for name in machine.transactions}

    def _coordinators(self, topic):
        members = [process.member for process in self._serving()]
        parts = [one.coordination.groups if topic == GROUPS_TOPIC else one.transactions.service.coordinators for one in members]
        return [machine for one in parts for machine in one.leading()]

    def _check(self):
        if lost := self.kept - self._stored():
            raise Broken(f"DeletedEarly: {sorted(lost)}, with node {self.odd.id} and the steps {self.steps}")
