"""The steps of docs/guides/listeners.md, while clients write."""

import pytest
from confluent_kafka import Producer

from tests.integration.support.feeds import ask, feed
from tests.support.certificates import make_authority, make_certificate, make_pkcs12
from tests.support.processes import ProcessCluster, free_ports, wait_until


def write(producer):
    errors = []
    for partition in range(3):
        producer.produce("orders", b"x", partition=partition, on_delivery=lambda error, _: errors.append(error))
    producer.flush(60)
    assert errors == [None] * 3


@pytest.mark.long
def test_clients_move_to_tls_without_an_outage(tmp_path):
    authority = make_authority(tmp_path)
    store = make_pkcs12(make_certificate(authority, "node")[0], "hush")
    tls = {"CHRONIK_KAFKA_SETUP": "true", "KAFKA_SSL_KEYSTORE_LOCATION": str(store), "KAFKA_SSL_KEYSTORE_PASSWORD": "hush"}
    with ProcessCluster(tmp_path, 3, {"CHRONIK_KAFKA__NUM_PARTITIONS": "3"}) as cluster:
        ports = dict(zip(cluster.nodes.values(), free_ports(3), strict=True))

        def restart(node, producer, listeners):
            node.terminate()
            write(producer)
            node.start(**tls, KAFKA_LISTENERS=listeners, CHRONIK_KAFKA_TLS_LIVE_CA_FILE=str(authority))
            node.wait_ready()
            write(producer)

        def announced(node):
            return node.get("/admin/cluster/members")[1].count('"SSL"')

        plain = Producer({"bootstrap.servers": cluster.bootstrap})
        write(plain)
        for node, port in ports.items():
            restart(node, plain, f"PLAINTEXT://127.0.0.1:{node.kafka},SSL://127.0.0.1:{port}")
        wait_until("all nodes to know all listeners", lambda: [announced(node) for node in ports] == [3] * 3)
        servers = ",".join(f"127.0.0.1:{port}" for port in ports.values())  # after losing each node once, librdkafka knows only these
        secure = Producer({"bootstrap.servers": servers, "security.protocol": "SSL", "ssl.ca.location": str(authority)})
        write(secure)
        for node, port in ports.items():
            node.kafka = port
            restart(node, secure, f"SSL://127.0.0.1:{port}")
        with feed(node) as live:
            assert ask(live, type="subscribe", topics=["orders"])["type"] == "records"
        assert cluster.surprises() == []
