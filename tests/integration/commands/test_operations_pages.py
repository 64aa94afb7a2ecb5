"""Runs every command of docs/operations on a real cluster, page by page, and checks the metrics of deploy/ against a real node."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable, Iterator

import pytest

from tests.integration.support.clients import make_topic, produce, producer_of
from tests.integration.support.commands import kraft_ctl
from tests.integration.support.nodes import admin_of, change_metadata
from tests.integration.support.pages import Runner
from tests.support.conditions import WAIT_S
from tests.support.processes import ROOT, NodeProcess, ProcessCluster, wait_until
from tests.unit.project.deployed import named_metrics
from tools.harness.ports import free_ports

FOLDER = ROOT / "docs" / "operations"
PAGES = (
    "README",
    "damaged-or-stuck",
    "node-down",
    "no-leader",
    "replication-lag",
    "snapshot-transfer",
    "offset-commits",
    "consumer-lag",
    "profiling",
    "high-write-latency",
    "slow-elections",
    "disk-full",
    "disk-lost",
    "upgrade",
    "backup-to-files",
    "majority-lost",
    "add-or-remove-a-node",
    "node-does-not-join",
)
"""In this order: the last one adds a node. The others have no commands for a running cluster."""
ENVIRONMENT = {
    "CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "3",
    "CHRONIK_CLUSTER_RAFT_SNAPSHOT_LOG_SIZE_THRESHOLD": "20",
    "CHRONIK_CLUSTER_RAFT_LOG_COMPACTION_THRESHOLD": "5",
}


@pytest.fixture(scope="module")
def runner(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Iterator[Runner]:
    folder = tmp_path_factory.mktemp("pages")
    with ProcessCluster(folder / "nodes", environment=ENVIRONMENT, faulty_disks=True) as cluster:
        make_topic(cluster, "orders", 3)
        produce(producer_of(cluster), "orders", [b"espresso"] * 10)
        yield Runner(cluster, folder, scenes(cluster), request.config.getoption("--rewrite-golden", default=False))
        assert cluster.surprises() == []


def forget(node: NodeProcess) -> None:
    """The node was removed from its cluster."""
    assert node.process is not None and node.process.wait(WAIT_S) == 4
    shutil.rmtree(node.directory)


def correct_seeds(node: NodeProcess, seed: NodeProcess) -> None:
    node.seeds = f'["{seed.node}@127.0.0.1:{seed.raft}"]'


def restart_all(cluster: ProcessCluster) -> None:
    """The page about new nodes shows this task. It is there already if the page about upgrades has run."""
    node = cluster.nodes[1]
    if "restart nodes" not in node.get("/admin/tasks")[1]:
        assert node.post("/admin/cluster/restart")[0] == 202
        wait_until("the end of the restart", lambda: '"state":"done"' in node.get("/admin/tasks")[1])


def make_second_topic(cluster: ProcessCluster) -> None:
    """The page about a lost majority names it. It is there already if the page about backups has run."""
    if '"payments"' not in cluster.nodes[1].get("/admin/cluster/partitions")[1]:
        make_topic(cluster, "payments", 3)


def catch_up(cluster: ProcessCluster) -> None:
    assert kraft_ctl(cluster, "group", "reset", "billing", "--topic", "orders", "--to-latest").returncode == 0


def write_orders(cluster: ProcessCluster) -> None:
    producer = producer_of(cluster)
    for partition in range(3):
        produce(producer, "orders", [b"espresso"] * 10, partition=partition)


def leave_unread(cluster: ProcessCluster) -> None:
    """A group has read everything, then each partition gets new records."""
    catch_up(cluster)
    write_orders(cluster)


def scenes(cluster: ProcessCluster) -> dict[str, Callable[[int], object]]:
    """What the comments "scene: …" on the pages do. Most of them concern one node."""
    nodes = cluster.nodes

    def kill(number: int) -> None:
        nodes[number].kill()
        others = [node for node in nodes.values() if node.running]
        wait_until("the others to notice", lambda: all(f"node {number} (" in node.get("/health")[1] for node in others))

    def lose_data(number: int) -> None:
        if nodes[number].running:
            kill(number)
        shutil.rmtree(nodes[number].directory / "data")

    def kill_leader(_: int) -> None:
        """Always node 2, so that the page can ask node 1."""
        let_lead(2)
        kill(2)

    def change_much(missing: int) -> None:
        """Change the metadata while a node is away, until the others have trimmed their logs."""
        others = [node for number, node in nodes.items() if number != missing]
        change_metadata(admin_of(cluster), 20, "short-lived")
        wait_until("short logs", lambda: all(json.loads(node.get("/admin/raft/state")[1])["log"]["first_index"] > 1 for node in others))

    def let_lead(number: int) -> None:
        def leads() -> bool:
            found = json.loads(nodes[1].get("/admin/cluster/leader")[1])["node_id"] == number
            return found or nodes[1].post("/admin/cluster/transfer-leader", target_node_id=number)[0] == 200

        wait_until(f"node {number} to lead", leads)

    def fill_disk(number: int) -> None:
        """Without free space a node still accepts records, until its journal needs a new file."""
        nodes[number].faults(free_bytes=0)
        producer = producer_of(cluster)

        def refused() -> bool:
            for _ in range(1000):
                producer.produce("orders", bytes(1000))
            producer.flush(1)
            return "chronik_wal_disk_full 1.0" in nodes[number].get("/metrics")[1]

        wait_until("the full disk", refused)
        producer.purge()

    def start_new(number: int, seed_port: int) -> None:
        first, (kafka, raft, admin) = nodes[1], free_ports(3)
        seeds = f'["1@127.0.0.1:{seed_port}"]'
        nodes[number] = NodeProcess(number, first.directory.parent / f"node-{number}", (kafka, raft, admin), seeds, first.environment)
        nodes[number].start()

    return {
        "kill": kill,
        "start": lambda number: nodes[number].start(),
        "producers write": lambda _: write_orders(cluster),
        "the group catches up": lambda _: catch_up(cluster),
        "kill the leader": kill_leader,
        "lose the data of": lose_data,
        "change much without": change_much,
        "metadata led by": let_lead,
        "start with a wrong seed": lambda number: start_new(number, nodes[1].kafka),
        "correct the seeds of": lambda number: correct_seeds(nodes[number], nodes[1]),
        "restart all": lambda _: restart_all(cluster),
        "second topic": lambda _: make_second_topic(cluster),
        "unread records": lambda _: leave_unread(cluster),
        "start new": lambda number: start_new(number, nodes[1].raft),
        "forget": lambda number: forget(nodes.pop(number)),
        "fill the disk of": fill_disk,
        "slow disk on": lambda number: nodes[number].faults(flush_delay_ms=100),
        "good disk on": lambda number: nodes[number].faults(),
    }


@pytest.mark.long
@pytest.mark.parametrize("name", PAGES)
def test_the_commands_of_the_page_do_what_it_shows(runner: Runner, name: str) -> None:
    for node in runner.cluster.nodes.values():  # after a page that failed
        node.faults()
        if not node.running:
            node.start()
    runner.cluster.wait_ready()
    runner.run(FOLDER / f"{name}.md")


@pytest.mark.slow
def test_rules_and_dashboard_name_existing_metrics(runner: Runner) -> None:
    text = runner.cluster.nodes[1].get("/metrics")[1]
    assert [name for name in sorted(named_metrics()) if f"# TYPE {name} " not in text] == []


def test_all_pages_with_commands_are_run() -> None:
    assert {path.stem for path in FOLDER.glob("*.md") if "```console" in path.read_text()} == {
        *PAGES,
        "undo-a-mistake",  # test_undo_page.py
        "membership",  # test_membership_page.py
        *("backup", "restore", "move-to-another-cluster"),  # test_backup_pages.py
        *("replay", "retire-handler", "outbox-relay"),  # tests/integration/jobs/topics/test_job_pages.py
    }
