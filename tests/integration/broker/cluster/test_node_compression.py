"""Real nodes of which only some compress what they send: the same records arrive, also at a node that catches up."""

from random import Random

import pytest

from tests.integration.support.clients import consume, lead_again, make_topic, produce, producer_of, reassign
from tests.integration.support.older import older_version
from tests.support.processes import ProcessCluster, wait_until

ZSTD = {"CHRONIK_CLUSTER_NETWORK_COMPRESSION": "zstd"}
TEXTS = [b'{"order": %d, "status": "paid"}' % number * 100 for number in range(500)]
TEXT_BYTES = sum(map(len, TEXTS))
NOISE = [Random(number).randbytes(50_000) for number in range(20)]


def saved_bytes(node):
    (line,) = (line for line in node.get("/metrics")[1].splitlines() if line.startswith("chronik_raft_compression_saved_bytes_total"))
    return float(line.split()[-1])


def lead(cluster, topic, node):
    reassign(cluster, topic, {0: [node, *(other for other in cluster.nodes if other != node)]})
    lead_again(cluster, topic, node)


@pytest.mark.slow
def test_records_are_the_same_on_nodes_that_got_them_compressed(tmp_path):
    cluster = ProcessCluster(tmp_path, environment={"CHRONIK_KAFKA__AUTO_LEADER_REBALANCE_ENABLE": "false"})
    one, two, three = cluster.nodes.values()
    one.environment |= ZSTD
    with cluster:
        topic, producer = make_topic(cluster, "orders"), producer_of(cluster)
        lead(cluster, topic, 1)
        three.kill()
        produce(producer, topic, TEXTS + NOISE)
        assert saved_bytes(one) > 0.8 * TEXT_BYTES
        before = saved_bytes(one)
        three.start()
        three.wait_ready()
        wait_until("node 3 to catch up with compression", lambda: saved_bytes(one) - before > 0.8 * TEXT_BYTES)
        lead(cluster, topic, 3)
        produce(producer, topic, TEXTS)
        assert consume(cluster, topic, 2 * len(TEXTS) + len(NOISE)) == TEXTS + NOISE + TEXTS
        assert saved_bytes(two) == saved_bytes(three) == 0 and cluster.surprises() == []


@pytest.mark.long
def test_a_node_of_the_last_release_gets_plain_messages(tmp_path):
    cluster = ProcessCluster(tmp_path, environment={"CHRONIK_KAFKA__AUTO_LEADER_REBALANCE_ENABLE": "false"})
    one, two, _ = cluster.nodes.values()
    one.program = older_version(tmp_path / "older", "a70bd6ae")
    two.environment |= ZSTD
    with cluster:
        topic = make_topic(cluster, "orders")
        lead(cluster, topic, 2)
        produce(producer_of(cluster), topic, TEXTS)
        wait_until("node 3 to get them compressed", lambda: saved_bytes(two) > 0.8 * TEXT_BYTES)
        lead(cluster, topic, 1)
        assert consume(cluster, topic, len(TEXTS)) == TEXTS
        assert "entries for node 1 are not compressed" in two.log.read_text() and cluster.surprises() == []
