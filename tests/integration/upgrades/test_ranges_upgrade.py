"""A long compacted log during an upgrade: nodes that know no ranges follow and lead, and the log gets ranges when the last one is upgraded."""

from __future__ import annotations

import pytest

import chronik
from broker.replicas.ranges import ENTRIES_MIN
from tests.integration.support.clients import make_topic, producer_of
from tests.integration.support.commands import administer
from tests.integration.support.compacted import CONFIG, ENVIRONMENT, TOPIC, read_all
from tests.integration.support.older import older_version
from tests.support.processes import ProcessCluster, wait_until


@pytest.mark.long
def test_a_compacted_log_moves_between_versions_and_then_gets_ranges(tmp_path):
    released = older_version(tmp_path / "older", "c7e7c31e")
    cluster = ProcessCluster(tmp_path, nodes=2, environment=ENVIRONMENT)
    old, new = cluster.nodes.values()
    old.program = released
    values = {}

    def move(node):
        done = administer(cluster, "reassign", f"{TOPIC}={node.node}")
        assert done.returncode == 0, done.stderr
        cluster.wait_leader(TOPIC, node=node.node, seconds=120)
        assert read_all(cluster) == values

    def formats():
        return [next(node.directory.rglob("format")).read_bytes()[8] for node in (new, old)]

    with cluster:
        make_topic(cluster, TOPIC, replicas=1, settings=CONFIG)
        if cluster.wait_leader(TOPIC) != new.node:
            move(new)
        producer = producer_of(cluster, **{"linger.ms": 0})
        for number in range(ENTRIES_MIN + 2000):
            key = b"%d" % (number % 100 if number % 1000 else number)
            values[key] = b"%d" % number
            producer.produce(TOPIC, values[key], key)
            assert producer.flush(60) == 0
        wait_until("a compaction", lambda: "compacted up to" in new.log.read_text())
        for node in (old, new, old):
            move(node)
        assert formats() == [2, 2]

        assert old.terminate() == 0
        old.program = chronik.program()
        old.start()
        old.wait_ready()
        wait_until("ranges", lambda: read_all(cluster) == values and formats() == [3, 3])
        move(new)
        assert cluster.surprises() == []

        old.terminate()
        old.program = released
        old.start()
        assert old.process.wait(60) != 0 and "format version 3" in old.log_tail()
