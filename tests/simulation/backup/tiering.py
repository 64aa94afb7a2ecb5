"""The workload `tiering`: whole nodes move their records to a faulty bucket, while they are killed, partitions move, and transactions run.

The model is what the clients were told. When all records have left the disks, each one must be read from the bucket at its offset and with its
leader epoch, and no aborted one with read_committed. When retention has deleted them, no object may be left.
"""

from dataclasses import replace

from broker.metadata.tasks import REASSIGN
from broker.tiering.objects import parse_name
from broker.tiering.service import BEHIND
from chronik._kafka.errors import ErrorCode
from tests.simulation.backup.cluster import TINY, BucketCluster
from tests.simulation.backup.ledger_job import LEDGER, LedgerJob, committed_values
from tests.simulation.invariants import Broken
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.cluster import TOPICS
from tests.simulation.whole.process import WALL_MS
from tests.simulation.workload import decode_values

SCENES = ("short", "kills", "transactions", "kills", "outage", "kills", "transactions", "kills")
"""The seed chooses one."""
TIERED = {"remote.storage.enable": "true", "local.retention.ms": "500", "segment.ms": "1000", "file.delete.delay.ms": "0"}
ONE_WORKER = replace(TINY, tiering=replace(TINY.tiering, workers=1, behind_ms=3_000))
EARLIEST, NEWEST_TIMESTAMP, EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING = -2, -3, -4, -5, -6
RETENTION_BYTES = 8_000


class Tiering(BucketCluster):
    def __init__(self, seed, scene=""):
        scene = scene or SCENES[seed % len(SCENES)]
        super().__init__(seed, scene, spare=scene == "kills", failure_rate=0.1, limits=ONE_WORKER if scene == "outage" else TINY)

    # Scenes

    def short(self):
        """A few objects of each topic are written, read and deleted."""
        self._set(TIERED)
        self._kill_for(5)
        self._pass(7)
        self._read_all_from_the_bucket()
        self._check_lookups()
        self._expire_all()

    def kills(self):
        """All partitions move, and a topic is deleted and restored."""
        self._keep(3_600_000)
        self._set(TIERED)
        self._kill_for(20)
        self._pass(20)
        self._carry_out(REASSIGN)
        producers = self._delete("remade")
        self._pause()
        self._restore("remade", producers)
        self._read_all_from_the_bucket()
        self._check_lookups()
        self._check_retention_by_size()
        self._check_idle()
        self._expire_all()

    def transactions(self):
        """Transactions span segments and objects, and some are aborted."""
        for name in TOPICS:
            self.cluster.topics[name][0].paused = True
        self.jobs = [LedgerJob(self.cluster, number, rest_us=SECOND_US, commit_rate=0.6) for number in range(2)]
        self._wait("the ledger", lambda: LEDGER in self._image().topics)
        self._configure({LEDGER: TIERED})
        self._kill_for(14)
        self._pass(14)
        self._wait("commits and aborts", lambda: all(job.committed and job.aborted for job in self.jobs))
        self._end_faults()
        for job in self.jobs:
            job.finish()
        self._wait("the last transactions", lambda: all(job.finished for job in self.jobs))
        self._until("the ledger has left the disks", lambda one: one.topic != LEDGER or one.local_start_offset == one.high_watermark)
        partitions = [self._read_committed(one.group_id) for one in self._image().topics[LEDGER].partitions]
        for job in self.jobs:
            job.check_records(partitions, 2 * WALL_MS, "the bucket")

    def outage(self):
        """All workers hang, and only then do the disks fill up."""
        self._end_faults()
        self._set({"remote.storage.enable": "true"})
        self._until("the setting acts", lambda one: one.config.tiered)
        for (producer,) in self.cluster.topics.values():
            self._check_offsets(producer, {LATEST_TIERED: -1, EARLIEST_PENDING: 0})
        self._set({"segment.ms": "1000"})
        self._until("the first uploads", lambda one: one.tier.end_offset)
        self._pass(2)
        self.bucket.hangs = True
        self._wait("a warning", lambda: self._reports(BEHIND))
        for process in self._serving():
            process.node.health.disk.free_bytes = 0  # the simulator's nodes measure their disks only when they start
        self._until("the disks are freed", lambda one: one.local_start_offset == one.tier.end_offset < one.high_watermark)
        self.bucket.hangs = False
        self.cluster._heal()
        self.cluster.check_records()

    # Steps and checks

    def _set(self, settings):
        self._configure(dict.fromkeys(TOPICS, settings))

    def _until(self, what, condition):
        self._wait(what, lambda: all(condition(one) for process in self._serving() for one in process.partitions.values()))

    def _read_all_from_the_bucket(self):
        self._end_faults()
        self.cluster._heal()
        self._until("all records have left the disks", lambda one: one.local_start_offset == one.high_watermark)
        self.cluster.check_records()

    def _leader(self, group):
        def leaders():
            return [one for one in self._serving() if group in one.partitions and one.partitions[group].leadership()[1]]

        self._wait("a leader", leaders)
        return leaders()[0]

    def _ask_leader(self, group, request):
        """Return the arguments with which `request(partition, done)` is answered."""
        process, answers = self._leader(group), []
        process.clock.run(lambda: request(process.partitions[group], lambda *answer: answers.append(answer)))
        self.scheduler.run_until(self.scheduler.now_us + SECOND_US // 50)
        self._wait("an answer", lambda: answers)
        return answers[0]

    def _read_committed(self, group):
        values, offset = [], 0
        while True:
            (answer,) = self._ask_leader(group, lambda partition, done, at=offset: partition.read(at, 3_000, -1, True, True, done))
            if answer.error != ErrorCode.NONE:
                raise Broken(f"Unreadable: the ledger at offset {offset}: {answer.error.name}")
            if offset == answer.high_watermark:
                return values
            more, offset = committed_values(answer)
            values += more

    def _check_offsets(self, producer, expected):
        """`expected`: the answers of ListOffsets, by timestamp."""
        for timestamp, offset in expected.items():
            answer = self._ask_leader(producer.group, lambda partition, done, at=timestamp: partition.list_offset(at, -1, False, done))
            if answer[2] != offset:
                raise Broken(f"WrongOffset: {producer.history.name} answers timestamp {timestamp} with {answer}, expected offset {offset}")

    def _check_lookups(self):
        for (producer,) in self.cluster.topics.values():
            partition = self._leader(producer.group).partitions[producer.group]
            end = partition.high_watermark
            by_time = {WALL_MS: 0, 2 * WALL_MS: -1, NEWEST_TIMESTAMP: end - len(producer.values)}
            self._check_offsets(producer, by_time | {EARLIEST: 0, EARLIEST_LOCAL: end, LATEST_TIERED: end - 1, EARLIEST_PENDING: end})
            for offset in range(0, end, 7):
                epoch = int.from_bytes(b"".join(self.cluster._read_at(producer, offset).chunks)[12:16])
                if not partition.end_of_epoch(-1, epoch - 1)[2] <= offset < partition.end_of_epoch(-1, epoch)[2]:
                    raise Broken(f"WrongEpoch: offset {offset} has epoch {epoch}, but the leader knows {partition.epochs()}")

    def _check_retention_by_size(self):
        self._set({"retention.bytes": str(RETENTION_BYTES)})
        self._until("retention by size", lambda one: 0 < one.log_start_offset == one.tier.swept_offset)
        for (producer,) in self.cluster.topics.values():
            offset = self.cluster._read_at(producer, producer.sent).log_start_offset
            size_bytes = 0
            while offset < producer.sent:
                found = self.cluster._read_at(producer, offset)
                offset += len(list(decode_values(found.chunks)))
                size_bytes += found.size
            if not RETENTION_BYTES <= size_bytes < RETENTION_BYTES + 3_000:  # the largest batch
                raise Broken(f"WrongRetention: {producer.history.name} keeps {size_bytes} bytes")

    def _check_idle(self):
        self._pass(self.limits.lease_ms // 1000 + 1)  # the last owner records
        calls = self.bucket.calls
        self._pass(5)
        if self.bucket.calls != calls:
            raise Broken(f"NotIdle: {self.bucket.calls - calls} requests although nothing has changed")

    def _expire_all(self):
        self._set({"retention.ms": "1"})
        self._until("all records have expired", lambda one: one.tier.swept_offset == one.high_watermark)
        if left := [name for name in self.bucket.objects if parse_name(name)]:
            raise Broken(f"LeftBehind: {left}")
