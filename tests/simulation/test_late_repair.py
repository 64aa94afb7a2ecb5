"""A node with damaged metadata repairs itself whenever a majority of the others returns."""

from dataclasses import replace

import pytest

from broker.metadata.joining.joiner import REPLACE_PATIENCE_MS
from chronik._base.errors import DamageError
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.damage import REBUILT_US, Damaged
from wal.entry import META_GROUP
from wal.settings import BLOCK_BYTES


class LateRepair(Damaged):
    def __init__(self):
        super().__init__(seed=1)
        self.seeds = (1, 2, 3)
        self.sick = self.nodes[1]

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

    def restart_on_request(self):
        """As `cli.start` does it."""
        damaged = self.sick.groups[META_GROUP].core.replica
        self._wait("the node asks for its restart", self.sick.node.restart.is_set, REBUILT_US)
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
