"""Slow disks and starved processes under whole nodes: producers go on, leaderships leave and return, and equal nodes move nothing.

`CHRONIK_SIM_LIMPING_SEEDS` sets how many seeds of random steps run (1).
"""

import os
from collections import Counter
from contextlib import contextmanager

import pytest

from broker.metadata.operations.operations import NewTopic
from broker.replicas import limping
from broker.replicas.cpu_race import METHOD_CPU_RACE
from broker.replicas.limping import METHOD_LIMPING, WELL_MS
from broker.replicas.slow_cpu import SHED_MS
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.cluster import WholeCluster
from wal.entry import META_GROUP

pytestmark = pytest.mark.slow

SEEDS = int(os.environ.get("CHRONIK_SIM_LIMPING_SEEDS", "1"))
HUNG, SLOW, WELL = -1, 200, 0
STARVED, FAST = (2, 100), (100, 0)
"""Percent of a core, and ms for a turn of the loop."""
CPU = "cpu_limping"
STEP_US = 100_000
WELL_S = WELL_MS // 1000
WITH_RACE_S = 2.5
"""Longest wait of a producer if a short fault starts a race, in which the node takes no records."""


class Scene:
    """A cluster with one partition and one producer per node."""

    def __init__(self, seed, nodes):
        self.cluster = cluster = WholeCluster(seed, nodes)
        cluster.late, cluster.seeds, cluster.pace_us = 0, (1, 2, 3), 600_000
        self.nodes, self.scheduler = cluster.nodes, cluster.scheduler
        self.scheduler.after_event = cluster.invariants.after_event

    def start(self):
        for process in self.nodes.values():
            process.start()
        self.wait(lambda: not self.cluster.why_not_settled(), 30)
        self.cluster.administrator.create("t", len(self.nodes))
        self.wait(lambda: self.cluster.topics and self.balanced(), 30)
        self.producers = self.cluster.topics["t"]
        self.run(2)

    def disks(self, delay_ms, *nodes):
        for node in nodes:
            disk = self.nodes[node].disk
            disk.hung, disk.slow_us = delay_ms == HUNG, 1000 * max(delay_ms, 0)

    def cpus(self, percent, turn_ms, *nodes):
        for node in nodes:
            clock = self.nodes[node].clock
            clock.set_share(percent / 100)
            clock.turn_us = 1000 * turn_ms

    def led(self, node):
        return {group.group_id: group.term for group in self.nodes[node].groups.values() if group.serving}

    def leaders(self):
        return {node: self.led(node) for node in self.nodes}

    def controller(self):
        return next(node for node in self.nodes if META_GROUP in self.led(node))

    def balanced(self):
        return all(self.led(node).keys() - {META_GROUP} for node in self.nodes)

    def limping(self, code="disk_limping"):
        return {node for node, process in self.nodes.items() if code in [one.code for one in process.node.health.own_problems()]}

    def wait(self, condition, seconds):
        end_us = self.scheduler.now_us + seconds * SECOND_US
        while not condition():
            assert self.scheduler.now_us < end_us, f"not within {seconds} s"
            self.scheduler.run_until(self.scheduler.now_us + STEP_US)

    def run(self, seconds):
        """Returns the longest time in which a producer got no acknowledgement, in seconds."""
        steps = Counter()
        for _ in range(int(seconds * SECOND_US / STEP_US)):
            self.scheduler.run_until(self.scheduler.now_us + STEP_US)
            steps.update((producer, producer.batches) for producer in self.producers)
        return max(steps.values()) * STEP_US / SECOND_US

    def pause_producers(self):
        for producer in self.producers:
            producer.paused = True
        self.wait(lambda: all(producer.idle for producer in self.producers), 30)


@contextmanager
def playing(seed=2, nodes=3):
    scene = Scene(seed, nodes)
    try:
        scene.start()
        yield scene
        scene.disks(WELL, *scene.nodes)
        scene.cpus(*FAST, *scene.nodes)
        scene.pause_producers()
        scene.wait(lambda: not scene.cluster.why_not_settled(), 30)
        scene.cluster.check_records()
    finally:
        for process in scene.nodes.values():
            process.clock.alive = False


@pytest.mark.parametrize("fault", [pytest.param(HUNG, marks=pytest.mark.long), SLOW])
def test_leaderships_leave_a_bad_disk_and_return_when_it_has_been_well(fault):
    with playing() as scene:
        node = scene.controller()
        scene.disks(fault, node)
        assert scene.run(4) < 3 and not scene.led(node) and scene.controller() != node
        after = scene.leaders()
        assert scene.run(WELL_S + 15) < 1
        scene.disks(WELL, node)
        assert scene.run(WELL_S - 2) < 1
        assert scene.leaders() == after and scene.limping() == {node}
        scene.wait(scene.balanced, 15)
        assert not scene.limping()


@pytest.mark.parametrize("nodes", [(1, 2, 3), pytest.param((1, 2), marks=pytest.mark.long)])
def test_nobody_moves_without_a_faster_majority(nodes):
    with playing() as scene:
        before = scene.leaders()
        for fault in (60, SLOW, 1500, HUNG, WELL):
            scene.disks(fault, *nodes)
            scene.run(8)
            assert scene.leaders() == before and not scene.limping()


def test_a_short_stall_moves_nothing():
    with playing() as scene:
        before = scene.leaders()
        for _ in range(5):
            scene.disks(HUNG, 1)
            scene.run(0.9)
            scene.disks(WELL, 1)
            scene.run(1.2)
        assert scene.leaders() == before and not scene.limping()


@pytest.mark.long
def test_idle_slow_disks_come_to_rest():
    with playing() as scene:
        scene.disks(400, *scene.nodes)
        scene.run(8)
        scene.pause_producers()
        scene.run(15)
        flushes = scene.nodes[1].store.flushed_number
        scene.run(15)
        assert scene.nodes[1].store.flushed_number == flushes


def test_the_last_hung_disk_of_three_hands_over():
    with playing() as scene:
        scene.disks(HUNG, 1, 2, 3)
        scene.run(6)
        scene.disks(WELL, 1, 2)
        scene.wait(lambda: not scene.led(3), 3)


def test_a_hung_disk_hands_over_to_slow_ones():
    with playing() as scene:
        scene.disks(300, 1, 2)
        scene.disks(HUNG, 3)
        scene.wait(lambda: not scene.led(3), 6)


def test_a_hung_node_that_leads_nothing_gets_nothing_back():
    with playing() as scene:
        for group in scene.nodes[1].groups.values():
            scene.nodes[1].clock.run(lambda group=group: group.transfer_leadership(2))
        scene.run(0.5)
        before = scene.leaders()
        scene.disks(HUNG, 1)
        assert scene.run(8) < 1 and scene.leaders() == before and scene.limping() == {1}


def test_a_partition_with_two_replicas_keeps_its_leader():
    with playing() as scene:
        scene.cluster.administrator.ask(lambda one: one.node.base.controller.create_topics([NewTopic("two", 3, 2)], 5_000, False), lambda _: None)
        scene.run(3)
        needed = {group: term for group, term in scene.led(1).items() if scene.nodes[1].groups[group].log.topic == "two"}
        scene.disks(HUNG, 1)
        scene.run(8)
        assert needed and scene.led(1) == needed


def test_a_node_that_has_handed_over_reads_producers_although_its_memory_is_full():
    with playing() as scene:
        process = scene.nodes[1]
        scene.disks(HUNG, 1)
        process.store.memory_limit_bytes, limit = 1, process.store.memory_limit_bytes
        scene.wait(lambda: process.node.base.pressure.paused, 2)
        scene.wait(lambda: not process.node.base.pressure.paused, 3)
        assert not scene.led(1)
        process.store.memory_limit_bytes = limit


@pytest.mark.long
def test_a_controller_of_an_older_release_returns_nothing_to_a_slow_disk():
    with playing() as scene:
        for node in (2, 3):
            del scene.nodes[node].transport.server._methods[METHOD_LIMPING]
        scene.disks(SLOW, 1)
        scene.run(4)
        after = scene.leaders()
        scene.run(15)
        assert not after[1] and scene.leaders() == after


@pytest.mark.parametrize("seed", range(SEEDS))
def test_random_disks_limp_one_at_a_time(seed):
    """The model: the node with the bad disk leads nothing, no other node begins to limp, and no producer waits for three seconds."""
    with playing(seed, 3 + seed % 3) as scene:
        random = scene.cluster.random
        for _ in range(6):
            node, before = random.choice(list(scene.nodes)), scene.limping()
            scene.disks(random.choice((HUNG, HUNG, 80, SLOW, 2000)), node)
            seconds = random.choice((0.5, 1.5, 5, 12))
            assert scene.run(seconds) < 3
            if seconds >= 5:
                scene.wait(lambda node=node: not scene.led(node), 4)  # a node that led nothing may just have got a partition back
            assert scene.limping() <= before | {node}
            if random.random() < 0.3:
                scene.nodes[node].crash()
                scene.nodes[node].start()
                scene.wait(lambda node=node: scene.nodes[node].serving, 15)
            scene.disks(WELL, node)
            scene.run(random.choice((4, 10)))


def test_leaderships_leave_a_starved_node_and_return_when_it_has_been_well():
    with playing() as scene:
        node = scene.controller()
        scene.cpus(*STARVED, node)
        assert scene.run(4) < 3 and not scene.led(node) and scene.controller() != node
        after = scene.leaders()
        scene.cpus(10, 0, node)  # As a follower it is punctual, but it still gets too little.
        assert scene.run(WELL_S + 10) < 1
        scene.cpus(*FAST, node)
        assert scene.run(WELL_S - 2) < 1
        assert scene.leaders() == after and scene.limping(CPU) == {node} and not scene.limping()
        scene.wait(scene.balanced, 25)
        assert not scene.limping(CPU)


@pytest.mark.parametrize(
    "cpus",
    [
        pytest.param({1: STARVED, 2: STARVED, 3: STARVED}, id="all are starved"),
        pytest.param({1: (10, 100), 2: (10, 0), 3: (10, 0)}, id="equal limits, and only one has much to do"),
        pytest.param({1: STARVED, 2: (15, 0), 3: (15, 0)}, id="the others have little, too"),
        pytest.param({1: STARVED, 2: STARVED}, id="one well node is no majority"),
        pytest.param({1: (100, 300)}, id="busy"),
    ],
)
def test_nobody_moves_without_a_majority_that_gets_much_more_cpu(cpus):
    with playing() as scene:
        before = scene.leaders()
        for node, cpu in cpus.items():
            scene.cpus(*cpu, node)
        assert scene.run(20) < 5
        assert scene.leaders() == before and not scene.limping(CPU)


def test_pauses_and_short_shortages_move_nothing():
    with playing() as scene:
        before, clock = scene.leaders(), scene.nodes[1].clock
        for _ in range(3):
            scene.cpus(0, 0, 1)
            clock.stopped = True
            scene.run(0.7)
            scene.cpus(*FAST, 1)
            clock.resume()
            assert scene.run(3) < WITH_RACE_S
            scene.cpus(*STARVED, 1)
            scene.run(0.7)
            scene.cpus(*FAST, 1)
            assert scene.run(3) < WITH_RACE_S
        assert scene.run(3) < 1
        assert scene.leaders() == before and not scene.limping(CPU)


@pytest.mark.parametrize("keeps_one", [False, True])
def test_producers_are_disconnected_only_if_no_partition_stays(keeps_one, monkeypatch):
    with playing() as scene:
        disconnects = []
        scene.nodes[1].node.base.pressure.on_disconnect(lambda: disconnects.append(1))
        if keeps_one:
            monkeypatch.setattr(limping, "successors", lambda group, nodes, _slack: sorted(nodes) if group.group_id == META_GROUP else [])
        assert scene.controller() == 1
        scene.cpus(*STARVED, 1)
        scene.run(6)
        assert scene.controller() != 1 and bool(scene.led(1)) == keeps_one
        assert len(disconnects) == (not keeps_one)


def test_a_node_limps_no_longer_when_the_others_are_as_starved():
    with playing() as scene:
        scene.cpus(*STARVED, 1)
        scene.wait(lambda: scene.limping(CPU), 4)
        scene.cpus(5, 0, 1, 2, 3)
        scene.pause_producers()
        scene.wait(lambda: not scene.limping(CPU), WELL_S + 15)


def test_a_race_without_an_answer_stops_no_writes_for_long():
    with playing() as scene:
        scene.cluster.network.call_delay_us = lambda method, _: 60 * SECOND_US if method == METHOD_CPU_RACE else 0
        scene.cpus(*STARVED, 1)
        pressure = scene.nodes[1].node.base.pressure
        scene.wait(lambda: pressure.paused, 4)
        scene.wait(lambda: not pressure.paused, SHED_MS / 1000 + 0.5)
        assert scene.run(4) < 3


def test_peers_of_an_older_release_do_not_race():
    with playing() as scene:
        for node in (2, 3):
            del scene.nodes[node].transport.server._methods[METHOD_CPU_RACE]
        scene.cpus(*STARVED, 1)
        assert scene.run(10) < 3 and not scene.limping(CPU)


@pytest.mark.parametrize("seed", range(SEEDS))
def test_random_nodes_are_starved_one_at_a_time(seed):
    """The model: a node that is starved for long leads nothing, one that is busy does not begin to limp, and nor does any other."""
    with playing(seed, 3 + seed % 3) as scene:
        random = scene.cluster.random
        for _ in range(6):
            node, before = random.choice(list(scene.nodes)), scene.limping(CPU)
            percent = random.choice((1, 2, 10, 20, 100))
            scene.cpus(percent, random.choice((60, 100)), node)
            seconds = random.choice((0.3, 1.5, 5, 12))
            assert scene.run(seconds) < 3
            if seconds >= 5 and percent < 100:
                scene.wait(lambda node=node: not scene.led(node), 10)
            assert scene.limping(CPU) <= (before | {node} if percent < 100 else before)
            if random.random() < 0.3:
                scene.nodes[node].crash()
                scene.nodes[node].start()
                scene.wait(lambda node=node: scene.nodes[node].serving, 15)
            scene.cpus(*FAST, node)
            scene.run(random.choice((4, 10)))
