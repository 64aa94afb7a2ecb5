"""The replicas of a deleted topic leave the memory of whole nodes."""

import gc
import multiprocessing
from concurrent.futures import ProcessPoolExecutor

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
        self._wait("all nodes", lambda: all(one.serving for one in cluster.nodes.values()))  # each must get replicas
        for name in TOPICS:
            cluster.administrator.create(name, 2)
        self._wait("all topics", lambda: len(cluster.topics) == len(TOPICS))
        self._keep(0)
        self._wait("entries in the log cache", lambda: all(one.node.base.store.cache.size_bytes for one in cluster.nodes.values()))
        self.ids = {name: cluster.forget(name) for name in TOPICS}  # their producers stop
        self.scheduler.run_until(self.scheduler.now_us + 2 * SECOND_US)  # the simulator's own jobs in flight are cycles

    def delete_all(self):
        for name, topic_id in self.ids.items():
            self.cluster.administrator.delete(name, topic_id, lambda: None)
        self.scheduler.run_until(self.scheduler.now_us + 20 * SECOND_US)

    def count_replicas(self):
        replicas = [one for one in gc.get_objects() if type(one) in (Partition, RaftGroup, GroupLog)]
        return sum(getattr(one, "group_id", b"")[:16] in self.ids.values() for one in replicas)


def replicas_left_after_deletion():
    """Returns how many objects of the topics' replicas are on the heap before the deletion, and after it."""
    operator = Deleting(1)
    operator.fill()
    gc.collect()
    before = operator.count_replicas()
    gc.freeze()
    operator.delete_all()
    gc.collect()
    gc.disable()
    gc.unfreeze()
    return before, operator.count_replicas()


@pytest.mark.slow
def test_deleted_replicas_are_freed_although_they_were_frozen():
    """A node freezes its objects after the start, so no collection frees a cycle among them.

    It needs a heap of its own: other simulations with this seed leave replicas of topics with the same ids.
    """
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
        before, after = process.submit(replicas_left_after_deletion).result()
    assert before > 0
    assert after == 0
