"""The workload `restores`: an operator restores topics into the running cluster, cancels, deletes and repeats, while nodes are killed.

The model is a dictionary from each restored name to its records. It comes from a restore of the whole backup, and is checked against what the clients
were told. A topic is either closed to clients, or has exactly these records.
"""

from dataclasses import dataclass
from unittest.mock import patch

from broker.backup.archive import Archive, manifest_name
from broker.backup.restore.cluster.metadata import saved_image
from broker.coordinator.transactions.wire import METHOD_MARKERS
from broker.metadata.mirrors import LOCAL_SETTINGS
from broker.metadata.operations.operations import NewTopic
from broker.metadata.tasks import CANCELLED, DONE, FAILED, RUNNING
from broker.refused import Refused
from broker.restores.task import running as node_restore
from chronik._kafka.errors import ErrorCode
from chronik._kafka.pause import RETENTION_PAUSE
from chronik._kafka.records.batch import CONTROL_BIT, stored_batches
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.control import read_marker
from chronik._kafka.records.reader import Record, read_batch
from tests.simulation.backup.bucket import SLOW_S
from tests.simulation.backup.cluster import BucketCluster
from tests.simulation.backup.ledger_job import LEDGER, LedgerJob
from tests.simulation.invariants import Broken
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.clients import Producer
from tests.simulation.whole.process import WALL_MS
from tests.support.restored import restored

TIERED = {"remote.storage.enable": "true", "local.retention.ms": "500", "segment.ms": "1000", "file.delete.delay.ms": "0"}
COMPACTED = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01", "segment.ms": "1000"}
SETTINGS = {"moved": TIERED, LEDGER: TIERED, "both": COMPACTED}
NAMES = ("first", "second", "third")
KEYS = 4
STEPS = 20
KEEP_MS = 12_000
SLOW_BYTES_PER_SECOND = 6_000


def key_of(value):
    return b"%d" % (int(value.split(b":")[1]) % KEYS)


class FewKeys(Producer):
    """Compaction leaves gaps between its records."""

    def send(self):
        records = [Record(0, WALL_MS, key_of(value), value) for value in self.values]
        self.batch = bytes(build_batch(records, producer=(1000 + self.number, 0, self.sequence)))
        super().send()


@dataclass
class Expected:
    """`records`: for each partition, the committed values by offset."""

    task_id: int
    manifest: str
    topic_id: bytes
    configs: dict
    starts: list
    records: list
    state: str = RUNNING
    may_end_as: tuple = (DONE,)

    def visible(self, records):
        """In a compacted topic, only the newest record of each key is certain."""
        if self.configs.get("cleanup.policy") != "compact":
            return records
        return {key_of(value): (offset, value) for offset, value in sorted(records.items())}


class TopicRestores(BucketCluster):
    """`model`: by the name of a restored topic. `acknowledged`: the end of each producer's records at some times."""

    def __init__(self, seed, scene="steps", keep_ms=KEEP_MS):
        super().__init__(seed, scene, spare=False, failure_rate=0.02, backup_interval_ms=1_500, keep_ms=keep_ms)
        self.archive = Archive(self.bucket.without_faults())
        self.model = {}
        self.producers = []
        self.acknowledged = []
        self.compacted = set()
        self.cluster.is_compacted = lambda group: group[:16] in self.compacted

    # Scenes

    def steps(self):
        self._prepare()
        self._kill_for(1_000)
        steps = [self._restore] * 5 + [self._cancel, self._delete_restored, self._remake, self._trim, self._kill_controller, self._check_ended]
        for _ in range(STEPS):
            self.random.choice(steps)()
            self._pass(self.random.random())
        self._end_faults()
        self._wait_ended()
        self._check_independent()

    def short(self):
        """One restore of each kind of topic, amid kills."""
        self._prepare()
        self._kill_for(4)
        for topic, name in zip(SETTINGS, NAMES, strict=True):
            while name not in self.model:
                self._start(topic, name, None, SLOW_BYTES_PER_SECOND)
        self._wait_ended()

    def lost_objects(self):
        """A piece, and then a tiered object, is missing or damaged."""
        self._end_faults()
        self._prepare(trims=False)
        self._stop_backups()
        manifest = self.archive.newest()
        piece = manifest.chains[self.cluster.topics["remade"][0].group].pieces[-1]
        folder = self.cluster.topics["moved"][0].topic_id.hex()
        tiered = min((name for name in self.bucket.objects if folder in name), key=lambda name: name.rpartition("/")[2])
        for topic, lost in (("remade", piece.name), ("moved", tiered)):
            data = self.bucket.objects[lost]
            for spoiled in (None, bytes(len(data)), data[:1]):
                self._fail_with(topic, lost, data, spoiled)
            self._start(topic, f"whole-{topic}", manifest.time_ms, 0)
            self._wait_ended()

    def obstacles(self):
        """A backup amid a commit, a full disk, a bucket that fails, and a partition that had no leader."""
        self._end_faults()
        self._prepare()
        self.cluster.network.call_delay_us = lambda method, _: 3 * SECOND_US if method == METHOD_MARKERS else 0
        self._wait("a backup amid a commit", lambda: self.archive.newest().committed)
        self._start(LEDGER, "first", self.archive.newest().time_ms, 0)
        self.jobs[0].stopped = True

        short = {2}
        for process in self._serving():
            restores = process.member.restores
            restores._context = restores._context._replace(short_of_disk=lambda: short)
        with patch.object(node_restore, "frees_disk_soon", lambda partition: True):  # as for a large tiered topic
            self._start("remade", "second", None, 0)
            self._wait_shown("second", "waiting: the disk of node 2 is nearly full")
            self._outlast_backups("second")
        short.clear()
        self._start("moved", "third", None, SLOW_BYTES_PER_SECOND // 10)
        self.bucket.failure_rate = 1
        self._wait_shown("third", "timeout")
        self.bucket.failure_rate = 0
        self._call(lambda node: node._movement.limit_task(str(self.model["third"].task_id), None, 0))
        self._wait_ended()
        self._restore_stale()

    def _outlast_backups(self, name):
        """While a restore waits, backups go on without its topic, and older ones are deleted, except the one that it reads."""
        own = self.model[name].manifest
        self._wait_saved()
        newest = self.archive.newest()
        if newest.stale or name in saved_image(newest).topics:
            raise Broken(f"HalfRestored: {name} is in backup {newest.number}")
        self._wait("a later backup to be deleted", lambda: manifest_name(newest.number) not in self.bucket.objects)
        self._pass(KEEP_MS / 1000)
        if own not in self.bucket.objects:
            raise Broken(f"BackupDeleted: {own}, which the restore of {name} reads")

    def _wait_shown(self, name, text):
        task_id = str(self.model[name].task_id)
        self._wait(text, lambda: any(text in one.node._movement.task(task_id)["message"] for one in self._serving()))

    def _restore_stale(self):
        cluster = self.cluster
        self._call(lambda node: node.base.controller.create_topics([NewTopic("alone", 1, 1)], 5_000, False))
        self._wait_saved()
        process = cluster.nodes[self._image().topics["alone"].partitions[0].replicas[0]]
        process.crash("all")
        self._wait("a backup without it", lambda: self.archive.newest().stale)
        refused = self._call(lambda node: node._operations.restores.start(topic="alone", name="older"))
        accepted = self._request("alone", "older", None, 0)
        if getattr(refused, "code", "") != "stale" or "lacks the newest records of alone-0" not in accepted["remarks"][0]:
            raise Broken(f"StaleUnnoticed: {refused}, {accepted}")

    def _fail_with(self, topic, lost, data, spoiled):
        if spoiled is None:
            del self.bucket.objects[lost]
        else:
            self.bucket.objects[lost] = spoiled
        request = self._request(topic, "first", None, 0)
        self._pass(0.5)
        self._wait("the failure", lambda: self._image().tasks[int(request["task"])].state != RUNNING)
        task = self._image().tasks[int(request["task"])]
        if task.state != FAILED or lost not in task.message or "first" in self._image().topics:
            raise Broken(f"LostObject: without {lost}, the restore has ended as {task}")
        self.bucket.objects[lost] = data
        self.counts["restore_failed"] += 1
        self._pass(1)

    def _stop_backups(self):
        self._wait_saved()
        self.bucket.refused = "backup/"
        self._pass(1)

    # Steps

    def _prepare(self, trims=True):
        cluster = self.cluster
        self._keep(0)
        self.jobs = [LedgerJob(cluster, 0)]
        topic_id = cluster.forget("both")
        cluster.administrator.delete("both", topic_id, lambda: None)
        self._wait("the deletion", lambda: "both" not in self._image().topics)
        cluster.administrator.create("both", 1, self._use_few_keys)
        self._wait("all topics", lambda: "both" in cluster.topics and LEDGER in self._image().topics)
        self._configure(SETTINGS)
        group = cluster.topics["moved"][0].group
        self._wait("tiered records", lambda: any(one.partitions[group].local_start_offset for one in self._serving() if group in one.partitions))
        if trims:
            self._trim()
        self._wait_saved()

    def _use_few_keys(self):
        (usual,) = self.cluster.topics["both"]
        usual.stopped = True
        self.compacted.add(usual.topic_id)
        self.cluster.topics["both"] = [FewKeys(self.cluster, "both", usual.topic_id, 0, usual.number)]

    def _restore(self):
        """Also of a restored or deleted topic, and under a name that is taken."""
        topic = self.random.choice([*SETTINGS, *SETTINGS, "remade", *self.model])
        name = self.random.choice([f"copy-{self.now_ms}"] * 3 + [topic, *self.model][-2:])
        at_ms = self.random.choice([None, self.now_ms, self.random.choice(self.archive.backups()).time_ms])
        self._start(topic, name, at_ms, self.random.choice((0, SLOW_BYTES_PER_SECOND)))

    def _start(self, topic, name, at_ms, rate):
        self._pass(0.5)  # all nodes learn of earlier steps
        before = self._image()
        times = [one.time_ms for one in self.archive.backups()]
        answer = self._request(topic, name, at_ms, rate)
        may_still_act = answer is None or getattr(answer, "code", "") == "timeout"
        self._pass(6 if may_still_act else 0.2)
        begun = [task for task in self._image().tasks.values() if task.task_id not in before.tasks]
        if name in before.topics and self._image().topics.get(name, before.topics[name]).topic_id != before.topics[name].topic_id:
            raise Broken(f"Overwritten: {name}")
        if isinstance(answer, dict):
            taken_ms, kept = answer["backup_time_ms"], {one.time_ms for one in self.archive.backups()}
            if at_ms is not None and (taken_ms > at_ms or any(taken_ms < time_ms <= at_ms for time_ms in kept.intersection(times))):
                raise Broken(f"WrongBackup: {answer} for {at_ms} of {times}")
            self._expect(answer)
        elif begun:
            self._delete(name)
        elif answer is not None:
            self.counts[f"refused_{answer.code}"] += 1

    def _request(self, topic, name, at_ms, rate):
        return self._call(lambda node: node._operations.restores.start(topic=topic, name=name, at_ms=at_ms, bytes_per_second=rate, allow_stale=True))

    def _expect(self, answer):
        if manifest_name(answer["backup_number"]) not in self.bucket.objects:
            self._delete(answer["name"])
            return
        manifest = self.archive.manifest(answer["backup_number"])
        found = restored(self.archive, manifest)
        saved = found.image.topics[answer["topic"]]
        starts = [found.starts[one.group_id] for one in saved.partitions]
        records = [found.records[one.group_id] for one in saved.partitions]
        topic_id = self._image().topics[answer["name"]].topic_id
        expected = Expected(int(answer["task"]), manifest_name(manifest.number), topic_id, dict(saved.configs), starts, records)
        if saved.topic_id in self.compacted:
            self.compacted.add(topic_id)
        if not manifest.stale:
            self._check_against_clients(saved, manifest, expected)
        self.model[answer["name"]] = expected
        self.counts["restored_from_restored"] += saved.name.startswith("copy-")
        self.counts["restored_with_unfinished_commit"] += saved.name == LEDGER and bool(manifest.committed)

    def _check_against_clients(self, saved, manifest, expected):
        ends = next((ends for time_ms, ends in reversed(self.acknowledged) if time_ms < manifest.time_ms), {})
        for producer, end in ends.items():
            if producer.topic_id == saved.topic_id and saved.topic_id not in self.compacted:
                told = {offset: producer.history.acknowledged[offset] for offset in range(expected.starts[0], end)}
                if not told.items() <= expected.records[0].items():
                    raise Broken(f"LostRecord: {producer.history.name} in backup {manifest.number}")
        for job in self.jobs if saved.name == LEDGER else ():
            job.check_records([one.values() for one in expected.records], manifest.time_ms, f"backup {manifest.number}")

    def _cancel(self):
        running = [one for one in self.model.values() if one.state == RUNNING]
        if running:
            expected = self.random.choice(running)
            expected.may_end_as = (DONE, CANCELLED)
            answer = self._call(lambda node: node._movement.cancel_task(str(expected.task_id)))
            if isinstance(answer, dict) and answer["state"] != CANCELLED:
                raise Broken(f"NotCancelled: {answer}")

    def _delete_restored(self):
        """Also while it is being restored."""
        if self.model:
            self._delete(self.random.choice(sorted(self.model)))

    def _delete(self, name):
        self.model.pop(name, None)
        topic = self._image().topics.get(name)
        if topic is not None:
            self.cluster.administrator.delete(name, topic.topic_id, lambda: None)
            self._wait("the deletion", lambda: topic.topic_id not in self._image().topics_by_id)

    def _remake(self):
        """Delete a topic. It comes back under its own name, or a new one takes that."""
        cluster = self.cluster
        if "remade" in cluster.topics:
            cluster.forget("remade")
        self._delete("remade")
        if self.random.random() < 0.7:
            self._start("remade", "remade", None, 0)
            self.counts["restored_after_deletion"] += "remade" in self.model
        else:
            cluster.administrator.create("remade", 1)
            self._wait("the topic", lambda: "remade" in cluster.topics)

    def _trim(self):
        (producer,) = self.cluster.topics["moved"]
        offset = self.random.randrange(producer.history.acknowledged_end // 2 + 1)
        producer.history.deleted_below = max(producer.history.deleted_below, offset)
        self._on_leader(producer.group, lambda partition, done: partition.advance_log_start(offset, lambda error, _: done(error, None)))

    def _kill_controller(self):
        nodes = self.cluster.nodes.values()
        if all(one.serving for one in nodes):
            for process in [one for one in nodes if one.node.base.machine.serving][:1]:
                self.counts["controller_killed"] += 1
                process.crash("random")
                self._start_again(process, 3 * SECOND_US)

    def _wait_ended(self):
        self._wait("the restores", lambda: all(one.state != RUNNING for one in self.model.values()))
        self._check_ended()

    def _check_ended(self):
        for name in [name for name, one in self.model.items() if one.state == DONE]:
            self._check_whole(name)

    def _wait_saved(self):
        began_ms = self.now_ms
        self._wait("a backup", lambda: any(one.time_ms > began_ms for one in self.archive.backups()))

    # Checks

    @property
    def now_ms(self):
        return WALL_MS + self.scheduler.now_us // 1000

    def _wait(self, what, condition):
        def step():
            self._watch()
            return condition()

        super()._wait(what, step)

    def _watch(self):
        self.producers += [one for some in self.cluster.topics.values() for one in some if one not in self.producers]
        self.acknowledged.append((self.now_ms, {one: one.history.acknowledged_end for one in self.producers}))
        image = self._image()
        for name, expected in list(self.model.items()):
            task = image.tasks.get(expected.task_id)
            if expected.state == RUNNING and task is not None:
                self._follow(name, expected, task, image)
        for process in self._serving():
            self._check_closed(process)

    def _follow(self, name, expected, task, image):
        expected.state = task.state
        if expected.manifest not in self.bucket.objects and self.now_ms < task.started_ms + 2_000 * SLOW_S:
            expected.may_end_as += (FAILED,)  # its deletion was on its way when the restore began
        if task.state == RUNNING:
            return
        self.counts[f"restore_{task.state}"] += 1
        if task.state not in expected.may_end_as or (name in image.topics) != (task.state == DONE) or expected.topic_id in image.trash:
            raise Broken(f"WrongEnd: {task}, and the topics are {sorted(image.topics)}")
        if task.state != DONE:
            del self.model[name]

    def _check_closed(self, process):
        """While a node's metadata shows a restore, none of its replicas lets a client read or write."""
        groups = [one.group_id for topic in process.image.topics.values() if topic.restoring for one in topic.partitions]
        for partition in filter(None, map(process.partitions.get, groups)):
            errors = []

            def try_all(partition=partition, errors=errors):
                partition.read_replica(partition.log_start_offset, 1000, -1, False, True, lambda result: errors.append(result.error))
                partition.list_offset(-1, -1, False, lambda error, *_: errors.append(error))
                partition.append(memoryview(build_batch([Record(0, WALL_MS, b"k", b"early")])), 0, lambda result: errors.append(result.error))

            process.clock.run(try_all)
            self.counts["closed"] += 1
            if len(errors) < 3 or ErrorCode.NONE in errors:
                raise Broken(f"HalfRestored: {partition.topic}-{partition.index} on node {process.id} answers {errors}")

    def _check_whole(self, name):
        expected, topic = self.model[name], self._image().topics[name]
        configs = {key: value for key, value in expected.configs.items() if key not in (RETENTION_PAUSE, *LOCAL_SETTINGS)}
        if topic.topic_id != expected.topic_id or not configs.items() <= topic.configs.items():
            raise Broken(f"WrongTopic: {topic} instead of {expected.configs}")
        for partition, start, records in zip(topic.partitions, expected.starts, expected.records, strict=True):
            found_start, found = self._read_committed(partition.group_id)
            if found_start != start or not found.items() <= records.items() or expected.visible(found) != expected.visible(records):
                raise Broken(f"WrongRecords: {name}-{partition.partition} has {sorted(found)} from {found_start}, not {sorted(records)} from {start}")
            self.counts["start_above_zero"] += start > 0
            self.counts["with_gaps"] += expected.topic_id in self.compacted and len(records) <= max(records, default=-1)

    def _check_independent(self):
        """Without the objects of the originals, the restored topics are whole, accept the old producers' ids, and are in the next backup."""
        self._wait_saved()
        saved = restored(self.archive)
        for name, expected in self.model.items():
            found = [saved.records[one.group_id] for one in saved.image.topics[name].partitions]
            if list(map(expected.visible, found)) != list(map(expected.visible, expected.records)):
                raise Broken(f"NotBackedUp: {name}")
        self.bucket.refused = "backup/"
        originals = [self._image().topics[name].topic_id.hex() for name in SETTINGS]
        for name in [name for name in self.bucket.objects if any(one in name for one in originals)]:
            del self.bucket.objects[name]
        for name in self.model:
            self._check_whole(name)
            self._check_producers_forgotten(self._image().topics[name])

    def _check_producers_forgotten(self, topic):
        """The first batch of a producer whose id the old records have is neither a duplicate nor out of order."""
        group = topic.partitions[0].group_id
        for producer in self.producers:
            batch = build_batch([Record(0, self.now_ms, b"new", b"0:0:")], producer=(1000 + producer.number, 0, 0))

            def append(partition, done, batch=batch):
                end = partition.log_end_offset
                partition.append(memoryview(bytearray(batch)), -1, lambda result: done(result.error, result.base_offset - end))

            if self._on_leader(group, append) != 0:
                raise Broken(f"OldProducer: {topic.name} has taken a batch of producer {producer.number} for a duplicate")

    # Requests

    def _call(self, request):
        """The result of `request(node)` on some node, or its Refused. None if the node has died."""
        self._wait("a node", self._serving)
        process, answers = self.random.choice(self._serving()), []
        clock = process.clock

        async def run():
            try:
                answers.append(await request(process.node))
            except Refused as refused:
                answers.append(refused)

        clock.run(lambda: process.begin(run()))
        self._wait("the answer", lambda: answers or not clock.alive)
        return answers[0] if answers else None

    def _on_leader(self, group, request):
        """Repeat `request(partition, done)` until it calls `done(NONE, result)`."""
        answers = []

        def attempt():
            process = self.cluster.leader_for_clients(group)
            if process is not None and process.serving and group in process.partitions:
                process.clock.run(lambda: request(process.partitions[group], lambda *answer: answers.append(answer)))
            self.scheduler.run_until(self.scheduler.now_us + 100_000)
            return any(error == ErrorCode.NONE for error, _ in answers)

        self._wait("a leader's answer", attempt)
        return next(result for error, result in answers if error == ErrorCode.NONE)

    def _read_committed(self, group):
        """The log start, and the values by offset."""

        def bounds(partition, done):
            partition.list_offset(-1, -1, False, lambda error, _, end, __: done(error, (partition.log_start_offset, end)))

        start, end = self._on_leader(group, bounds)
        offset, values = start, {}
        while offset < end:

            def read(partition, done, offset=offset):
                partition.read(offset, 1 << 20, -1, True, True, lambda result: done(result.error, result))

            answer = self._on_leader(group, read)
            if answer.last_stable_offset != end:
                raise Broken(f"OpenTransaction: at offset {answer.last_stable_offset} of {end}")
            offset = _take_committed(answer, values) if answer.size else end
        return start, {offset: value for offset, value in values.items() if offset >= start}


def _take_committed(answer, values):
    """Add what a consumer with read_committed takes from the answer to a fetch. Returns the offset of its next fetch."""
    data, aborts = b"".join(answer.chunks), list(answer.aborted_transactions)
    aborting, position = set(), 0
    for offset, length, attributes, last_delta, _, producer_id, _, _ in stored_batches((data,)):
        batch = data[position : position + 12 + length]
        position += len(batch)
        while aborts and aborts[0][1] <= offset + last_delta:
            aborting.add(aborts.pop(0)[0])
        if attributes & CONTROL_BIT:
            if not read_marker(batch).commit:
                aborting.discard(producer_id)
        elif producer_id not in aborting:
            values.update((record.offset, record.value) for record in read_batch(batch))
    return offset + last_delta + 1
