"""A streams group on a real node, as Python sees it. `make conformance SUITE=streams_groups` runs Kafka Streams itself."""

import socket
import subprocess
import sys
from pathlib import Path

from chronik._kafka.client.administration import groups
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.errors import check
from chronik._kafka.protocol._generated.streams_group_heartbeat import Endpoint, StreamsGroupHeartbeatResponse
from tests.support.processes import ROOT, wait_until
from tests.unit.coordinator.topologies import heartbeat_request, part, topology

SHOP = topology(part(["orders", "returns"], stores=["shop-counts"]))


def beat(client, epoch, runs=SHOP):
    def attempt():
        request = heartbeat_request("m", epoch, runs, group_id="shop", user_endpoint=Endpoint(host="till", port=80))
        response = client.coordinator("shop").ask(request, StreamsGroupHeartbeatResponse)
        check(response.error_code, "heartbeat", response.error_message)
        return response

    return client.retry(attempt)


def test_tasks_and_lag_are_shown(kafka, capsys):
    kafka.create_topic("orders", partitions=1)
    kafka.create_topic("returns", partitions=2)
    for value in (b"tea", b"espresso", b"water"):
        kafka.produce("orders", value)
    with Client(parse_servers(kafka.bootstrap_servers), 60) as client:
        groups.commit(client, "shop", {("orders", 0): 1})
        too_safe = topology(part(["orders"], stores=["shop-counts"]))
        too_safe.subtopologies[0].state_changelog_topics[0].replication_factor = 9
        assert "replication factor" in beat(client, 0, too_safe).status[0].status_detail.lower()
        beat(client, -1)
        wait_until("tasks", lambda: beat(client, 0).active_tasks)
        found = groups.describe(client, "shop")
    assert (found["type"], found["state"], kafka.lag("shop"), kafka.committed("shop", "orders")) == ("streams", "Stable", 2, {0: 1})
    assert [(row["topic"], row["member"]) for row in found["partitions"]] == [("orders", "m"), ("returns", "m"), ("returns", "m")]

    example = (ROOT / "docs" / "guides" / "streams-groups.md").read_text().split("```python")[1].split("```")[0]
    exec(example.replace("localhost:9092", kafka.bootstrap_servers), {})
    assert capsys.readouterr().out == "orders 0 1\n"

    with socket.socket() as no_admin:
        no_admin.bind(("127.0.0.1", 0))
        addresses = ["-b", kafka.bootstrap_servers, "-a", f"127.0.0.1:{no_admin.getsockname()[1]}"]
        shown = subprocess.check_output([Path(sys.executable).with_name("kraft-ctl"), "group", "describe", "shop", *addresses], text=True)
    assert "till:80 0_0 0_1" in " ".join(shown.split())
