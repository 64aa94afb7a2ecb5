"""A real node on IPv6, and behind a port mapping."""

import json
import socket
from contextlib import ExitStack

import pytest

from chronik._kafka.client.connection.client import Client
from tests.support.processes import ProcessCluster
from tools.harness.ports import free_ports


def has_ipv6():
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return socket.has_dualstack_ipv6()


@pytest.mark.skipif(not has_ipv6(), reason="this machine has no IPv6")
def test_all_listeners_accept_both_families_and_clients_get_the_advertised_port(tmp_path):
    (outside,) = free_ports(1)
    node = ProcessCluster(tmp_path, 1).nodes[1]
    with ExitStack() as stack:
        stack.callback(node.kill)
        node.start(
            CHRONIK_KAFKA_HOST="::",
            CHRONIK_ADMIN_HOST="::",
            CHRONIK_NODE_ADDR=f"[::]:{node.raft}",
            CHRONIK_ADVERTISED_NODE_ADDR=f"[::1]:{node.raft}",
            CHRONIK_ADVERTISED_HOST="",
            CHRONIK_ADVERTISED_PORT=str(outside),
        )
        node.wait_ready()
        for host in ("127.0.0.1", "::1"):
            for port in (node.raft, node.admin):
                socket.create_connection((host, port)).close()
            with Client([(host, node.kafka)], 60) as client:
                assert [(one.host, one.port) for one in client.metadata([]).brokers] == [(host, outside)]
        assert json.loads(node.get("/admin/node/info")[1])["listeners"]["kafka"] == f"[::]:{node.kafka}"
        (member,) = json.loads(node.get("/admin/cluster/members")[1])
        assert (member["kafka_port"], member["bound_kafka_port"]) == (outside, node.kafka)
