"""A queue of 0.2.0 goes on while its nodes upgrade, go back and finalize. Then `kraft-ctl` shows its jobs and sends the dead ones back."""

import json
import time
from contextlib import closing

import pytest
from confluent_kafka import AcknowledgeType, ShareConsumer
from typer.testing import CliRunner

import chronik
from chronik._kafka.client.administration import share_groups, topics
from chronik._kafka.client.connection.client import Client, parse_servers
from cli.ctl.app import app
from tests.integration.support.clients import make_topic, producer_of
from tests.integration.support.commands import administer
from tests.integration.support.nodes import FEW_COORDINATORS, in_sync
from tests.integration.support.older import RELEASE_0_4, older_version
from tests.support.processes import ProcessCluster, wait_until

pytestmark = pytest.mark.area("jobs")

WORKER = {"group.id": "g", "share.acknowledgement.mode": "explicit", "fetch.wait.max.ms": 50, "log_level": 0}


@pytest.mark.long
@pytest.mark.timeout(900)
def test_a_queue_continues_through_a_rolling_upgrade(tmp_path):
    released, current = older_version(tmp_path / "older", "54cb00bf"), chronik.program()
    cluster = ProcessCluster(tmp_path, environment={**FEW_COORDINATORS, "CHRONIK_KAFKA__AUTO_LEADER_REBALANCE_ENABLE": "false"})
    for node in cluster.nodes.values():
        node.program = released
    laps = []

    def run(line):
        where = {"CHRONIKCTL_BOOTSTRAP_SERVERS": cluster.bootstrap, "CHRONIKCTL_ADMIN": f"127.0.0.1:{cluster.nodes[1].admin}"}
        return CliRunner().invoke(app, f"{line} --timeout 120", env=where)

    def work():
        """Returns what was delivered until only the jobs for tomorrow are left."""
        seen = []
        with closing(ShareConsumer({"bootstrap.servers": cluster.bootstrap, **WORKER})) as worker, Client(servers, 60) as client:
            worker.subscribe(["jobs"])

            def emptied():
                for job in worker.poll(0.1):
                    seen.append(job.value().decode())
                    worker.acknowledge(job, AcknowledgeType.REJECT if b"bad" in job.value() else AcknowledgeType.ACCEPT)
                assert not any(worker.commit_sync().values())
                return seen and share_groups.positions(client, "g")["jobs", 0].lag == 300 * len(laps)

            wait_until("all due jobs", emptied)
        return sorted(seen)

    def lap():
        laps.append(number := len(laps))
        producer, now_ms = producer_of(cluster), int(1000 * time.time())
        for step in range(300):
            producer.produce("jobs", "tomorrow", headers={"chronik.deliver.at": str(now_ms + 86_400_000 + step)})
        for name in ("bad", "good"):
            producer.produce("jobs", f"{name} {number}")
        assert not producer.flush(60)
        assert work() == [f"bad {number}", f"good {number}"]

    def roll(program, node):
        wait_until("all replicas to be in sync", lambda: in_sync(cluster))
        assert node.terminate(60) == 0
        node.program = program
        node.start()
        cluster.wait_ready()
        lap()

    def leader():
        return cluster.nodes[cluster.wait_leader("jobs")]

    with cluster:
        servers, hold = parse_servers(cluster.bootstrap), "config set group g share.retention.hold.enable=true"
        make_topic(cluster, "jobs")
        make_topic(cluster, "dlq.g", settings={"errors.deadletterqueue.group.enable": "true"})
        with Client(servers, 60) as client:
            topics.change_settings(client, "group", "g", {"errors.deadletterqueue.topic.name": "dlq.g"})
            share_groups.reset(client, "g", {("jobs", 0): 0})
        lap()
        for node in sorted(cluster.nodes.values(), key=lambda one: one is leader()):
            roll(current, node)
        assert "finalize" in run(hold).output
        roll(released, returned := leader())
        roll(current, returned)
        wait_until("the upgrade to be finalized", lambda: administer(cluster, "upgrade", "finalize", "--yes").returncode == 0)
        assert run(hold).exit_code == 0
        lap()
        roll(current, leader())

        def described():
            return (json.loads(run("group describe g --format json").stdout)["partitions"][0]["jobs"] or {}).get("delayed") == 300 * len(laps)

        wait_until("the delayed jobs to be shown", described)
        assert "DELAYED" in run("group describe g").stdout
        assert f"sent {len(laps)} dead letters" in run("group resend g").stdout
        assert work() == [f"bad {number}" for number in laps]
        assert cluster.surprises() == []


@pytest.mark.long
def test_the_order_of_keys_is_refused_while_a_node_runs_the_last_release(tmp_path):
    released = older_version(tmp_path / "older", RELEASE_0_4)
    cluster = ProcessCluster(tmp_path, environment=FEW_COORDINATORS)
    for node in cluster.nodes.values():
        node.program = released

    def switch_on():
        return administer(cluster, "config", "set", "group", "g", "share.key.order.enable=true")

    with cluster:
        for node in cluster.nodes.values():
            assert node.terminate(60) == 0
            node.program = chronik.program()
            node.start()
            cluster.wait_ready()
            refusal = switch_on()
            assert refusal.returncode and "share.key.order.enable" in refusal.stderr
        assert "upgrade finalize" in refusal.stderr
        wait_until("the upgrade to be finalized", lambda: administer(cluster, "upgrade", "finalize", "--yes").returncode == 0)
        assert switch_on().returncode == 0
