"""The base of the workloads `tiering` and `backup`: whole nodes that share a simulated bucket, and an operator who plays one scene with them."""

from dataclasses import replace

from broker.config import RemoteConfig
from broker.metadata.operations.operations import ConfigChange, SetConfigs
from broker.remote.limits import BackupLimits, RemoteLimits, TierLimits
from tests.simulation.backup.bucket import SimBucket
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.cluster import TOPICS
from tests.simulation.whole.mistakes import Mistakes

TINY = RemoteLimits(
    TierLimits(object_bytes=4_000, block_bytes=2_000, fanout=2, versions_per_folder=10, deletes_per_step=5),
    BackupLimits(
        piece_bytes=6_000,
        shared_bytes=4_000,
        step_bytes=12_000,
        step_timeout_ms=20_000,
        progress_ms=500,
        leaderless_ms=15_000,
        kept_ms=4_000,
        hourly_ms=12_000,
        day_ms=12_000,
        small_pieces_max=4,
        probe_ms=2_000,
        check_ms=10_000,
        check_pause_ms=10,
    ),
    lease_ms=4_000,
    pins_fresh_ms=500,
    pins_grace_ms=0,
)
BROKERS = {
    "log.retention.check.interval.ms": "1000",
    "auto.leader.rebalance.enable": "false",  # a new leader loads indexes, which idle partitions must not do
    "log.cleaner.backoff.ms": "500",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
}
TOPIC_RESOURCE = 2


class BucketCluster(Mistakes):
    """`scene` names a method. `spare`: there is a fourth node, to which partitions can move. `jobs`: the transactional clients."""

    def __init__(self, seed, scene, *, spare, failure_rate, limits=TINY, backup_interval_ms=0, keep_ms=4_000):
        super().__init__(2 * seed)  # with odd seeds, all topics are compacted
        cluster = self.cluster
        for node in range(5 if spare else 4, 6):
            cluster.nodes.pop(node, None)
            cluster.network.nodes.pop(node, None)
        cluster.pace_us = 700_000
        self.scene = scene
        self.limits = limits
        self.jobs = []
        self.bucket = SimBucket(self.scheduler, self.counts, failure_rate)
        self.remote = RemoteConfig(url=self.bucket.url, backup_interval_ms=backup_interval_ms, backup_keep_ms=keep_ms)
        for process in cluster.nodes.values():
            process.buckets = self.bucket.access(limits)
            process.configure = lambda config: replace(config, remote=self.remote, kafka={**config.kafka, **BROKERS})

    def run(self):
        cluster = self.cluster
        self.scheduler.after_event = cluster.invariants.after_event
        self.counts[f"scene_{self.scene}"] += 1
        try:
            for process in cluster.nodes.values():
                process.start()
            for name in TOPICS:
                cluster.administrator.create(name, 1)
            self._wait("all topics and nodes", lambda: len(cluster.topics) == len(TOPICS) and all(one.serving for one in cluster.nodes.values()))
            getattr(self, self.scene)()
        finally:
            for process in cluster.nodes.values():
                process.clock.alive = False

    def _configure(self, settings):
        """`settings`: by topic."""

        def done(name):
            return settings[name].items() <= self._image().topics[name].configs.items()

        for name, changes in settings.items():
            operation = SetConfigs(TOPIC_RESOURCE, name, tuple(ConfigChange(*one) for one in changes.items()))
            self._ask(operation, lambda name=name: done(name))
        self._wait("the settings", lambda: all(map(done, settings)))

    def _pass(self, seconds):
        end_us = self.scheduler.now_us + seconds * SECOND_US
        self._wait("time", lambda: self.scheduler.now_us >= end_us)

    def _kill_for(self, seconds):
        """Begin to kill one node at a time."""
        self.kill_until_us = self.scheduler.now_us + seconds * SECOND_US
        self._kill_sometimes()

    def _end_faults(self):
        self.kill_until_us = 0
        self.bucket.failure_rate = 0

    def _reports(self, trouble):
        """The texts of a trouble, from each node that shows it."""
        found = []
        for process in self._serving():
            troubles = process.node.base.troubles
            troubles.tick(process.clock.now_ms())
            if texts := troubles.shown().get(trouble):
                found.append("; ".join(texts))
        return found
