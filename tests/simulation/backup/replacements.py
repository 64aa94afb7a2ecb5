"""The workload `replacements`: an operator replaces and deletes a topic and restores positions, cancels and repeats, while nodes are killed.

The model is the records of the topic, the positions of two groups and a queue, and the records of each replaced topic. A backup is a copy of it.
"""

from copy import deepcopy
from dataclasses import dataclass, field

from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC
from broker.metadata.operations.operations import NewTopic
from broker.metadata.tasks import CANCELLED, DONE, RUNNING
from broker.partition.runs import Run
from broker.partition.shares import Progress
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.offset_commit import OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from tests.simulation.backup.topic_restores import TopicRestores
from tests.simulation.invariants import Broken
from tests.simulation.jobs.wire import Wire

TOPIC, QUEUE = "shop", "packing"
GROUPS = ("billing", "shipping")
STEPS = 16


@dataclass
class Shop:
    """`records`: the values by offset. `positions`: by group or queue."""

    records: dict = field(default_factory=dict)
    positions: dict = field(default_factory=dict)


class Replacements(TopicRestores):
    """`saved`: the model by the time of its backup. `kept`: the records of the replaced topics, by their names."""

    def __init__(self, seed, scene="steps"):
        super().__init__(seed, scene, keep_ms=3_600_000)
        self.shop = Shop()
        self.saved = {}
        self.kept = {}
        self.writes = 0

    def steps(self):
        self._keep(0)
        self._create(1)
        self._repeat(
            lambda node: node.progress.member.coordination.internal_topics.ensure(GROUPS_TOPIC), lambda: GROUPS_TOPIC in self._image().topics
        )
        self._kill_for(1_000)
        steps = [self._work, self._back_up, self._replace, self._give_up_replacing, self._delete_and_restore, self._restore_group]
        for step in [self._work, self._back_up, *self.random.sample(steps * 3, STEPS)]:
            step()
            self._pass(0.5)  # all nodes learn of it
            self._check()
        self._end_faults()
        self._wait("all nodes", lambda: len(self._serving()) == len(self.cluster.nodes))
        self._check_names()

    def fewer_partitions(self):
        """The topic had three partitions, and was created again with one. A delayed job of the backup comes back, and no finished one."""
        self._keep(0)
        self._create(3)
        self._repeat(
            lambda node: node.progress.member.coordination.internal_topics.ensure(GROUPS_TOPIC), lambda: GROUPS_TOPIC in self._image().topics
        )
        expected = [self._write(number) for number in range(3)]
        delayed = Progress(3)
        delayed.runs.put(Run(1, 2, due_ms=1 << 60))
        self._store_queue([delayed, Progress(3), delayed])
        self._back_up()
        self._delete(TOPIC)
        self._create(1)
        expected[0] |= {offset + 3: value for offset, value in self._write(0).items()}
        self._store_queue([Progress(2)])
        self._kill_for(1_000)
        task_id = self._begin(max(self.saved), 0, keep_later=True)
        self._wait("the restore", lambda: self._image().tasks[task_id].state != RUNNING)
        self._end_faults()
        self._pass(5)
        groups = [one.group_id for one in self._image().topics[TOPIC].partitions]
        if [self._read_committed(group)[1] for group in groups] != expected:
            raise Broken(f"WrongRecords: after {self._image().tasks[task_id]}")
        found = None
        while not isinstance(found, dict):
            found = self._attempt(lambda node: node.progress.member.shares.positions.read(QUEUE, groups))
        if [(found[group].jobs.delayed, found[group].jobs.due) for group in groups] != [(1, 1), (0, 0), (1, 0)]:
            raise Broken(f"WrongPositions: {found}")

    def _create(self, partitions):
        wanted = [NewTopic(TOPIC, partitions, 3)]
        self._repeat(lambda node: node.base.controller.create_topics(wanted, 5_000, False), lambda: TOPIC in self._image().topics)

    def _store_queue(self, positions):
        topic = self._image().topics[TOPIC]
        packed = {one.group_id: progress.pack() for one, progress in zip(topic.partitions, positions, strict=True)}

        async def store(node):
            await node.progress.member.shares.administration.copy_positions(QUEUE, [topic], packed)
            return True

        self._wait("the positions", lambda: self._attempt(store))

    # Steps

    def _work(self):
        """The application writes and reads, or somebody resets its groups."""
        self.shop.records |= self._write(0)
        for group in self.random.sample([*GROUPS, QUEUE], 2):
            offset = self.shop.positions[group] = self.random.randrange(len(self.shop.records) + 1)
            self._wait("a position", lambda group=group, offset=offset: self._set_queue(offset) if group == QUEUE else self._commit(group, offset))

    def _write(self, number):
        """Append three records to a partition, and return their values by offset."""
        records = {}
        for _ in range(3):
            self.writes += 1
            value = b"%3000d" % self.writes
            batch = build_batch([Record(0, self.now_ms, None, value)], producer=(5000 + self.writes, 0, 0))

            def append(partition, done, batch=batch):
                partition.append(memoryview(bytearray(batch)), -1, lambda result: done(result.error, result.base_offset))

            records[self._on_leader(self._image().topics[TOPIC].partitions[number].group_id, append)] = value
        return records

    def _back_up(self):
        made = None
        while not isinstance(made, dict) or self.archive.at(made["time_ms"]).stale:
            made = self._call(lambda node: node._operations.remote.back_up(30_000))
        self.saved[made["time_ms"]] = deepcopy(self.shop)

    def _replace(self, rate=0):
        at_ms, before = self.random.choice(list(self.saved)), set(self._image().topics)
        task_id = self._begin(at_ms, rate)
        if rate:
            self._pass(self.random.choice((0, 1)))
            if self._image().tasks[task_id].state == RUNNING:
                self._commit(GROUPS[0], 999, only_if_closed=True)
            self._repeat(lambda node: node._movement.cancel_task(str(task_id)), lambda: self._image().tasks[task_id].state != RUNNING)
        elif self.random.random() < 0.5:
            self._pass(self.random.random())
            self._kill_controller()
        self._wait("the restore", lambda: all(task_id in one.image.tasks and one.image.tasks[task_id].state != RUNNING for one in self._serving()))
        task = self._image().tasks[task_id]
        if task.state == CANCELLED and "is as before the restore" in task.message:
            self.counts["replacement_cancelled"] += 1
            return
        if task.state != DONE:
            raise Broken(f"WrongEnd: {task}")
        for name in self._image().topics.keys() - before - {TOPIC}:
            self.kept[name] = self.shop.records
            self.counts["replaced"] += 1
        self.shop = deepcopy(self.saved[at_ms])

    def _give_up_replacing(self):
        """At one byte per second, it never comes as far as the positions."""
        self._replace(rate=1)

    def _delete_and_restore(self):
        self._delete(TOPIC)
        self._pass(0.5)
        self.counts["restored_after_deletion"] += 1
        self._replace()

    def _restore_group(self):
        at_ms = self.random.choice(list(self.saved))
        group, offset = self.random.choice(sorted(self.saved[at_ms].positions.items()))
        answer = None
        while not isinstance(answer, dict):
            answer = self._call(lambda node: node._operations.part_restores.group(group, at_ms, False, False))
            self._pass(0.5)
        if offset <= len(self.shop.records):
            self.shop.positions[group] = offset
            self.counts["group_restored"] += 1

    # Checks

    def _check(self):
        for name, records in {TOPIC: self.shop.records, **self.kept}.items():
            found = self._read_committed(self._partition(name))[1]
            if found != records:
                raise Broken(f"WrongRecords: {name} has {sorted(found)}, not {sorted(records)}")
        found = None
        while not isinstance(found, dict):
            found = self._attempt(self._positions)
        if found != self.shop.positions:
            raise Broken(f"WrongPositions: {found} instead of {self.shop.positions}")

    async def _positions(self, node):
        member = node.progress.member
        found = {one.name: offset for one in await member.positions.readers(TOPIC) for _, _, offset in one.offsets}
        (queue,) = (await member.shares.positions.read(QUEUE, [self._partition(TOPIC)])).values()
        if queue.error:
            raise KafkaError(queue.error)
        return found | ({QUEUE: queue.start_offset} if queue.start_offset >= 0 else {})

    def _check_names(self):
        """Also the nodes that were away, or have started from an older image, find each replica by the name that it has now."""
        self._pass(2)
        for process in self._serving():
            for name in (TOPIC, *self.kept):
                partition = process.member.replicas.get(name, 0)
                if partition is None or (partition.topic, partition.group_id) != (name, self._partition(name)):
                    raise Broken(f"WrongName: node {process.id} does not find {name}")

    # Requests

    def _partition(self, topic):
        return self._image().topics[topic].partitions[0].group_id

    def _begin(self, at_ms, rate, keep_later=False):
        """A request without an answer may have acted."""
        known = set(self._image().tasks)
        request = {"topic": TOPIC, "at_ms": at_ms, "bytes_per_second": rate, "replace": True, "keep_later": keep_later}
        while not self._image().tasks.keys() - known:
            answer = self._call(lambda node: node._operations.restores.start(**request))
            self._pass(0.1 if isinstance(answer, dict) else 6)
            if isinstance(answer, dict):
                self._wait("the task", lambda answer=answer: int(answer["task"]) in self._image().tasks)
        return max(self._image().tasks)

    def _attempt(self, request):
        """Like `_call`, and None after a KafkaError."""

        async def guarded(node):
            try:
                return await request(node)
            except KafkaError:
                return None

        answer = self._call(guarded)
        self._pass(0.1)
        return answer

    def _repeat(self, request, is_done):
        while not is_done():
            self._attempt(request)
            self._pass(0.5)

    def _commit(self, group, offset, only_if_closed=False):
        """Returns whether it is stored. `only_if_closed`: as a consumer that is left running during a restore."""
        process, answers = self.cluster.leader_for_clients(self._partition(GROUPS_TOPIC)), []
        topic = process.image.topics.get(TOPIC) if process is not None and process.serving else None
        if topic is None or topic.restoring != only_if_closed:
            return False
        partitions = [OffsetCommitRequestPartition(partition_index=0, committed_offset=offset)]
        wire = Wire(process)
        wire.send(
            OffsetCommitRequest(group_id=group, topics=[OffsetCommitRequestTopic(topic_id=topic.topic_id, partitions=partitions)]), answers.append
        )
        self._wait("the answer to a commit", lambda: answers or not wire.clock.alive)
        return bool(answers) and answers[0].topics[0].partitions[0].error_code == ErrorCode.NONE

    def _set_queue(self, offset):
        topic = self._image().topics[TOPIC]
        found = self._attempt(lambda node: node.progress.member.shares.administration.set_offsets(QUEUE, [topic], {self._partition(TOPIC): offset}))
        return found is not None and not any(one.error for one in found.values())
