"""The warning about topics with too few replicas, and its remedy."""

import json
import random

import pytest

from cli.ctl.exits import Exit
from cli.ctl.redundancy import at_risk, plan_replicas, warnings
from tests.unit.cli.ctl.support import run


def rows(**topics):
    return [{"topic": name, "partition": 0, "replicas": replicas} for name, replicas in topics.items()]


def members(*brokers, racks="abcdefghijkl"):
    return [{"node_id": broker, "reachable": True, "rack": rack} for broker, rack in zip(brokers, racks, strict=False)]


def test_a_majority_must_remain_without_any_node():
    assert at_risk(rows(__meta=[1], one=[1], two=[1, 2], three=[1, 2, 3], workers=[1, 65_537, 2])) == ["one", "two", "workers"]


def test_the_remedy_fits_the_cluster():
    assert warnings(["a"], [1, 65_537]) == warnings([], [1, 2, 3]) == []
    assert warnings(["a"], [1, 2])[0].remedy == "add a third node; if a topic does not grow then, run chronik reassign --replicas 3 a"
    assert warnings(["-a"], [1, 2, 3])[0].remedy.endswith("3 -- -a")
    many = warnings(list("abcdefghijkl"), [1, 2, 3])[0]
    assert "j and 2 more" in many.text and many.remedy.endswith("--replicas 3")


def test_the_plan_mends_exactly_the_topics_at_risk():
    source, brokers = random.Random(1), [node + 65_536 * worker for node in (1, 2, 3, 4) for worker in range(3)]
    partitions = rows(**{f"t{number:03}": source.sample(brokers, source.randint(1, 5)) for number in range(300)})
    moves = plan_replicas(partitions, members(*brokers), (), 3)
    assert [move["topic"] for move in moves] == at_risk(partitions) and not at_risk(moves)
    assert all(move["replicas"][0] == move["current"][0] for move in moves)


@pytest.mark.parametrize(
    ("arguments", "code", "text"),
    [
        ("--replicas 5", Exit.FAILED, "has 4 running nodes"),
        ("--replicas 3 a=1,2,3", Exit.NOT_FOUND, "name whole topics"),
        ("--replicas 1", Exit.OK, "nothing to do"),
        ("", Exit.USAGE, "--replicas"),
    ],
)
def test_reassign_with_a_number_of_replicas(node, arguments, code, text):
    node.responses["/admin/cluster/partitions"] = [(200, rows(a=[1], b=[1]))]
    node.responses["/admin/cluster/members"] = [(200, members(1, 2, 3, 4, racks="xxyz"))]
    node.responses["/admin/cluster/reassign"] = [(200, {"moves": []})]
    plan = json.loads(run(node, "reassign", "a", "--replicas", "3", "--dry-run", "--format", "json")[1])
    assert [move["replicas"] for move in plan] == [[1, 3, 4]]
    found = run(node, "reassign", *arguments.split())
    assert found[0] == code and text in found[1]


@pytest.mark.parametrize(
    ("status", "error", "code", "text"),
    [(409, "no_room", Exit.FAILED, "why; what to do"), (422, "invalid_request", Exit.OK, "not compared with the free disk space")],
    ids=["no room", "an older release"],
)
def test_a_dry_run_asks_whether_the_moves_fit(node, status, error, code, text):
    node.responses["/admin/cluster/partitions"] = [(200, rows(a=[1]))]
    node.responses["/admin/cluster/reassign"] = [(status, {"error": error, "message": "why", "hint": "what to do"})]
    found = run(node, "reassign", "a=2", "--dry-run")
    assert found[0] == code and text in found[1]
