"""A busy partition during an upgrade: its records are written once only after the last node is upgraded, and survive a kill of all nodes."""

import random

import pytest

import chronik
from tests.integration.support.clients import make_topic, producer_of
from tests.integration.support.compacted import TOPIC, read_all
from tests.integration.support.older import older_version
from tests.support.processes import ProcessCluster, wait_until
from wal.tools.inspect import dump


@pytest.mark.long
def test_large_entries_are_written_once_after_a_rolling_upgrade(tmp_path):
    released = older_version(tmp_path / "older", "c7e7c31e")
    cluster = ProcessCluster(tmp_path)
    nodes = list(cluster.nodes.values())
    for node in nodes:
        node.program = released
    values = {}
    source = random.Random(1)

    def write(megabytes):
        producer = producer_of(cluster, **{"enable.idempotence": True})
        for _ in range(2 * megabytes):
            key = b"%d" % len(values)
            values[key] = source.randbytes(500_000)
            producer.produce(TOPIC, values[key], key)
        assert producer.flush(120) == 0

    def formats():
        return {(node.directory / "data/format").read_bytes()[8] for node in nodes}

    with cluster:
        make_topic(cluster, TOPIC)
        for node, megabytes in zip(nodes, (10, 80, 10), strict=True):
            write(megabytes)
            assert formats() == {2}
            node.kill()
            node.program = chronik.program()
            node.start()
            cluster.wait_ready()
        wait_until("data format 3", lambda: formats() == {3})
        write(60)
        for node in nodes:
            node.kill()
        journals = [path for node in nodes for path in node.directory.glob("data/journal/journal_?")]
        assert any(row.kind == "reference" for path in journals for row in dump(path))
        for node in nodes:
            node.start()
        cluster.wait_ready()
        cluster.wait_leader(TOPIC)
        whole = read_all(cluster) == values
        assert whole and cluster.surprises() == []
        assert not any("quarantined" in node.log.read_text() for node in nodes)
