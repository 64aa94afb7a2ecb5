"""What an operator finds on a node that has just joined."""

from __future__ import annotations

import logging

import pytest

from tests.path_costs.many_partitions import Nodes
from wal.tools.inspect import verify


def test_the_metadata_has_a_folder_and_the_log_names_the_raft_address(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.INFO, "chronik_server"):
        nodes = Nodes()
    nodes.stop()
    for process in nodes.processes:
        assert process.files.exists("data/wal/__meta")
        assert verify("data/wal/__meta/", fs=process.files).frames, "its entries are in the journal"
        assert process.node is not None and f"Raft on {process.node.base.links.own_address}: " in caplog.text
