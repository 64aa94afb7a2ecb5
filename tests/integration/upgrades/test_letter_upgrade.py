"""Dead letters of 0.5.0 are resent before, during and after its upgrade, each once."""

import json
from contextlib import ExitStack

import pytest

import chronik
from chronik._jobs.client import letters
from chronik._jobs.client.group_setup import GroupSetup
from chronik._kafka.client.administration import topics
from tests.integration.jobs.test_letters import GROUPS, REJECTED, Shop
from tests.integration.support.commands import administer
from tests.integration.support.nodes import FEW_COORDINATORS, in_sync
from tests.integration.support.older import older_version
from tests.support.processes import ProcessCluster, wait_until

pytestmark = pytest.mark.area("jobs")


@pytest.mark.long
@pytest.mark.timeout(500)
def test_letters_through_a_rolling_upgrade(tmp_path):
    released = older_version(tmp_path / "older", "07f031b9")
    cluster = ProcessCluster(tmp_path, environment={**FEW_COORDINATORS, "CHRONIK_KAFKA__AUTO_LEADER_REBALANCE_ENABLE": "false"})
    for node in cluster.nodes.values():
        node.program = released

    def resend(key):
        """Returns what the other group has got."""
        assert "sent 1 dead letter " in administer(cluster, "group", "resend", "copying").stdout
        assert shop.work("copying") == [(key, b"job")]
        return shop.work("pointing")

    def statuses():
        return {one["group"]: (one["status"], one.get("open_letters")) for one in json.loads(administer(cluster, "lag", "--format", "json").stdout)}

    def keeps_closed_letters():
        GroupSetup(shop.client, "handler").ensure_dead_letters()
        return any((row["name"], row["value"]) == ("retention.ms", "-1") for row in topics.settings(shop.client, "topic", "dlq.handler"))

    with cluster, ExitStack() as stack:
        shop = Shop(cluster.bootstrap, stack)
        for number, node in cluster.nodes.items():
            shop.fail(b"%d" % number)
            resend(b"%d" % number)
            wait_until("both groups to be shown", lambda: statuses().keys() >= set(GROUPS))
            assert keeps_closed_letters()
            wait_until("all replicas to be in sync", lambda: in_sync(cluster))
            assert node.terminate(60) == 0
            node.program = chronik.program()
            node.start()
            cluster.wait_ready()
        shop.fail(b"4")
        assert keeps_closed_letters() and not letters.has_states(shop.client, "copying")
        wait_until("the upgrade to be finalized", lambda: administer(cluster, "upgrade", "finalize", "--yes").returncode == 0)
        expected = {"copying": ("failing", 1), "pointing": ("failing", 4), "copying.resent": ("ok", 0)}
        wait_until("the open letters to be counted", lambda: statuses() == expected)
        assert "4 open dead letters" in administer(cluster, "lag", "--problems").stdout
        assert REJECTED in administer(cluster, "group", "describe", "pointing").stdout
        assert resend(b"4") == [] and not shop.open("copying")
        wait_until("closed letters to have a retention", lambda: not keeps_closed_letters())
        assert cluster.surprises() == []
