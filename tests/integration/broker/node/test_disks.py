"""One real node as an operator sets it up: a file of variables, a health check, and the log on a second file system."""

from __future__ import annotations

import json
import os
import shutil
import sys

import pytest

from tests.integration.support.clients import consume, make_topic, produce, producer_of
from tests.support.processes import ProcessCluster, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform == "win32", reason="needs links and sh")]


def test_the_log_is_moved_after_a_kill_and_its_disk_is_missing_once(tmp_path, second_disk):
    values = [b"%d" % number * 2000 for number in range(600)]
    with ProcessCluster(tmp_path, 1) as cluster:
        node = cluster.nodes[1]
        wal = node.directory / "data" / "wal"
        make_topic(cluster, "kept", replicas=1)
        produce(producer_of(cluster), "kept", values[:300])
        node.kill()
        shutil.move(wal, second_disk / "wal")
        wal.symlink_to(second_disk / "wal")
        cluster.start()
        make_topic(cluster, "trimmed", replicas=1, settings={"segment.bytes": "1048576", "retention.bytes": "1", "file.delete.delay.ms": "0"})
        produce(producer_of(cluster), "kept", values[300:])
        node.kill()

        (second_disk / "wal").rename(second_disk / "away")
        (second_disk / "wal").mkdir()
        node.start()
        assert node.process.wait(60) == 4 and "mount its disk" in node.log_tail()
        shutil.rmtree(second_disk / "wal")

        node.start(CHRONIK_CLUSTER_STORAGE_WAL_DIR=str(second_disk / "away"), CHRONIK_KAFKA__LOG_RETENTION_CHECK_INTERVAL_MS="100")
        node.wait_ready()
        assert consume(cluster, "kept", 600) == values
        produce(producer_of(cluster), "trimmed", [os.urandom(100_000) for _ in range(60)])
        segments = second_disk / "away" / "trimmed"
        wait_until("retention", lambda: any(segments.glob("*.log")) and not (segments / "wal_0_00000001.log").exists())
        assert json.loads(node.get("/admin/node/info")[1])["disk"]["total_bytes"] == shutil.disk_usage(second_disk).total
        assert node.terminate() == 0


def test_a_check_from_a_file_of_variables_decides_readiness(tmp_path):
    maintenance, variables = tmp_path / "maintenance", tmp_path / "node.env"
    lines = [
        f"CHRONIK_HEALTH_CHECK_COMMAND=test ! -e {maintenance} || {{ echo $WHY; exit 1; }}",
        "CHRONIK_HEALTH_CHECK_INTERVAL_MS=500",
        "CHRONIK_HEALTH_CHECK_FAILURES=1",
        'WHY="in maintenance"',
    ]
    variables.write_bytes("\r\n".join(lines).encode("utf-16"))
    cluster = ProcessCluster(tmp_path, 1)
    node = cluster.nodes[1]
    node.flags = ["--env-file", str(variables)]
    with cluster:
        maintenance.touch()
        wait_until("the failure", lambda: node.get("/health/ready")[0] == 503)
        assert json.loads(node.get("/health/ready")[1]) == {
            "status": "own_check_failed",
            "reasons": ["health_check.command does not pass: exit code 1: in maintenance"],
        }
        assert node.get("/health/live")[0] == 200
        maintenance.unlink()
        node.wait_ready()
