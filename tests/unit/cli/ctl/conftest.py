"""Fixtures for the commands of `kraft-ctl`."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.unit.cli.ctl.support import CLUSTER, HEALTHY, LEADER, MEMBERS, PARTITIONS, Node


@pytest.fixture
def node() -> Iterator[Node]:
    found = Node()
    found.responses = {
        "/health": [(200, HEALTHY)],
        "/admin/cluster": [(200, CLUSTER)],
        "/admin/raft/state": [(200, {"commit_index": 120})],
        "/admin/cluster/members": [(200, MEMBERS)],
        "/admin/cluster/leader": [(200, LEADER)],
        "/admin/cluster/partitions": [(200, PARTITIONS)],
    }
    thread = threading.Thread(target=found.server.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    yield found
    found.server.shutdown()
    thread.join()
    found.server.server_close()


@pytest.fixture(autouse=True)
def contexts_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """No test may reach the current cluster of the developer."""
    monkeypatch.delenv("CHRONIKCTL_CONFIG", raising=False)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    return tmp_path / "chronik" / "contexts.json"
