"""One node is restored from an older copy of its data directory, with the same addresses."""

from __future__ import annotations

import json
import re
import shutil
import signal
from itertools import pairwise
from pathlib import Path

import pytest

from broker.node.term_jump import TERMS_SKIPPED
from tests.integration.support.clients import make_topic, produce, producer_of
from tests.integration.support.nodes import exit_of
from tests.support.processes import ProcessCluster, wait_until


@pytest.mark.slow
@pytest.mark.parametrize(
    ("restarted", "seeds", "reason"),
    [(False, True, "knows of later writes"), (True, True, "knows of a later start"), (True, False, "was started later")],
)
def test_an_older_copy_is_refused_and_the_newest_directory_still_starts(tmp_path: Path, restarted: bool, seeds: bool, reason: str) -> None:
    with ProcessCluster(tmp_path) as cluster:
        node = cluster.nodes[3]
        data = node.directory / "data"
        make_topic(cluster, "orders")
        node.send(signal.SIGSTOP)
        shutil.copytree(data, tmp_path / "older")
        node.send(signal.SIGCONT)
        if restarted:
            node.terminate()
            node.start()
            node.wait_ready()
        producer = producer_of(cluster)
        for _ in range(20):
            produce(producer, "orders", [b"espresso"])
        task = node.post("/admin/snapshot")[1]["task"]
        wait_until("its next report", lambda: all(other.get(f"/admin/tasks/{task}")[0] == 200 for other in cluster.nodes.values()))
        node.kill()
        data.rename(tmp_path / "newest")
        (tmp_path / "older").rename(data)
        node.start(CHRONIK_SEED_NODES=node.seeds if seeds else "[]")
        assert reason in exit_of(node)
        node.start()
        assert "has since run with a copy of it" in exit_of(node)

        shutil.rmtree(data)
        (tmp_path / "newest").rename(data)
        node.start()
        node.wait_ready()
        assert cluster.surprises() == []


@pytest.mark.slow
def test_a_node_without_seeds_skips_no_terms_while_other_nodes_remember_it(tmp_path: Path) -> None:
    """The first of several workers has no seeds."""
    with ProcessCluster(tmp_path) as cluster:
        node = cluster.nodes[1]
        task = node.post("/admin/snapshot")[1]["task"]
        wait_until("its next report", lambda: all(other.get(f"/admin/tasks/{task}")[0] == 200 for other in cluster.nodes.values()))
        node.terminate()
        node.start(CHRONIK_SEED_NODES="[]")
        node.wait_ready()

        def leads() -> bool:
            node.post("/admin/cluster/transfer-leader", target_node_id=1)
            return bool(json.loads(node.get("/health")[1])["is_leader"])

        wait_until("its election", leads)
        terms = sorted({int(term) for one in cluster.nodes.values() for term in re.findall(r"Became leader for term (\d+)", one.log.read_text())})
        assert max(later - earlier for earlier, later in pairwise(terms)) < TERMS_SKIPPED[0] - 1
