"""Pages with commands are compared with real output. Problems of a busy machine do not count, all others do."""

from __future__ import annotations

import pytest

from broker.node.health.kinds import KINDS
from tests.integration.support.pages import without_busy

STALL = f"- {KINDS['loop_stalled'].effect}: node 1 stood still\n  node 1: the event loop was blocked\n  Next step: the log names the cause\n"
DISK = f"- {KINDS['disk_slow'].effect}: the disk of node 1 is slow\n  Next step: look for other programs that use the disk\n"
FULL = "- node 2: the disk is full: records are refused\n  delete topics\n"


@pytest.mark.parametrize(
    ("printed", "compared"),
    [
        ("healthy\n", "healthy\n"),
        (f"degraded\n{STALL}{DISK}", "healthy\n"),
        (f"degraded\n{STALL}{FULL}{DISK}", f"degraded\n{FULL}"),
        (f"degraded\n{FULL}", f"degraded\n{FULL}"),
        ("degraded\n", "degraded\n"),
        (f"Status: DEGRADED\n{DISK}Leader: none\n", "Status: HEALTHY\nLeader: none\n"),
        (" 1  node1:9093  leader  10    0  degraded\n", " 1  node1:9093  leader  10    0  healthy\n"),
    ],
)
def test_only_problems_of_a_busy_machine_are_ignored(printed: str, compared: str) -> None:
    assert without_busy(printed) == compared
