"""After an outage of all nodes, one starts from an older copy of its disk and forms a majority with a node that was behind.

Every acknowledged record must then be in its partition, or in the files that the third node has saved. Health must report these until they are gone.
"""

import json
from functools import partial

import pytest

from broker.replicas.lost_entries import LOST, METADATA, RECORDS
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.cluster import HEAL_US, STEP_US, TOPICS, WholeCluster
from tests.support.examples import examples
from wal.filesystem import read_file

pytestmark = pytest.mark.medium

LOST_FOLDER = "data/quarantine/lost"


class Outage(WholeCluster):
    """Raft's invariants are not checked: the older copy breaks them."""

    def __init__(self, seed):
        super().__init__(seed, nodes=3)
        self.pace_us = 2 * SECOND_US
        self.complete, self.behind, self.older = self.random.sample(list(self.nodes.values()), 3)
        for process in self.nodes.values():
            process.start()
        for name in TOPICS:
            self.scheduler.at(SECOND_US, partial(self.administrator.create, name, 2))
        self._heal()

    def producers(self):
        return [producer for producers in self.topics.values() for producer in producers]

    def pass_time(self, seconds):
        """Nodes that ask for a restart get it."""
        for _ in range(int(seconds * SECOND_US) // STEP_US):
            self.scheduler.run_until(self.scheduler.now_us + STEP_US)
            for process in self.nodes.values():
                if process.running and process.node.restart.is_set():
                    process.crash()
                    process.start()

    def wait(self, condition):
        deadline_us = self.scheduler.now_us + HEAL_US
        while not condition():
            assert self.scheduler.now_us < deadline_us, self.why_not_settled()
            self.pass_time(1)

    def write(self, seconds):
        for producer in self.producers():
            producer.paused = False
            if producer.idle:
                producer.next_batch()
        self.pass_time(seconds)

    def new_producers(self):
        """The partitions have forgotten the sequence numbers of the old ones."""
        for name in TOPICS:
            self.produce(name, self.forget(name), 2)

    def saved(self, name):
        files = self.complete.files
        paths = [f"{LOST_FOLDER}/{folder}/{name}" for folder in files.list(LOST_FOLDER)]
        return [json.loads(line) for path in paths if files.exists(path) for line in read_file(files, path).splitlines()]

    def reported(self, process):
        return [problem for problem in process.node.health.own_problems() if problem.code == LOST.code]


@pytest.fixture
def outage(request):
    cluster = Outage(request.param)
    yield cluster
    for process in cluster.nodes.values():
        process.clock.alive = False


@pytest.mark.parametrize("outage", [9, 19, *range(examples(4))], indirect=True)
def test_acknowledged_records_are_saved_and_reported(outage):
    random, complete, behind, older = outage.random, outage.complete, outage.behind, outage.older
    outage.write(2)
    behind.crash()
    copy = older.files.clone()
    if random.random() < 0.5:
        older.crash()
        older.start()
    outage.write(12)
    creates_topic = random.random() < 0.5
    if creates_topic:
        outage.administrator.create("forgotten", 1)
        outage.wait(lambda: "forgotten" in outage.topics)
        outage.forget("forgotten")
        outage.pass_time(6)
    complete.crash()
    older.crash()
    acknowledged = [producer.history.acknowledged for producer in outage.producers()]
    outage.new_producers()

    older.replace_disk()
    older.files.names, older.files._durable_names = copy.names, copy._durable_names
    behind.start()
    older.start()
    outage.wait(lambda: behind.serving and older.serving)
    outage.pass_time(random.choice((0, 3, 10)))
    complete.start()
    for _ in range(random.choice((0, 3))):
        outage.pass_time(random.uniform(0.2, 4))
        complete.crash()
        complete.start()
    outage.wait(lambda: complete.serving and not complete.store.quarantined)
    for producer in outage.producers():
        producer.paused = True
    outage.pass_time(10)

    present = {value for producer in outage.producers() for value in outage._read(producer)}
    saved = {row["value"].encode() for row in outage.saved(RECORDS)}
    wanted = {value for offsets in acknowledged for value in offsets.values()}
    assert wanted - present, "the scene loses records"
    assert wanted - present <= saved and not saved & present
    assert ("forgotten" in json.dumps(outage.saved(METADATA))) == creates_topic
    assert present >= {value for producer in outage.producers() for value in producer.history.acknowledged.values()}
    assert complete.image == behind.image

    complete.crash()
    complete.start()
    outage.wait(lambda: complete.serving)
    complete.node.base.troubles.tick(complete.clock.now_ms())
    assert outage.reported(complete) and not outage.reported(behind) and not outage.reported(older)
    for path in complete.files.paths():
        if path.startswith(LOST_FOLDER):
            complete.files.remove(path)
    outage.wait(lambda: not outage.reported(complete))


@pytest.mark.parametrize("outage", [0], indirect=True)
def test_an_idle_node_writes_no_marks(outage):
    outage.pass_time(15)
    files = outage.complete.files
    files.remove("data/committed")
    outage.pass_time(30)
    assert not files.exists("data/committed")
    outage.write(7)
    assert files.exists("data/committed")
