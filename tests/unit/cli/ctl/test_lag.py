"""`chronik lag` and the figures of single nodes, when a part of the cluster does not respond."""

from __future__ import annotations

from cli.ctl.exits import Exit
from tests.unit.cli.ctl.support import HEALTHY, MEMBERS, Node, run

BILLING = {"group": "billing", "state": "Stable", "status": "ok", "lag": 0, "lag_ms": 0}
MAILER = {"group": "mailer", "state": "Empty", "status": "stopped", "lag": 7, "lag_ms": 90_000}
LEADERLESS = {"code": "leaderless_partitions", "severity": "degraded", "reason": "3 of 9 partitions have no leader", "action": "start the nodes"}


def test_groups_that_do_not_keep_up_come_first_and_are_explained(node: Node) -> None:
    node.responses["/admin/groups"] = [(200, [BILLING, MAILER])]
    code, text = run(node, "lag")
    assert code == Exit.OK and [line.split()[0] for line in text.splitlines()] == ["GROUP", "mailer", "billing"]
    code, text = run(node, "lag", "--problems")
    assert code == Exit.FAILED and "1m30s" in text and "commits nothing" in text and "billing" not in text
    node.responses["/admin/groups"] = [(200, [BILLING])]
    assert run(node, "lag", "--problems") == (Exit.OK, "all groups keep up\n")


def test_groups_whose_coordinator_is_missing_are_not_called_fine(node: Node) -> None:
    node.responses |= {"/admin/groups": [(200, [])], "/health": [(503, {**HEALTHY, "problems": [LEADERLESS]})]}
    assert run(node, "lag", "--problems") == (Exit.FAILED, "groups may be missing: 3 of 9 partitions have no leader\n")


def test_the_latency_of_a_dead_node_is_unknown(node: Node) -> None:
    code, text = run(node, "latency-breakdown", "--node", str(MEMBERS[1]["node_id"]))
    assert code == Exit.UNREACHABLE and "node 3: port 9093 is closed" in text
