"""Whole nodes with slow CPUs or late metadata keep their leaders and make progress. `CHRONIK_SIM_TASK_SEEDS` sets how many seeds run (1)."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.simulation.scheduler import SECOND_US
from tests.simulation.seeds import SEEDS
from tests.simulation.whole.cluster import WholeCluster
from tests.simulation.whole.mistakes import Mistakes
from wal.entry import META_GROUP

pytestmark = pytest.mark.slow


class Scene(Mistakes):
    """Three nodes with a topic and its producers. The invariants are checked after every event."""

    def __init__(self, seed):
        self.cluster = cluster = WholeCluster(seed, nodes=3)
        self.random, self.scheduler, self.nodes = cluster.random, cluster.scheduler, list(cluster.nodes.values())
        cluster.pace_us = SECOND_US
        self.scheduler.after_event = cluster.invariants.after_event
        for node in self.nodes:
            node.start()
        self._wait("three voters", lambda: all(one.serving and len(one.groups[META_GROUP].core.membership.voters) == 3 for one in self.nodes))
        self.create("t")
        self.group = cluster.topics["t"][0].group

    def create(self, name):
        self.cluster.administrator.create(name, 3)
        self._wait(f"topic {name}", lambda: name in self.cluster.topics)
        self.write(name)

    def write(self, name):
        before = {one: one.batches for one in self.cluster.topics[name]}
        self._wait(f"records in {name}", lambda: all(one.batches > batches for one, batches in before.items()))

    def sleep(self, seconds):
        self.scheduler.run_until(self.scheduler.now_us + int(seconds * SECOND_US))

    def starve(self, low_ms=200, high_ms=400):
        for node in self.nodes:
            node.clock.turn_us = 1000 * self.random.randint(low_ms, high_ms)

    def leaders(self):
        return {key: (node, group) for node in self.nodes if node.running for key, group in node.groups.items() if group.serving}

    def terms(self, name):
        leaders = self.leaders()
        return [leaders[one.group][1].term if one.group in leaders else 0 for one in self.cluster.topics[name]]

    def isolate(self, node):
        self.cluster.network.cuts.update(pair for one in self.nodes if one is not node for pair in ((one.id, node.id), (node.id, one.id)))

    def wait_replaced(self, leader):
        """Returns the seconds until another node serves the group."""
        start_us = self.scheduler.now_us
        others = [one for one in self.nodes if one is not leader]
        self._wait("another leader", lambda: any(self.group in one.groups and one.groups[self.group].serving for one in others))
        return (self.scheduler.now_us - start_us) / SECOND_US

    def delay_metadata(self, node, seconds):
        """The node applies `__meta` late, as if it had to read the entries from a slow disk."""
        meta = node.groups[META_GROUP]
        meta.reading = True

        def resume():
            meta.reading = False
            meta.touch()

        node.clock.call_later(int(seconds * 1000), resume)

    def heal(self):
        self.starve(0, 0)
        self.cluster.network.cuts.clear()
        for node in self.nodes:
            node.start()
        self.sleep(3)
        self.write("t")
        for producer in self.cluster.topics["t"]:
            producer.paused = True
        self._wait("equal replicas", lambda: all(one.idle for one in self.cluster.topics["t"]) and not self.cluster.why_not_settled())
        self.cluster.check_records()


@pytest.fixture(params=range(1, SEEDS + 1))
def scene(request):
    scene = Scene(request.param)
    yield scene
    for node in scene.nodes:
        node.clock.alive = False


def test_slow_nodes_keep_their_leaders_and_leases(scene):
    before = {key: group.term for key, (_, group) in scene.leaders().items()}
    scene.starve()
    scene.sleep(20)
    leases = Counter()
    for _ in range(60):
        scene.sleep(1)
        leases.update(group.lease_valid() for _, group in scene.leaders().values())
    scene.write("t")
    assert {key: group.term for key, (_, group) in scene.leaders().items()} == before
    assert not leases[False]
    assert max(len(peer.beats) for node in scene.nodes for peer in node.driver.peers.values()) < 10
    scene.heal()


def test_a_pause_of_all_nodes_costs_no_leader(scene):
    for node in scene.nodes:
        node.clock.stopped = True
    scene.sleep(5)
    for node in scene.nodes:
        node.clock.resume()
    scene.sleep(4)
    assert scene.terms("t") == [1, 1, 1]


def test_slow_nodes_replace_a_killed_leader(scene):
    scene.starve()
    scene.sleep(20)
    leader, _ = scene.leaders()[scene.group]
    leader.crash()
    assert scene.wait_replaced(leader) <= 60
    scene.write("t")
    scene.heal()


def splits_after_isolation(scene):
    """The number of elections without a winner, until slow nodes have replaced their leader."""
    scene.starve()
    scene.sleep(20)
    leader, group = scene.leaders()[scene.group]
    term = group.term
    scene.isolate(leader)
    assert scene.wait_replaced(leader) <= 40
    splits = max(node.groups[scene.group].term for node in scene.nodes) - term - 1
    scene.write("t")
    scene.heal()
    return splits


@pytest.mark.parametrize("scene", [2], indirect=True)
def test_slow_nodes_replace_an_isolated_leader_without_splitting_their_votes(scene):
    assert splits_after_isolation(scene) == 0


@pytest.mark.long
def test_slow_nodes_rarely_split_their_votes():
    """A candidate that was refused gives way to its rival, but its repeated request can still win, in about one failover of a hundred.

    That costs up to two terms. Without `goes_first`, most seeds split.
    """
    splits = []
    for seed in range(1, 21):
        scene = Scene(seed)
        splits.append(splits_after_isolation(scene))
        for node in scene.nodes:
            node.clock.alive = False
    assert sum(splits) <= 2


@pytest.mark.parametrize("restarts", [0, 1, 2])
def test_a_long_lease_ends_before_another_leader_serves(scene, restarts):
    """The leader is frozen, so it does not notice that its followers have become fast, or have restarted."""
    scene.starve()
    scene.sleep(20)
    leader, group = scene.leaders()[scene.group]
    leader.clock.stopped = True
    scene.starve(0, 0)
    for _ in range(restarts):
        for node in scene.nodes:
            if node is not leader:
                node.crash("none")
                node.start()
        scene.sleep(0.5)
    scene.sleep(1)
    assert group.lease_valid()
    scene.wait_replaced(leader)
    assert not group.lease_valid()


def test_failover_is_fast_again_after_overload(scene):
    scene.starve(100, 120)
    scene.sleep(10)
    assert all(node.files.exists("data/promises") for node in scene.nodes)
    scene.starve(0, 0)
    scene._wait("the promises to end", lambda: not any(node.files.exists("data/promises") for node in scene.nodes))
    leader, _ = scene.leaders()[scene.group]
    leader.clock.stopped = True
    assert scene.wait_replaced(leader) <= 2


@pytest.mark.parametrize("slow", ["network", "disk", "cpu", "metadata"])
def test_the_first_epoch_is_one(scene, slow):
    if slow == "network":
        scene.cluster.network.delay_us = (80_000, 160_000)
    elif slow == "cpu":
        scene.starve(80, 160)
        scene.sleep(5)
    for node in scene.nodes:
        if slow == "disk":
            node.disk.slow_us = 150_000
        elif slow == "metadata" and not node.groups[META_GROUP].serving:
            scene.delay_metadata(node, scene.random.uniform(0.2, 0.8))
    scene.create("new")
    assert scene.terms("new") == [1, 1, 1]


def test_the_epochs_of_a_name_never_fall(scene):
    """Random steps: many elections, a new topic of the name, or the return of a former one. One node has its metadata late."""
    scene._keep(3_600_000)
    former = []
    for step in ["elect", "create", "restore", *scene.random.choices(["elect", "create", "restore"], k=4)]:
        highest = max(scene.terms("t"))
        scene.delay_metadata(scene.random.choice(scene.nodes), scene.random.uniform(0, 3))
        if step == "elect":
            node, group = scene.leaders()[scene.cluster.topics["t"][0].group]
            node.driver.elections.require_term(group, highest + 100)
        else:
            former.append(scene._delete("t"))
            scene.create("t") if step == "create" else scene._restore("t", former.pop(0))
        scene.sleep(4)
        scene._wait("leaders", lambda: all(scene.terms("t")))
        assert (max if step == "elect" else min)(scene.terms("t")) > highest, step
    scene._keep(0)
    scene.heal()
