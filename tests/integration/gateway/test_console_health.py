"""The first screen of the console during faults, in Chromium. The commands must say the same."""

import json
import signal

import pytest
from playwright.sync_api import expect

from tests.integration.broker.node.test_full_disks import OF_A_BUSY_MACHINE, is_full, on_small_disks, take_last_byte
from tests.integration.support.clients import make_topic, produce, producer_of
from tests.integration.support.commands import ctl, kraft_ctl
from tests.integration.support.console import MARKS, opened
from tests.support.processes import ProcessCluster, wait_until
from tools.harness.browser import chromium

pytestmark = MARKS
AT_RISK = "Reads and writes go on, but one more failure can stop them"


@pytest.fixture(scope="module")
def browser():
    with chromium() as made:
        yield made


def messages(node):
    return [one for one in json.loads(node.get("/health")[1]).get("messages", []) if one["code"] not in OF_A_BUSY_MACHINE]


def check_one_message(console, cluster, headline, advice):
    """Wait until the only message has this headline and advice. Returns its banner."""

    def is_the_only_one():
        return [(one["headline"], advice in " ".join(one["actions"])) for one in messages(cluster.nodes[1])] == [(headline, True)]

    wait_until(headline, is_the_only_one)
    for command in ("health", "status"):
        assert f"\n- {headline}\n" in ctl(cluster, command, code=1, admin=f"127.0.0.1:{cluster.nodes[1].admin}")
    banner = console.page.locator(".message").filter(has_text=headline)
    expect(banner).to_contain_text(advice)
    return banner


def test_silent_nodes_make_one_message_with_a_link_to_its_runbook(browser, tmp_path):
    with ProcessCluster(tmp_path) as cluster, opened(browser, f"http://127.0.0.1:{cluster.nodes[1].admin}") as console:
        make_topic(cluster, "orders", 3)
        console.open("")
        cluster.nodes[3].send(signal.SIGSTOP)
        check_one_message(console, cluster, f"{AT_RISK}: node 3 does not respond", "restart it if it stays silent")
        console.photograph("health hung node")

        cluster.nodes[3].send(signal.SIGCONT)
        wait_until(
            "the report of the pause", lambda: "degraded but serving" in kraft_ctl(cluster, "status").stdout and not messages(cluster.nodes[1])
        )
        console.sees("Clients had to wait in the last minute", "stood still")

        cluster.nodes[3].kill()
        banner = check_one_message(console, cluster, f"{AT_RISK}: node 3 does not respond", "start node 3")
        expect(banner).to_contain_text("under-replicated")
        console.photograph("health dead node")
        with console.page.expect_popup() as popup:
            banner.get_by_role("link", name="Runbook").click()
        expect(popup.value.get_by_role("heading", level=1)).to_have_text("A node does not respond")
        popup.value.get_by_role("link", name="test the connections").click()
        expect(popup.value.locator(":target")).to_have_text("Nodes run, but do not reach each other")
        popup.value.close()

        cluster.nodes[2].kill()
        check_one_message(console, cluster, "The cluster takes no reads or writes: nodes 2, 3 do not respond to node 1", "start nodes 2, 3")
        console.photograph("health two dead nodes")


def test_full_disks_make_one_message_and_no_throughput(browser, tmp_path):
    with on_small_disks(tmp_path, [400] * 3) as cluster, opened(browser, f"http://127.0.0.1:{cluster.nodes[1].admin}") as console:
        make_topic(cluster, "orders", 3)
        producer = producer_of(cluster)
        produce(producer, "orders", [b"before"])
        console.open("")

        def send():
            for _ in range(200 - len(producer)):
                producer.produce("orders", bytes(10_000))
            producer.poll(0.1)

        def fill(*numbers):
            for number in numbers:
                take_last_byte(cluster.nodes[number])
            wait_until("full disks", lambda: send() or all(is_full(cluster.nodes[number]) for number in numbers))

        def is_only_refusing():
            send()
            history = console.page.request.get(f"{console.url}/console/api/history").json()
            newest = {name: values[-1] for name, values in history.items() if values}
            return newest.get("bytes_refused") and (newest["bytes_in"], newest["produce_p99_us"]) == (0, None)

        fill(2)
        check_one_message(console, cluster, f"{AT_RISK}: the disk of node 2 is full", "remove other programs' files")
        console.photograph("health one full disk")
        fill(1, 3)
        banner = check_one_message(console, cluster, "The cluster takes no writes: all three disks are full", "remove other programs' files")
        expect(banner).not_to_contain_text("delete topics")
        wait_until("a sample with refusals only", is_only_refusing)
        console.sees("written 0 B/s", "refused, p99")
        console.photograph("health full disks")
        producer.purge()
        producer.flush(0)
