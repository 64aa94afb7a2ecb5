"""The replicas of a deleted topic leave the memory of whole nodes."""

import gc

import pytest

from broker.partition.partition import Partition
from raft.group import RaftGroup
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.cluster import TOPICS
from tests.simulation.whole.mistakes import Mistakes
from wal.logs.group_log import GroupLog


class Deleting(Mistakes):
    def fill(self):
        cluster = self.cluster
        for process in cluster.nodes.values():
            process.start()
        for name in TOPICS:
            cluster.administrator.create(name, 2)
        self._wait("all topics and nodes", lambda: len(cluster.topics) == len(TOPICS) and all(one.serving for one in cluster.nodes.values()))
        self._keep(0)
        self._wait("entries in the log cache", lambda: all(one.node.base.store.cache.size_bytes for one in cluster.nodes.values()))
        self.ids = {name: cluster.forget(name) for name in TOPICS}  # their producers stop
        self.scheduler.run_until(self.scheduler.now_us + 2 * SECOND_US)  # the simulator's own jobs in flight are cycles

    def delete_all(self):
        for name, topic_id in self.ids.items():
            self.cluster.administrator.delete(name, topic_id, lambda: None)
        self.scheduler.run_until(self.scheduler.now_us + 20 * SECOND_US)


@pytest.mark.slow
def test_deleted_replicas_are_freed_although_they_were_frozen():
    """A node freezes its objects after the start, so no collection frees a cycle among them."""
    operator = Deleting(1)
    try:
        operator.fill()
        gc.collect()
        gc.freeze()
        operator.delete_all()
        gc.collect()
        gc.disable()
        gc.unfreeze()
        replicas = [one for one in gc.get_objects() if type(one) in (Partition, RaftGroup, GroupLog)]
    finally:
        gc.unfreeze()
        gc.enable()
        for process in operator.cluster.nodes.values():
            process.clock.alive = False
    assert [one for one in replicas if getattr(one, "group_id", b"")[:16] in operator.ids.values()] == []
