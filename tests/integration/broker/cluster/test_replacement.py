"""A node stays away: the others rebuild its replicas at a limited rate. Then it returns, and gets its share by `rebalance`."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from tests.integration.support.clients import consume, make_topic, produce, producer_of
from tests.integration.support.commands import administer
from tests.integration.support.nodes import get, replicas
from tests.support.processes import ProcessCluster, wait_until

RECORDS, SIZE = 64, 64 << 10
SLOW = 1 << 20
ENVIRONMENT = {
    "CHRONIK_KAFKA__CHRONIK_REPLACE_NODE_AFTER_MS": "60000",
    "CHRONIK_KAFKA__CHRONIK_MOVE_BYTES_PER_SECOND": str(SLOW),
}


@pytest.mark.long
def test_the_replicas_of_a_node_that_stays_away_are_rebuilt(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, 4, ENVIRONMENT) as cluster:
        one, gone = cluster.nodes[1], cluster.nodes[4]
        make_topic(cluster, "orders", 4)
        value = os.urandom(SIZE)
        for partition in range(4):
            produce(producer_of(cluster), "orders", [value] * RECORDS, partition)
        held = [place for place, nodes in replicas(one).items() if 4 in nodes]
        gone.kill()

        def task() -> dict[str, Any]:
            return next(iter(get(one, "/admin/tasks")), {})

        wait_until("a task", task, 180)
        assert task()["what"] == "replace node 4" and task()["bytes_per_second"] == SLOW
        wait_until("the reason in the health", lambda: "chronik task cancel 1" in one.get("/health")[1])
        wait_until(
            "a node that copies", lambda: "chronik_replica_throttled{" in "".join(cluster.nodes[node].get("/metrics")[1] for node in (1, 2, 3))
        )
        changed = administer(cluster, "task", "limit", "1", "--throttle", "0", "--at-a-time", "3")
        assert changed.stdout == "replace node 4: 3 partitions at a time, no limit of bytes per second\n", changed.stderr
        wait_until("the end of the task", lambda: task()["state"] != "running")
        assert (task()["state"], task()["done"]) == ("done", len(held)), task()
        assert not any(4 in nodes for nodes in replicas(one).values())

        gone.start()
        gone.wait_ready()
        wait_until("its old replicas to be deleted", lambda: not list(gone.directory.glob("data/wal/orders/*.log")))
        done = administer(cluster, "rebalance", "--throttle", "100000000")
        assert done.returncode == 0, done.stderr + done.stdout
        assert any(4 in nodes for nodes in replicas(one).values())
        for partition in range(4):
            assert consume(cluster, "orders", RECORDS, partition) == [value] * RECORDS
        assert cluster.surprises() == []
