"""A real client and a real node: settings of groups, and pushed metrics."""

import re

from confluent_kafka import Producer
from typer.testing import CliRunner

from cli.ctl.app import app
from tests.support.processes import ProcessCluster, wait_until


def test_settings_made_with_kraft_ctl_act(tmp_path):
    with ProcessCluster(tmp_path, 1) as cluster:
        node = cluster.nodes[1]

        def config(*words):
            done = CliRunner().invoke(app, ["config", *words, "--bootstrap-server", cluster.bootstrap])
            assert done.exit_code == 0, done.output
            return done.output

        config("set", "broker", "all", "group.consumer.min.session.timeout.ms=6000")
        config("set", "group", "billing", "consumer.session.timeout.ms=6000")
        assert re.search(r"consumer.session.timeout.ms +6000 +group", config("show", "group", "billing"))

        config("set", "client-metrics", "shop", "metrics=org.apache.kafka.producer.", "interval.ms=100", "match=client_id=shop-.*")
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "client.id": "shop-1"})
        producer.produce("orders", b"espresso")
        assert producer.flush(60) == 0
        pushed = re.compile(r'chronik_client_counter_total\{client_id="shop-1".*producer.connection.creation.total"\} [1-9]')
        wait_until("the producer's metrics", lambda: pushed.search(node.get("/metrics")[1]))
