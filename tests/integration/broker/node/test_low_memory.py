"""A node with `low_memory_mode`. benchmarks/low_memory.py has its figures."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

from tests.integration.support.clients import produce, producer_of
from tests.support.processes import ProcessCluster, wait_until


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_the_admin_interface_is_loaded_by_its_first_client_and_the_budget_is_small(tmp_path):
    cluster = ProcessCluster(tmp_path, 1, {"CHRONIK_LOW_MEMORY_MODE": "true"}, forked=False)
    node = cluster.nodes[1]

    def start():
        before = node.log.read_text().count("Ready after") if node.log.exists() else 0
        node.start()
        wait_until("the node", lambda: node.log.read_text().count("Ready after") > before)

    def has_web_framework():
        return "pydantic_core" in Path(f"/proc/{node.pid}/maps").read_text()

    try:
        start()
        assert node.terminate() == 0, "it stops without ever having had a client"
        start()
        producer = producer_of(cluster)
        for _ in range(3):
            produce(producer, "orders", [bytes(900_000)] * 3)  # more than the buffers and the cache hold
        assert not has_web_framework()
        assert json.loads(node.get("/health")[1])["stage"] == "ready"
        assert has_web_framework()
        metrics = dict(line.rsplit(" ", 1) for line in node.get("/metrics")[1].splitlines() if not line.startswith("#"))
        assert float(metrics["chronik_memory_budget_bytes"]) == 128 << 20
        assert float(metrics['chronik_memory_part_bytes{part="log cache"}']) <= 2 << 20
        assert node.terminate() == 0 and cluster.surprises() == []
    finally:
        cluster.stop()
