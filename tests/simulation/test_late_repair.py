"""A node with damaged metadata repairs itself whenever a majority of the others returns."""

from dataclasses import replace
from functools import partial

import pytest

from broker.metadata.joining.joiner import REPLACE_PATIENCE_MS
from chronik._base.errors import DamageError
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.damage import REBUILT_US, Damaged
from wal.entry import META_GROUP
from wal.settings import BLOCK_BYTES


class LateRepair(Damaged):
    def __init__(self, seed=1):
        super().__init__(seed=seed)
        self.seeds = (1, 2, 3)
        self.sick = self.nodes[1]
        self.reporting = set()

    def quarantine(self):
        meta = self.sick.groups[META_GROUP]
        self.sick.clock.run(lambda: self.sick.driver.elections.quarantine(meta, DamageError("damaged by the test")))
        self._wait("the damage is on disk", lambda: bool(meta.log.durable.quarantined))

    def crash_all(self):
        for process in self.nodes.values():
            process.crash()

    def outlast_patience(self):
        self.scheduler.run_until(self.scheduler.now_us + 1000 * REPLACE_PATIENCE_MS + 5 * SECOND_US)
        assert not self.sick.node.restart.is_set()

    def problems(self):
        return {problem.code: problem for problem in self.sick.node.health.problems()}

    def exchange_reports(self):
        """Real nodes do that with their periodic health check."""
        for process in self.nodes.values():
            if process.serving:
                neighbours = process.node.health.neighbours
                if neighbours not in self.reporting:
                    self.reporting.add(neighbours)
                    process.clock.run(neighbours.serve)
                process.clock.run(partial(neighbours.run, process.clock.now_ms()))

    def asks_for_restart(self):
        self.exchange_reports()
        return self.sick.node.restart.is_set()

    def restart_on_request(self):
        """As `cli.start` does it."""
        damaged = self.sick.groups[META_GROUP].core.replica
        self._wait("the node asks for its restart", self.asks_for_restart, REBUILT_US)
        self.sick.crash("all")
        self.sick.start()
        self._heal()
        assert self.sick.groups[META_GROUP].core.replica > damaged
        assert not self.problems().keys() & {"quarantined", "damaged_segment"}


def test_a_node_that_starts_long_before_the_others_says_what_it_waits_for_and_repairs_itself():
    cluster = LateRepair()
    with cluster._running():
        cluster.quarantine()
        cluster.crash_all()
        cluster.sick.start()
        cluster.nodes[2].start()
        cluster.outlast_patience()
        problem = cluster.problems()["no_leader"]
        assert "the metadata of node 1 is damaged" in problem.reason
        assert problem.action == "start node 3"
        cluster.nodes[3].start()
        cluster.restart_on_request()


@pytest.mark.parametrize("has_seeds", [True, False])
def test_damage_that_is_found_while_the_node_runs_is_repaired(has_seeds):
    cluster = LateRepair()
    with cluster._running():
        if not has_seeds:
            cluster.sick.configure = lambda config: replace(config, seeds=())
            cluster.sick.crash()
            cluster.sick.start()
            cluster._heal()
        cluster.quarantine()
        cluster.restart_on_request()


def test_old_damage_waits_until_the_node_is_not_needed_for_a_majority():
    cluster = LateRepair()
    with cluster._running():
        log = cluster.sick.groups[META_GROUP].log
        cluster._wait("entries are in a segment", lambda: bool(log.durable.segments.all()))
        cluster.scheduler.run_until(cluster.scheduler.now_us + 5 * SECOND_US)
        cluster.crash_all()
        cluster.sick.files.flip_bit("data/wal/__meta/wal_0_00000001.log", BLOCK_BYTES + 200)
        cluster.sick.start()
        cluster.nodes[2].start()
        cluster.outlast_patience()
        assert cluster.sick.serving
        assert "damaged_segment" in cluster.problems()
        cluster.nodes[3].start()
        cluster.restart_on_request()


@pytest.mark.parametrize("seed", [1, 2])
def test_old_damage_is_kept_while_the_leader_has_some_too(seed):
    """That leader would find its own damage while it fills the new replica, and then no majority would be left."""
    cluster = LateRepair(seed)
    with cluster._running():
        processes = cluster.nodes.values()
        cluster._wait("entries are in segments", lambda: all(one.groups[META_GROUP].log.durable.segments.all() for one in processes))
        cluster.scheduler.run_until(cluster.scheduler.now_us + 5 * SECOND_US)
        cluster.crash_all()
        for number in (1, 2):
            cluster.nodes[number].files.flip_bit("data/wal/__meta/wal_0_00000001.log", BLOCK_BYTES + 200)
            cluster.nodes[number].start()
        cluster.scheduler.run_until(cluster.scheduler.now_us + 40 * SECOND_US)
        cluster.nodes[3].start()
        for _ in range(300):  # each node gets its turn
            cluster.scheduler.run_until(cluster.scheduler.now_us + SECOND_US)
            cluster.exchange_reports()
            assert not any(one.groups[META_GROUP].log.quarantined for one in processes if one.serving)
        leader = next(one for one in processes if one.groups[META_GROUP].serving)
        assert leader.node.progress.old_meta_damage
        leader.clock.run(lambda: leader.groups[META_GROUP].transfer_leadership(3))
        cluster.restart_on_request()
