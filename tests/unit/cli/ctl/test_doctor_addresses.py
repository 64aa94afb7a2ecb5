"""`chronik doctor` finds out who answers at the advertised addresses."""

import asyncio
import ssl

import pytest

from broker.config import ListenerConfig, TlsConfig
from broker.io.clock import LoopClock
from broker.metadata.image import BrokerImage
from broker.network.dispatcher import Dispatcher
from broker.network.listener import KafkaListener
from broker.network.pressure import Pressure
from broker.network.stats import NetworkStats
from broker.node.apis import register_all
from chronik._kafka.client.connection.login import Access
from cli.ctl.doctor_addresses import check_advertised
from cli.ctl.findings import OK, PROBLEM, WARNING
from tests.support.certificates import make_authority, make_certificate
from tests.unit.handlers.fakes import FakeBroker


@pytest.fixture
async def brokers():
    """(broker, listener) of nodes 1 and 2."""
    clock, found = LoopClock(asyncio.get_running_loop()), []
    for node_id in (1, 2):
        broker, dispatcher = FakeBroker(clock), Dispatcher(NetworkStats())
        broker.node_id = node_id
        register_all(broker, dispatcher)
        found.append((broker, KafkaListener(dispatcher, clock, dispatcher.stats, Pressure())))
        await found[-1][1].start("127.0.0.1", 0)
    yield found
    for _, listener in found:
        await listener.stop(0)


async def findings(brokers, registered=(0, 1), told=(0, 1), tls=None, **info):
    """`registered`, `told`: the listeners that the admin API and Metadata name for nodes 1 and 2."""
    ports = [listener.port for _, listener in brokers]
    for broker, _ in brokers:
        broker.change_image(brokers={node: BrokerImage(node, "", ports[one], "127.0.0.1:1") for node, one in enumerate(told, 1)})
    members = [{"node_id": node, "addr": "127.0.0.1:1", "reachable": True, "kafka_port": ports[one]} for node, one in enumerate(registered, 1)]
    return await asyncio.to_thread(list, check_advertised({"cluster_id": "test-cluster", **info}, members, lambda: Access(None, tls), 60))


@pytest.mark.parametrize(
    ("situation", "expected"),
    [
        ({}, [(OK, "2 of 2")]),
        ({"registered": (1, 0)}, [(PROBLEM, "but node 1 answers"), (PROBLEM, "but node 2 answers")]),
        ({"told": (0, 0)}, [(PROBLEM, "but node 1 answers")]),
        ({"cluster_id": "ours"}, [(PROBLEM, "another cluster")] * 2),
        ({"registered": (0, 0), "security_protocol": "SASL_SSL"}, [(PROBLEM, "so is node 1"), (WARNING, "--user and --tls-ca")]),
    ],
)
async def test_who_answers(brokers, situation, expected):
    found = await findings(brokers, **situation)
    assert [one.level for one in found] == [level for level, _ in expected]
    assert all(text in str(found) for _, text in expected), found


async def test_nobody_answers_for_a_node_that_runs(brokers):
    await brokers[1][1].stop(0)
    (found,) = await findings(brokers)
    assert found.level == PROBLEM and found.text.startswith("node 2") and "no broker answers" in found.text


def test_listeners_that_are_missing_or_share_an_address():
    listeners = {1: {"IN": ":1", "OUT": "[::1]:9", "TLS": ":8"}, 2: {"IN": ":2", "OUT": "[::1]:9"}}
    members = [{"node_id": n, "addr": "127.0.0.1:1", "reachable": True, "kafka_port": n, "listeners": one} for n, one in listeners.items()]
    shared, missing, _ = check_advertised({"security_protocol": "SSL"}, members, lambda: Access(None, None), 1)
    assert shared.text == "node 2 is advertised at [::1]:9, and so is node 1"
    assert missing.text.startswith("node 2 has no open listener TLS")


async def test_certificates_are_verified(brokers, tmp_path):
    authority = make_authority(tmp_path)
    config = TlsConfig(*map(str, make_certificate(authority, "node")))
    for _, listener in brokers:
        await listener.stop(0)
        await listener.start("127.0.0.1", 0, via=ListenerConfig(tls=config))
    assert [one.level for one in await findings(brokers, tls=ssl.create_default_context(cafile=authority))] == [OK]
    found = await findings(brokers, tls=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    assert [(one.level, "certificate there is refused" in one.text) for one in found] == [(PROBLEM, True)] * 2


async def test_the_address_is_not_blamed_while_a_node_waits_for_its_cluster(brokers):
    member = {"node_id": 1, "addr": "127.0.0.1:1", "reachable": True, "health": "unhealthy", "kafka_port": brokers[0][1].port}
    await brokers[0][1].stop(0)
    assert not list(check_advertised({}, [member], lambda: Access(None, None), 60))
