"""Pages with commands are compared with real output. Problems of a busy machine do not count, all others do."""

from __future__ import annotations

import pytest

from broker.node.health.health import STALL_MS
from tests.integration.support.pages import without_busy

STALL = f"- node 1: the event loop was blocked for {STALL_MS} ms, 3 s ago; nothing was served meanwhile\n  the log names the cause\n"
DISK = "- the disk is slow: an fsync took 1200 ms\n  look for other programs that use the disk\n"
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
