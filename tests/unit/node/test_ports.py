"""A port that would admit anybody stays closed while most other nodes protect theirs."""

import asyncio
import random
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from broker.config import WORKER_STRIDE, KeyStores, ListenerConfig, TlsConfig, single_node
from broker.metadata.image import MetadataImage
from broker.node.parts.ports import CLOSED, Ports
from broker.settings.live import ALL_BROKERS, LiveSettings, static_settings
from broker.settings.published import publish
from tests.support.examples import examples
from wal.troubles import Troubles

LOGINS = {"kafka": {"sasl.enabled.mechanisms": "SCRAM-SHA-512"}}
ACLS = {"kafka": {"authorizer.class.name": "StandardAuthorizer"}}
CERTIFICATES = {"listeners": (ListenerConfig(tls=TlsConfig("node.pem", ca_file="clients.pem")),)}
OPTIONAL = {"listeners": (ListenerConfig(tls=TlsConfig("node.pem", ca_file="clients.pem", stores=KeyStores(certificate_optional=True))),)}
TOKENS = {"listeners": (ListenerConfig(mechanisms=("OAUTHBEARER",)),)}
INSIDE, OUTSIDE = ListenerConfig("INSIDE"), ListenerConfig("OUTSIDE", mechanisms=("PLAIN",))


def listeners(*named):
    return {"listeners": named}


class Node:
    """`bound`: the names of the listeners that accept clients."""

    def __init__(self, number, file):
        self.config = replace(single_node(Path("data")), node_id=number, **file)
        static = static_settings(self.config)
        self.settings = LiveSettings(static, number, publish(self.config, static))
        self.troubles = Troubles()
        self.tasks = SimpleNamespace(spawn=lambda work, essential: asyncio.ensure_future(work))
        self.bound, self.stands_aside, self.ports = set(), None, None

    async def start(self, host, port, via):
        assert via.name not in self.bound
        self.bound.add(via.name)

    def close_ports(self, name):
        self.bound.discard(name)


class Cluster:
    def __init__(self):
        self.nodes, self.dynamic = {}, {}

    async def start(self, number, file):
        node = self.nodes[number] = Node(number, file)
        node.image = lambda: MetadataImage(broker_configs=self.dynamic)
        await self.change(self.dynamic)
        node.ports = Ports(node, node, lambda aside: setattr(node, "stands_aside", aside))
        await node.ports.start()
        return node

    async def change(self, dynamic):
        self.dynamic = dynamic
        for node in self.nodes.values():
            node.settings.update(dynamic, {number: one.settings.published for number, one in self.nodes.items()})
            if node.ports is not None:
                node.ports.update()
        await asyncio.sleep(0)

    def closed(self):
        return [number for number, node in self.nodes.items() if node.ports.closed]


async def cluster_of(file, size=3):
    cluster = Cluster()
    for number in range(1, size + 1):
        await cluster.start(number, file)
    return cluster


@pytest.mark.parametrize(
    ("usual", "odd", "bound"),
    [
        (LOGINS, {}, set()),
        (ACLS, LOGINS, set()),
        (CERTIFICATES, {}, set()),
        (CERTIFICATES, OPTIONAL, set()),
        (TOKENS, {}, set()),
        (CERTIFICATES, LOGINS, {""}),
        (OPTIONAL, {}, {""}),
        (LOGINS, {"kafka": {"sasl.enabled.mechanisms": ""}}, set()),
        (ACLS, {"kafka": {"authorizer.class.name": ""}}, set()),
        (ACLS, {"allow_open_ports": True}, {""}),
        (listeners(OUTSIDE), {**listeners(INSIDE, OUTSIDE), "allow_open_ports": True}, {"INSIDE", "OUTSIDE"}),
        (LOGINS, listeners(INSIDE, OUTSIDE), {"OUTSIDE"}),
        (listeners(OUTSIDE), listeners(INSIDE, OUTSIDE), {"OUTSIDE"}),
        (listeners(INSIDE, OUTSIDE), listeners(INSIDE, ListenerConfig("OUTSIDE")), {"INSIDE"}),
        (listeners(INSIDE, OUTSIDE), {}, {""}),
        (listeners(OUTSIDE, INSIDE), {}, set()),
    ],
)
async def test_a_node_with_another_file(usual, odd, bound):
    cluster = await cluster_of(usual)
    node = await cluster.start(3, odd)
    assert node.bound == bound
    assert node.stands_aside == (len(bound) < len(node.config.listeners))
    assert set(cluster.closed()) <= {3}


async def test_health_says_why_until_the_cluster_demands_logins_itself():
    cluster = await cluster_of(LOGINS)
    node = await cluster.start(3, {})
    node.troubles.tick(0)
    why = "the Kafka port (9092) stays closed: it would admit clients without the login or certificate that most other nodes demand (1, 2)"
    assert node.troubles.shown() == {CLOSED: [why]}
    await cluster.change({ALL_BROKERS: LOGINS["kafka"]})
    assert (node.bound, node.stands_aside, node.troubles.shown()) == ({""}, False, {})


@pytest.mark.parametrize("file", [LOGINS, ACLS])
async def test_a_running_node_closes_when_only_the_cluster_s_setting_has_protected_it(file):
    cluster = await cluster_of(file)
    await cluster.change({ALL_BROKERS: file["kafka"]})
    node = await cluster.start(3, {})
    assert node.bound == {""}
    await cluster.change({})
    assert node.bound == set()


async def test_the_workers_of_a_machine_have_one_vote():
    cluster = await cluster_of(LOGINS)
    for worker in range(4):
        await cluster.start(3 + worker * WORKER_STRIDE, {})
    assert len(cluster.closed()) == 4


@pytest.mark.parametrize("seed", range(examples(40)))
async def test_a_guard_is_added_and_removed_node_by_node(seed):
    rng = random.Random(seed)
    file, size = rng.choice((LOGINS, ACLS, CERTIFICATES, TOKENS)), rng.randrange(2, 7)
    cluster = await cluster_of({}, size)
    for number in rng.sample(range(1, size + 1), size):
        await cluster.start(number, file)
        assert cluster.closed() == []
    for changed, number in enumerate(rng.sample(range(1, size + 1), size), 1):
        await cluster.start(number, {})
        most_others_guard = 2 * (size - changed) > size - 1
        assert len(cluster.closed()) == (changed if most_others_guard else 0)
    assert all(node.bound == {""} for node in cluster.nodes.values())
