"""Real nodes, of which one starts from an older configuration."""

import socket
from contextlib import closing
from http.client import HTTPConnection

import pytest

from tests.integration.support.clients import consume, make_topic, produce, producer_of
from tests.integration.support.commands import PASSWORD, ctl
from tests.integration.support.nodes import get, in_sync
from tests.support.processes import ProcessCluster, wait_until
from tools.harness.ports import free_ports

LOGINS, RETENTION = "CHRONIK_KAFKA__SASL_ENABLED_MECHANISMS", "CHRONIK_KAFKA__LOG_RETENTION_MS"
ANN = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-512", "sasl.username": "ann", "sasl.password": PASSWORD}


def restart(cluster, number, **changes):
    """A value of None removes the variable."""
    node = cluster.nodes[number]
    wait_until("all replicas to be in sync", lambda: in_sync(cluster))
    assert node.terminate() == 0
    node.environment = {name: value for name, value in (node.environment | changes).items() if value is not None}
    node.start()
    node.wait_ready()
    return node


def listens(node):
    with socket.socket() as client:
        return client.connect_ex((node.host, node.kafka)) == 0


def status_of_registry(node, port):
    with closing(HTTPConnection(node.host, port, timeout=60)) as connection:
        connection.request("GET", "/subjects")
        return connection.getresponse().status


def leaders(node):
    return {row["leader"] for row in get(node, "/admin/cluster/partitions")}


@pytest.mark.slow
def test_a_node_without_the_others_logins_stays_closed_until_they_follow(tmp_path):
    values = [b"%d" % number for number in range(30)]
    with ProcessCluster(tmp_path, environment={RETENTION: "-1"}) as cluster:
        make_topic(cluster, "salaries", partitions=3)
        ctl(cluster, "user create ann", PASSWORD + "\n")
        for number in cluster.nodes:
            restart(cluster, number, **{LOGINS: "SCRAM-SHA-512"})
            assert all(map(listens, cluster.nodes.values()))

        (registry_port,) = free_ports(1)
        odd = restart(cluster, 3, **{LOGINS: None, RETENTION: None, "CHRONIK_SCHEMA_REGISTRY_PORT": str(registry_port)})
        assert not listens(odd)
        wait_until("the reason", lambda: f"node 3: the Kafka port ({odd.kafka}) stays closed" in cluster.nodes[1].get("/health")[1])
        assert "Notice: log.retention.ms differs: -1 on nodes 1, 2, but 604800000 on node 3" in ctl(cluster, "health", code=1)
        assert status_of_registry(odd, registry_port) == 401
        wait_until("the others to lead", lambda: leaders(odd) <= {1, 2})
        for partition in range(3):
            produce(producer_of(cluster, **ANN), "salaries", values, partition)

        restart(cluster, 2, **{LOGINS: None})
        wait_until("the port", lambda: listens(odd))
        restart(cluster, 1, **{LOGINS: None})
        assert consume(cluster, "salaries", len(values)) == values
        wait_until("a notice alone", lambda: get(odd, "/health")["status"] == "healthy")
        assert [one["reason"].split()[0] for one in get(odd, "/health")["notices"]] == ["log.retention.ms"]
        assert cluster.surprises() == []
