"""The live feed on a real three-node cluster: reading, writing, wrong input, slow clients, nodes that are killed."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest
from websockets.exceptions import InvalidStatus
from websockets.sync.client import connect

from tests.integration.support.clients import make_topic, produce, producer_of
from tests.integration.support.feeds import ask, feed, receive, records
from tests.support.conditions import WAIT_S
from tests.support.processes import ROOT, ProcessCluster, wait_until

pytestmark = pytest.mark.slow

PAGE = (ROOT / "docs" / "guides" / "live-feed.md").read_text()
MEBIBYTE = 1 << 20


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path_factory.mktemp("live")) as running:
        yield running
        assert running.surprises() == []


def example(language: str) -> str:
    """The function of the page's example, without its last statement, which uses it."""
    found = re.search(rf"```{language}\n(.*?\n)\n+(for record in )?follow\(\[", PAGE, re.DOTALL)
    assert found is not None
    return found[1]


def test_records_are_written_and_read_on_any_node(cluster: ProcessCluster) -> None:
    topic = make_topic(cluster, "orders", partitions=3)
    with feed(cluster.nodes[1]) as reader, feed(cluster.nodes[2]) as writer:
        first = ask(reader, type="subscribe", topics=[topic], filter="key=a")
        assert first == {"type": "records", "records": [], "position": dict.fromkeys((f"{topic}-{n}" for n in range(3)), 0), "skipped": 0}
        rows = [
            {"key": "a", "value": {"n": 1}, "headers": [{"name": "h", "value": "x"}]},
            {"key": "b", "value": "2"},
            {"key": "a", "value_base64": "/w=="},
        ]
        answer = ask(writer, type="produce", id=7, topic=topic, records=rows)
        assert (answer["type"], answer["id"], sum(one["records"] for one in answer["written"])) == ("produced", 7, 3)
        one, two = records(reader, 2)
        assert (one["value"], one["headers"], two["value_base64"]) == ('{"n":1}', [{"name": "h", "value": "x"}], "/w==")
    for start in ("beginning", "1h", {f"{topic}-{one['partition']}": one["offset"]}):
        with feed(cluster.nodes[3]) as reader:
            ask(reader, type="subscribe", topics=[topic], filter="key=a", **{"from": start})
            assert records(reader, 2) == [one, two], start


def test_wrong_requests_are_explained_and_the_connection_stays_open(cluster: ProcessCluster) -> None:
    topic = make_topic(cluster, "plain")
    with feed(cluster.nodes[1]) as client:
        client.send("{")
        assert "not JSON" in receive(client)["message"]
        client.send(b"\xff")
        assert receive(client)["type"] == "error"
        for request, reason in (
            ([], "JSON object"),
            ({"type": "x"}, "JSON object"),
            ({"type": "subscribe"}, '"topics"'),
            ({"type": "subscribe", "topics": [topic], "from": "soon"}, "not a time"),
            ({"type": "subscribe", "topics": [topic], "from": {"x": 1}}, "not a position"),
            ({"type": "subscribe", "topics": [topic], "filter": "x>1"}, "not a condition"),
            ({"type": "subscribe", "topics": ["absent"]}, "no such topic"),
            ({"type": "produce", "topic": "absent", "records": [{}]}, "no such topic"),
            ({"type": "produce", "topic": topic, "records": [{"headers": 1}]}, "a record is not as in"),
            ({"type": "produce", "topic": topic, "records": [{"value": "\ud800"}], "id": "\ud800"}, "a record is not as in"),
        ):
            client.send(json.dumps(request))
            answer = receive(client)
            assert answer["type"] == "error" and reason in answer["message"], (request, answer)
            assert answer["id"] == dict(request).get("id")
        assert ask(client, type="subscribe", topics=[topic])["type"] == "records"
        assert "has a subscription" in ask(client, type="subscribe", topics=[topic])["message"]


def test_pages_of_other_origins_have_no_access(cluster: ProcessCluster) -> None:
    node = cluster.nodes[1]
    with feed(node, origin=f"http://127.0.0.1:{node.admin}", subprotocols=["chronik.live"]) as client:
        assert client.subprotocol == "chronik.live"
    with pytest.raises(InvalidStatus) as refused, feed(node, origin="http://localhost:3000"):
        pass
    assert refused.value.response.status_code == 401 and b"need a token" in (refused.value.response.body or b"")
    with pytest.raises(InvalidStatus) as missing, connect(f"ws://127.0.0.1:{node.admin}/metrics"):
        pass
    assert missing.value.response.status_code == 404
    status, page = node.get("/live")
    assert status == 200 and "<title>Chronik" in page


def test_a_slow_client_costs_little_memory_and_misses_nothing(cluster: ProcessCluster) -> None:
    """The topic is much larger than what may wait in memory; a compressed fetch response contains all of it."""
    topic, node, count = make_topic(cluster, "large"), cluster.nodes[1], 96
    produce(producer_of(cluster, **{"compression.type": "gzip"}), topic, [b"x" * 900_000] * count)
    with feed(node) as slow, feed(node) as fast:
        ask(slow, type="subscribe", topics=[topic], **{"from": "beginning"})
        (process,) = (child for child in psutil.Process(node.pid).children() if "gateway" in child.cmdline())
        ask(fast, type="subscribe", topics=[topic], **{"from": "beginning"})
        before = process.memory_info().rss
        largest = 0
        for _ in range(count):
            assert len(records(fast, 1)) == 1
            largest = max(largest, process.memory_info().rss)
        assert largest - before < 48 * MEBIBYTE
        assert [one["offset"] for one in records(slow, count)] == list(range(count))


def test_clients_continue_on_another_node_after_a_kill(cluster: ProcessCluster, tmp_path: Path) -> None:
    """The examples of the page read every record once and in order, while the node that they use is killed."""
    topic, total = make_topic(cluster, "numbers"), 3000
    nodes = [f"127.0.0.1:{cluster.nodes[number].admin}" for number in (2, 3, 1)]
    space: dict[str, Any] = {}
    exec(example("python"), space)
    found: dict[str, list[int]] = {"python": []}

    def read() -> None:
        for record in space["follow"](nodes, [topic], "beginning"):
            found["python"].append(int(record["value"]))
            if len(found["python"]) >= total:
                return

    thread = threading.Thread(target=read, daemon=True)
    thread.start()
    script = tmp_path / "follow.js"
    script.write_text(f'{example("javascript")}\nfollow({nodes}, ["{topic}"], (record) => console.log(record.value), "beginning");\n')
    output = tmp_path / "output"
    program = shutil.which("node")
    with output.open("wb") as out:
        other = subprocess.Popen([program, "--experimental-websocket", script], stdout=out) if program else None
    try:
        producer = producer_of(cluster)
        produce(producer, topic, [b"%d" % number for number in range(total // 2)])
        wait_until("the first records", lambda: found["python"] and (other is None or output.stat().st_size))
        cluster.nodes[2].kill()
        produce(producer, topic, [b"%d" % number for number in range(total // 2, total)])
        thread.join(WAIT_S)
        assert found["python"] == list(range(total))
        if other is not None:
            wait_until("the last record in JavaScript", lambda: output.read_text().count("\n") >= total)
            assert output.read_text().split() == [str(number) for number in range(total)]
    finally:
        if other is not None:
            other.kill()
            other.wait()
    if other is None:
        pytest.skip("the example in JavaScript needs Node.js; the one in Python has passed")
