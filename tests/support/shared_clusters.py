"""A fixture that repairs shared clusters after a failed test, so that one failure does not cause many.

A test that kills, pauses or reconfigures a node undoes that in its last lines, which a failure skips.
"""

from __future__ import annotations

import signal
from collections.abc import Iterator

import pytest

from chronik.testing import Cluster
from tests.support.processes import NODES, NodeProcess


class Remembered:
    """A running node, as it was before a test."""

    def __init__(self, node: NodeProcess) -> None:
        self.node = node
        self._process = node.process
        self._program = node.program
        self._flags = list(node.flags)
        self._environment = dict(node.environment)
        self._started_with = node.started_with

    def restore(self) -> None:
        node = self.node
        if node.fault_file.exists():
            node.faults()
        if node.running and node.process is self._process:
            node.send(signal.SIGCONT)
            return
        node.kill()
        node.program = self._program
        node.flags = self._flags
        node.environment = self._environment
        node.start(**self._started_with)


@pytest.fixture(autouse=True)
def repaired_after_a_failure(request: pytest.FixtureRequest) -> Iterator[None]:
    """pytest sets this up after the fixtures of a wider scope and before those of the test. So whatever runs at that moment is shared."""
    nodes = [Remembered(node) for node in NODES if node.running]
    clusters = [value for value in request.node.funcargs.values() if isinstance(value, Cluster)]
    failures = request.session.testsfailed
    yield
    if request.session.testsfailed == failures:
        return
    for remembered in nodes:
        remembered.restore()
    for remembered in nodes:
        remembered.node.wait_ready()
    for cluster in clusters:
        cluster.resume()
        cluster.end_faults()
        cluster.restart()
