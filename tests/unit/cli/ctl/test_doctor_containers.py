"""Which listener of nodes in containers `chronik doctor` checks, and their memory."""

import json

import pytest

from cli.ctl import doctor_containers
from cli.ctl.doctor_containers import Position, seen_from
from tests.unit.cli.ctl.support import run

COMPOSE = {"HOST": "localhost:909{}", "CONTAINERS": "node{}:19092"}
KAFKAS = {"CONTAINERS": "node{}:19092", "HOST": "localhost:909{}"}
PUBLIC = {"HOST": "shop.example:909{}", "CONTAINERS": "node{}:19092"}
CONTAINER = {"name": "other", "exec": "docker exec -it other", "host": "172.17.0.2", "protocols": {"HOST": "SSL", "CONTAINERS": "PLAINTEXT"}}
INFO = {"node_id": 1, "container": CONTAINER}


@pytest.mark.parametrize(
    ("listeners", "position", "resolves", "expected"),
    [
        (COMPOSE, Position.HOST, False, ("localhost", 9092, "SSL")),
        (KAFKAS, Position.HOST, False, ("localhost", 9092, "SSL")),
        (PUBLIC, Position.HOST, False, ("shop.example", 9092, "SSL")),
        (COMPOSE, Position.INSIDE, True, ("node2", 19092, "PLAINTEXT")),
        (PUBLIC, Position.INSIDE, True, ("node2", 19092, "PLAINTEXT")),
        (COMPOSE, Position.ELSEWHERE, True, ("node2", 19092, "PLAINTEXT")),
        (PUBLIC, Position.ELSEWHERE, False, ("shop.example", 9092, "SSL")),
        ({"HOST": "localhost:909{}"}, Position.INSIDE, True, None),
    ],
)
def test_the_listener_is_the_one_that_a_client_would_use(monkeypatch, listeners, position, resolves, expected):
    monkeypatch.setattr(doctor_containers, "_resolves", lambda host: resolves)
    members = [{"node_id": n, "addr": f"node{n}:9093", "listeners": {name: one.format(n) for name, one in listeners.items()}} for n in (1, 2)]
    sight = seen_from(position, "any", INFO, members)
    found = sight.members[1]["advertised_host"], sight.members[1]["kafka_port"], sight.info["security_protocol"]
    assert (found if sight.is_for_here else None) == expected


@pytest.mark.parametrize(("position", "host"), [(Position.HOST, "172.17.0.2"), (Position.ELSEWHERE, "broker"), (Position.INSIDE, "")])
def test_a_single_node_is_not_looked_for_under_its_host_name(position, host):
    (member,) = seen_from(position, "broker", INFO, [{"node_id": 1, "addr": "0123456789ab:9093", "kafka_port": 9092}]).members
    assert member["advertised_host"] == host


@pytest.mark.parametrize(
    ("mib", "hosts", "level"), [(256, ["node1"], "problem"), (512, ["node1", "node2"], "ok"), (512, ["127.0.0.1"] * 2, "problem")]
)
def test_too_little_memory_is_a_problem(node, mib, hosts, level):
    members = [{"node_id": number, "addr": f"{host}:9093", "reachable": True} for number, host in enumerate(hosts, 1)]
    node.responses["/admin/cluster/members"] = [(200, members)]
    node.responses["/admin/node/info"] = [(200, {**INFO, "machine": {"memory_limit_bytes": mib << 20}})]
    node.responses["/metrics"] = [(200, 'chronik_wal_fsync_latency_seconds_bucket{le="+Inf"} 0\n')]
    found = json.loads(run(node, "doctor", "--format", "json")[1])
    assert [one["level"] for one in found["findings"] if one["check"] == "memory"] == [level]
    assert found["problems"] == (level == "problem")
