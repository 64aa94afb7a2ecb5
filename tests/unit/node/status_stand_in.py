"""A stand-in for a running node, with all that its status and metrics show."""

import asyncio
from collections import Counter
from types import SimpleNamespace

import pytest

from broker.config import single_node
from broker.io.cluster_time import ClusterTime
from broker.memory import MemoryBudget
from broker.metadata.image import BrokerImage, MetadataImage, PartitionImage, TopicImage
from broker.network.phases import Sampler
from broker.network.stats import NetworkStats
from broker.node.health.health import Health
from broker.node.health.neighbours import Absence
from broker.node.health.status import NodeView
from broker.node.parts.consumer_lag import GroupLag, PartitionLag, Waiting
from broker.node.parts.progress import Progress
from broker.replicas.cleaning import Compacted
from broker.replicas.copying import Copy
from broker.replicas.retention import Deleted, TopicLogs
from broker.settings import broker_settings
from broker.settings.live import LiveSettings
from broker.shares.delivery.counts import JobCounts
from broker.shares.reports.failing_tasks import FailingTask
from broker.shares.retention.held import Held
from chronik._jobs.schedules import State
from raft.api import ReplicaStatus
from raft.core.core import Role
from raft.core.membership import Membership
from wal.disks import Disks
from wal.entry import META_GROUP, group_id
from wal.metrics import Histogram
from wal.settings import WalSettings
from wal.troubles import Trouble

ORDERS = bytes(15) + b"\x07"


class Leaders:
    version = 1

    def leader_of(self, group):
        return (2, 5) if group == group_id(ORDERS, 0) else (-1, -1)

    def isr_of(self, group):
        return (3, 2) if group == group_id(ORDERS, 0) else (1, 2) if group == META_GROUP else ()


def make_image():
    partitions = tuple(PartitionImage(number, group_id(ORDERS, number), (2, 3, 1), (1, 2, 3)) for number in (0, 1))
    topic = TopicImage("orders", ORDERS, partitions)
    brokers = {number: BrokerImage(number, "", 9092, f"node{number}:9093", 8080) for number in (1, 2, 3)}
    return MetadataImage(9, "ab" * 16, brokers, {"orders": topic}, {ORDERS: topic})


@pytest.fixture
def node(tmp_path):
    """A node that has just been started."""
    stats = NetworkStats()
    produce = stats.api(0, "Produce")
    produce.requests += 1
    produce.observe(1_500_000)
    stats.troubles.report(Trouble("passing", "wait", after_ms=1), "one failure")
    sampler = Sampler()
    sampler.histograms["Produce", "fsync"].observe(700)
    files = SimpleNamespace(free_bytes=lambda path: node.free_bytes, is_apart=lambda path: False)
    store = SimpleNamespace(
        disks=Disks(files, str(tmp_path), WalSettings()),
        quarantined={},
        groups={},
        disk_full=False,
        space_needed_bytes=(96 << 20) + 1,
        memory_bytes=5,
        memory_limit_bytes=10,
        flushed_number=7,
    )
    base = SimpleNamespace(
        node_id=1,
        config=single_node(tmp_path),
        settings=LiveSettings(broker_settings({"replica.lag.time.max.ms": "1000"}), 1),
        image=lambda: node.image,
        leaders=Leaders(),
        links=SimpleNamespace(own_address="node1:9093", seeds=(), peers={2: "node2:9093", 3: "node3:9093"}, saved_bytes=lambda: 4096),
        directory=str(tmp_path),
        files=files,
        tasks=SimpleNamespace(spawn=None),
        slowest_flush=SimpleNamespace(get=lambda: node.flush),
        wall_time_ms=lambda: 1_800_000_000_000,
        time=ClusterTime(1, lambda: 1_800_000_000_000, lambda: 50_000),
        store=store,
        stats=stats,
        troubles=stats.troubles,
        sampler=sampler,
        flush_ms=Histogram((1, 10)),
        pressure=SimpleNamespace(times_paused=0),
        memory=MemoryBudget(1000),
        watchdog=SimpleNamespace(pauses_ms=Histogram((50,)), callback_errors=0, longest_pause=SimpleNamespace(get=lambda: node.pause)),
        clock=SimpleNamespace(now_ms=lambda: 50_000),
        started_ms=20_000,
        incarnation=4,
        failure=SimpleNamespace(error=asyncio.Future(loop=asyncio.new_event_loop())),
    )
    node = SimpleNamespace(image=MetadataImage(), base=base, progress=Progress(), free_bytes=1 << 40, pause=(0, 0), flush=(0, 0))
    return node


def view_of(node):
    node.health = Health(node.base, node.progress, {})
    return NodeView(node.base, node.progress, node.health)


def run(node, role=Role.LEADER, leader=1, learners=frozenset()):
    """The same node after it has joined."""
    core = SimpleNamespace(role=role, membership=Membership(frozenset({1, 2, 3}) - learners, learners), replica=1, term=4)
    core.configuration_index, core.commit_index = 3, 99
    replicas = [
        ReplicaStatus(1, True, 100, 50_000, 50_000),
        ReplicaStatus(2, True, 100, 49_990, 49_990),
        ReplicaStatus(3, 3 not in learners, 93, 49_000, 45_000),
    ]
    log = SimpleNamespace(topic="__meta", partition=0, last_index=100, quarantined="")
    group = SimpleNamespace(
        core=core, leader=leader, term=4, log=log, replicas=lambda: replicas, commit_index=99, applied_index=98, group_id=META_GROUP
    )
    node.progress.stage, node.image = "ready", make_image()
    node.base.store.groups = {META_GROUP: log}
    peers = {number: SimpleNamespace(node=number, out=[number == 2] * 2, silent=number == 3) for number in (2, 3)}
    elections = SimpleNamespace(leader_alive=lambda group: True)
    flushing = SimpleNamespace(running_ms=0)
    driver = SimpleNamespace(groups={META_GROUP: group}, peers=peers, elections=elections, identity=SimpleNamespace(node=1), flushing=flushing)
    driver.context = SimpleNamespace(slack_ms=lambda: 250)
    retention = SimpleNamespace(topics={"orders": TopicLogs(500, 2, 7_000, 0.25)}, deleted={"orders": Deleted(30, 900, 8_000)})
    scrubbing = SimpleNamespace(waiting={}, checked_bytes=700, damaged_segments=1, completed_ms=9_000)
    meta = SimpleNamespace(snapshot_size=77)
    lags = [PartitionLag("orders", number, 5, 9, 4, age_ms, "ok") for number, age_ms in ((0, 1500), (1, None))]
    watch = SimpleNamespace(groups={"billing": GroupLag("billing", "Stable", "stalled", 8, 1500, tuple(lags))})
    jobs = (PartitionLag("jobs", 0, 0, 5, 5, 0, "stopped", JobCounts(due=2, delayed=3)),)
    failing = (FailingTask("jobs", "shop.pay", "KeyError", 7, 0),)
    watch.groups["mail"] = GroupLag("mail", "Empty", "stopped", 5, 0, jobs, (Waiting("jobs", "no_members", 2),), failing_tasks=failing)
    watch.runnable = {"workers": {"orders": 1}}
    watch.schedules = {"schedule.report": State(3, "every 1 d", 1_700_006_400, succeeded_s=1_699_920_002)}
    watch.group_counts, watch.member_counts = {("consumer", "Stable"): 1}, {("consumer", "Stable"): 3}
    copying = SimpleNamespace(copies=lambda: [Copy("orders", 4, 3, 200, 900, True)])
    cleaning = SimpleNamespace(topics={"orders": Compacted(3, 1, 800, 1.5, 6_000)})
    queue = SimpleNamespace(group="mail", partition=SimpleNamespace(topic="jobs"), jobs=lambda: JobCounts(delayed=3))
    queue.ledger = SimpleNamespace(failures=SimpleNamespace(attempts=lambda _: {"KeyError in shop.pay": 4}))
    context = SimpleNamespace(counts=Counter(), wall_time_ms=int)
    parts = {
        "mirrors": SimpleNamespace(running={}),
        "restores": SimpleNamespace(standings={}),
        "retention": retention,
        "cleaning": cleaning,
        "scrubbing": scrubbing,
        "copying": copying,
        "consumer_lag": watch,
        "shares": SimpleNamespace(sessions=(), context=context, table=SimpleNamespace(queues=lambda: [queue])),
    }
    parts["shares"].holds = SimpleNamespace(held={"jobs": Held("jobs", 700, 600, ["open letters"])})
    idle = SimpleNamespace(leading=list)
    parts |= {
        "coordination": SimpleNamespace(groups=idle),
        "transactions": SimpleNamespace(service=SimpleNamespace(coordinators=idle, unfinished=list)),
    }
    parts |= {"replicas": SimpleNamespace(by_id={})}
    node.progress.member = SimpleNamespace(meta_group=group, meta=meta, driver=driver, memory_parts=lambda: {"log cache": (3, 8)}, **parts)
    view = view_of(node)
    node.health.neighbours.absent = {3: Absence(1_799_999_990_000, "port 9093 is closed (ConnectionRefused)")}
    return view
