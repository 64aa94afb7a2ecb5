"""Scenes of nodes that start after an outage, with their own disks or with older copies. The workload `older_disks` has the random ones."""

import json

import pytest

from broker.io.seal import Provenance, Seal
from broker.node.older_copy import ACCEPT_FILE
from broker.node.witness import METHOD_REMEMBERED, Witness
from broker.replicas.lost_entries import LOST, METADATA, RECORDS
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.cluster import TOPICS
from tests.simulation.whole.older_disks import KNOWN_AFTER_S, PEER_WAIT_S, OlderDisks
from tests.support.examples import examples
from wal.filesystem import read_file, write_durably

pytestmark = pytest.mark.medium

LOST_FOLDER = "data/quarantine/lost"
QUICK_S = 4
"""A start that waits for no absent node, with its elections."""


class Outage(OlderDisks):
    """Three nodes with roles; the others are bystanders."""

    def __init__(self, seed, nodes=3):
        super().__init__(seed, nodes)
        self.pace_us = 2 * SECOND_US
        self.complete, self.behind, self.older = self.random.sample(list(self.nodes.values()), 3)
        self.begin()

    def stop(self, process):
        """SIGTERM."""
        stopping = []
        process.clock.run(lambda: stopping.append(process.begin(process.node.stop())))
        self.wait(lambda: stopping and stopping[0].done())
        process.crash("none")

    def crash_all(self):
        for process in self.nodes.values():
            process.crash()

    def start_copy(self, process):
        """Start a node whose files have been moved to another disk."""
        process.provenance = Provenance(Seal.COPIED)
        process.start()

    def problems(self, process):
        return " ".join(problem.reason for problem in process.node.health.own_problems())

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
    cluster.end()


@pytest.fixture(params=[3, 5])
def cluster(request):
    """With five nodes, some are no seeds."""
    cluster = Outage(0, request.param)
    yield cluster
    cluster.end()


def test_a_restart_beside_a_dead_node_does_not_wait(cluster):
    dead, restarted = cluster.complete, cluster.older
    cluster.cut_off(dead)
    dead.crash()
    for end in (cluster.stop, lambda process: process.crash()):
        cluster.write(3)
        end(restarted)
        cluster.pass_time(2 * PEER_WAIT_S)
        restarted.start()
        assert cluster.wait(lambda: restarted.serving) < QUICK_S


def test_a_node_that_was_away_during_a_rolling_restart_reports_no_outage(cluster):
    away = cluster.older
    cluster.stop(away)
    for process in cluster.nodes.values():
        if process is not away:
            cluster.stop(process)
            process.start()
            cluster.wait(lambda process=process: process.serving)
            cluster.pass_time(1)
    cluster.start_copy(away)
    cluster.wait(lambda: away.serving)
    assert away.node.base.image().outage.never

    cluster.crash_all()
    for process in cluster.nodes.values():
        cluster.start_copy(process)
    cluster.wait(lambda: away.serving)
    assert away.node.base.image().outage.loss_number


def test_a_node_that_gives_up_its_wait_reports_an_outage_unless_a_majority_has_run(cluster):
    dead, reset = cluster.complete, cluster.older
    dead.crash()
    cluster.pass_time(2)
    cluster.cut_off(reset)
    cluster.pass_time(3)
    reset.crash()
    cluster.network.cuts.clear()
    cluster.start_copy(reset)
    assert cluster.wait(lambda: reset.serving) >= PEER_WAIT_S
    has_majority_run = len(cluster.nodes) == 5
    assert reset.node.base.image().outage.never == has_majority_run


def test_a_restart_of_all_nodes_waits_only_for_the_last_one(cluster):
    cluster.write(2)
    cluster.crash_all()
    for process in cluster.nodes.values():
        cluster.pass_time(1)
        assert not any(other.up for other in cluster.nodes.values())
        process.start()
    assert cluster.wait(lambda: all(process.up for process in cluster.nodes.values())) <= 0.2


def test_a_node_that_never_returns_is_awaited_for_the_stated_time(cluster):
    dead, first = cluster.complete, cluster.older
    others = [process for process in cluster.nodes.values() if process is not dead]
    cluster.write(2)
    cluster.crash_all()
    first.start()
    cluster.pass_time(2 * PEER_WAIT_S)
    assert not first.up and "it cannot start without a majority" in cluster.problems(first)
    for process in others:
        process.start()
    cluster.pass_time(PEER_WAIT_S - 1.2)
    assert not any(process.up for process in others)
    assert f"waits for node {dead.id}, which may know" in cluster.problems(first) and "without an answer in 2 s" in cluster.problems(first)
    assert cluster.wait(lambda: all(process.serving for process in others)) < 2 + QUICK_S


@pytest.mark.parametrize("outage", [0], indirect=True)
def test_a_node_that_saw_the_end_and_was_cut_off_then_does_not_vouch(outage):
    complete, behind, older = outage.complete, outage.behind, outage.older
    outage.stop(older)
    archive = older.files.clone()
    outage.cut_off(behind)
    older.start()
    outage.write(6)
    older.crash()
    complete.crash()
    outage.network.cuts.clear()
    outage.put_back(older, archive)
    older.start()
    outage.pass_time(PEER_WAIT_S - 2)
    assert not older.up
    complete.start()
    outage.wait(lambda: outage.refusals)
    assert f"node {complete.id} knows of a later start" in outage.refusals[older.id]


@pytest.mark.parametrize("outage", [0], indirect=True)
def test_a_refusal_lasts_and_nobody_waits_for_the_refused_node(outage):
    complete, behind, older = outage.complete, outage.behind, outage.older
    snapshot = older.files.clone()
    outage.write(3)
    last_flush = older.store.flushed_number
    outage.crash_all()
    outage.put_back(older, snapshot)
    while True:  # each start adds a flush, which must not make the copy look newer
        older.start()
        outage.pass_time(0.3)
        has_caught_up = older.store.flushed_number >= last_flush
        older.crash()
        if has_caught_up:
            break
    behind.start()
    older.start()
    outage.wait(lambda: outage.refusals)
    outage.pass_time(5)
    complete.start()
    assert outage.wait(lambda: complete.serving and behind.serving) < QUICK_S
    outage.crash_all()
    older.start()
    outage.refusals.clear()
    outage.wait(lambda: outage.refusals)
    assert "knows of later writes" in outage.refusals[older.id]


@pytest.mark.parametrize("outage", [0], indirect=True)
def test_a_node_stores_its_last_sightings_when_it_stops(outage):
    behind, older = outage.behind, outage.older
    outage.pass_time(KNOWN_AFTER_S)
    outage.write(0.4)
    outage.stop(behind)
    seen = behind.driver.peers[older.id].flushed_number
    behind.start()
    assert behind.node._witness.testimony().sightings[older.id].flushed_number == seen


@pytest.mark.parametrize("outage", [0], indirect=True)
def test_archives_of_a_stopped_cluster_start_without_a_wait(outage):
    outage.write(2)
    for process in outage.nodes.values():
        outage.stop(process)
    archives = {process: process.files.clone() for process in outage.nodes.values()}
    for process in outage.nodes.values():
        process.start()
    outage.write(6)
    outage.crash_all()
    outage.new_producers()
    for process, archive in archives.items():
        outage.put_back(process, archive)
        process.start()
    assert outage.wait(lambda: all(process.serving for process in archives)) < QUICK_S


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("outage", [0], indirect=True)
def test_snapshots_of_different_moments_start_when_they_are_accepted(outage, restarts):
    outage.write(2)
    first = [dict(producer.history.acknowledged) for producer in outage.producers()]
    snapshots = {}
    for process in outage.nodes.values():
        snapshots[process] = process.files.clone()
        if restarts:
            process.crash()
            process.start()
        outage.write(4)
    outage.crash_all()
    outage.new_producers()
    for process, snapshot in snapshots.items():
        outage.put_back(process, snapshot)
        process.start()
    outage.pass_time(2)
    assert sorted(outage.refusals) == [1, 2]
    for node, refusal in outage.refusals.items():
        assert f"create the empty file data/{ACCEPT_FILE}" in refusal
        write_durably(outage.nodes[node].files, f"data/{ACCEPT_FILE}", b"")
        outage.nodes[node].start()
    outage.wait(lambda: not outage.why_not_settled() and all(producer.batches for producer in outage.producers()))
    present = {value for producer in outage.producers() for value in outage._read(producer)}
    assert present >= {value for offsets in first for value in offsets.values()}
    assert all(process.node.base.image().outage.loss_number for process in snapshots), "open transactions may lack a part"

    assert not any(process.files.exists(f"data/{ACCEPT_FILE}") for process in snapshots)
    outage.crash_all()
    for process in snapshots:
        process.start()
    assert outage.wait(lambda: all(process.serving for process in snapshots)) < QUICK_S


@pytest.mark.parametrize("outage", [0], indirect=True)
def test_a_peer_of_an_earlier_release_ends_the_wait(outage, monkeypatch):
    def serve_as_before(witness):
        witness._base.links.serve(METHOD_REMEMBERED, witness._serve_remembered, open_to_joiners=True)

    outage.crash_all()
    outage.older.start()
    monkeypatch.setattr(Witness, "serve", serve_as_before)
    outage.behind.start()
    assert outage.wait(lambda: outage.older.up) < 1


@pytest.mark.parametrize("outage", [9, 19, *range(examples(4))], indirect=True)
def test_acknowledged_records_are_saved_and_reported(outage):
    """The only node that knows better returns too late. Each record must be in its partition, or in the files that this node saves."""
    random, complete, behind, older = outage.random, outage.complete, outage.behind, outage.older
    outage.write(2)
    behind.crash()
    copy = older.files.clone()
    if random.random() < 0.5:
        older.crash()
        older.start()
        outage.wait(lambda: older.serving)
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

    outage.put_back(older, copy)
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
