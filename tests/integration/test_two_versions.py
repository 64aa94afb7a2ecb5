"""An upgrade without stopping: nodes of an older version, whose wheel is built from git, and of this one work side by side."""

from __future__ import annotations

import io
import json
import os
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

import chronik
from tests.integration.load import Load
from tests.integration.support import make_topic
from tests.integration.test_moving import FEW_COORDINATORS, ctl, in_sync
from tests.processes import ROOT, ProcessCluster, wait_until

OLDER = "c5fb51d"
"""The oldest commit from which a cluster can be upgraded without stopping. Raise it only with a note in CHANGELOG.md."""


def older_version(folder: Path, commit: str = OLDER) -> list[str]:
    """Build and install the wheel of the older version, and return the command line of its `chronik-server`."""
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"commit {commit} is not available: {archive.stderr.decode()[:200]}")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extractall(folder / "sources", filter="data")
    pip, site = (sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"), folder / "site"
    build = ("wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", str(folder), str(folder / "sources"))
    subprocess.run([*pip, *build], env={**os.environ, "CHRONIK_COMPILED": "0"}, check=True)
    subprocess.run([*pip, "install", "--no-deps", "--no-index", "--target", str(site), *map(str, folder.glob("*.whl"))], check=True)
    # Before the editable installation of this version.
    return ["env", f"PYTHONPATH={site}", sys.executable, "-P", str(site / "chronik" / "__main__.py")]


@pytest.mark.long
@pytest.mark.timeout(400)
def test_nodes_are_upgraded_one_after_the_other_under_load(tmp_path: Path) -> None:
    older = older_version(tmp_path / "older")
    cluster = ProcessCluster(tmp_path, environment=FEW_COORDINATORS)
    for node in cluster.nodes.values():
        node.program = older
    with cluster:
        with Load(cluster) as load:
            for node in cluster.nodes.values():
                wait_until("all replicas to be in sync", lambda: in_sync(cluster))
                assert node.terminate() == 0
                node.program = chronik.program()
                node.start()
                node.wait_ready()
                make_topic(cluster, f"made-with-{node.node}-upgraded")
                load.wait_progress()
                if node.node == 2:
                    while (refused := node.post("/admin/cluster/rebalance"))[0] == 503:  # an election
                        node.wait_ready()
                    assert (refused[0], refused[1]["error"]) == (409, "older_version"), refused
        assert load.problems() == [] and cluster.surprises() == []

        # Nothing prevents a return until the first task is stored.
        wait_until("the new level", lambda: ctl(cluster, "rebalance").returncode == 0)
        third = cluster.nodes[3]
        third.terminate()
        third.program = older
        third.start()
        assert third.process is not None and third.process.wait(60) != 0
        assert "start the version that wrote it or a later one" in third.log_tail() or "install the version of the other nodes" in third.log_tail()
        third.program = chronik.program()
        third.start()
        third.wait_ready()
        assert json.loads(third.get("/admin/tasks")[1])[0]["state"] == "done"


@pytest.mark.long
@pytest.mark.timeout(400)
def test_the_last_release_is_upgraded_under_load_and_a_node_can_go_back_meanwhile(tmp_path):
    released, current = older_version(tmp_path / "older", "c7e7c31e"), chronik.program()
    cluster = ProcessCluster(tmp_path, environment=FEW_COORDINATORS)
    for node in cluster.nodes.values():
        node.program = released
    with cluster:
        with Load(cluster) as load:
            for step, (number, program) in enumerate([(1, current), (2, current), (1, released), (3, current), (1, current)]):
                wait_until("all replicas to be in sync", lambda: in_sync(cluster))
                node = cluster.nodes[number]
                assert node.terminate() == 0
                node.program = program
                node.start()
                node.wait_ready()
                make_topic(cluster, f"step-{step}")
                load.wait_progress()
        assert load.problems() == [] and cluster.surprises() == []
