"""The requests of a connection act, and are answered, in the order in which they came: seeded mixed requests against a plain model."""

from __future__ import annotations

import asyncio
import random
import re
import socket
import ssl
import sys

import pytest

from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.protocol._generated import alter_client_quotas as quotas
from chronik._kafka.protocol._generated import create_topics, find_coordinator, offset_fetch
from tests.integration.support.pipelined import PARTITIONS, Model, PipeliningClient
from tests.support.certificates import make_authority, make_certificate
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until

CONNECTIONS = 4
STEPS = 250
THROTTLED = "throttled"
BYTE_RATES = (2e6, 1e6, 5e5, 2.5e5)
"""The quotas of the throttled client. On a busy machine it stays below the first, so the run goes on with the next."""
SHORT_OF_MEMORY = """
from broker.network.memory_limiter import MemoryLimiter
from cli.main import main

make = MemoryLimiter.__init__

def with_ballast(self, budget, connections, clock):
    make(self, budget, connections, clock)
    ballast = budget.account("ballast")

    def toggle():
        ballast.set(0 if ballast.used_bytes else budget.free_bytes)
        clock.call_later(40, toggle)

    toggle()

MemoryLimiter.__init__ = with_ballast
main()
"""
"""A node whose memory budget is used up for half of the time."""


class Node:
    """One node, with or without TLS."""

    def __init__(self, cluster, tls):
        self.process = cluster.nodes[1]
        self.tls = tls

    def connect(self):
        connection = socket.create_connection(("127.0.0.1", self.process.kafka), WAIT_S)
        if self.tls is not None:
            connection = self.tls.wrap_socket(connection, server_hostname="127.0.0.1")
        return Connection("127.0.0.1", self.process.kafka, WAIT_S, connected=connection)

    def metric(self, name):
        return sum(float(value) for value in re.findall(rf"^{name}(?:{{.*}})? (\S+)$", self.process.get("/metrics")[1], re.MULTILINE))


@pytest.fixture(scope="module", params=["plain", "TLS", "plain, short of memory", "TLS, short of memory"])
def node(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("pipelining")
    environment = {"CHRONIK_KAFKA__QUEUED_MAX_REQUEST_BYTES": str(32 << 20), "CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "1"}
    environment["CHRONIK_KAFKA__QUOTA_WINDOW_NUM"] = "1"
    tls = None
    if "TLS" in request.param:
        authority = make_authority(folder)
        certificate, key = make_certificate(authority, "node")
        environment |= {"CHRONIK_KAFKA_TLS_CERT_FILE": str(certificate), "CHRONIK_KAFKA_TLS_KEY_FILE": str(key)}
        tls = ssl.create_default_context(cafile=authority)
    cluster = ProcessCluster(folder, 1, environment)
    is_short = "short of memory" in request.param
    if is_short:
        cluster.nodes[1].program = [sys.executable, "-c", SHORT_OF_MEMORY]
    with cluster:
        running = Node(cluster, tls)
        prepare(running)
        yield running
        assert (running.metric("chronik_memory_short_total") > 0) == is_short
        assert cluster.surprises() == []


def prepare(node):
    """Wait for the coordinator of groups."""
    with node.connect() as connection:

        def coordinates():
            connection.send(find_coordinator.FindCoordinatorRequest(key="any"), find_coordinator.FindCoordinatorResponse, 2)
            return not connection.send(offset_fetch.OffsetFetchRequest(group_id="any"), offset_fetch.OffsetFetchResponse, 5).error_code

        wait_until("a coordinator", coordinates)


def set_quota(node, byte_rate):
    entity = [quotas.EntityData(entity_type="client-id", entity_name=THROTTLED)]
    rates = [quotas.OpData(key=key, value=byte_rate) for key in ("producer_byte_rate", "consumer_byte_rate")]
    change = quotas.AlterClientQuotasRequest(entries=[quotas.AlterClientQuotasRequestEntryData(entity=entity, ops=rates)])
    with node.connect() as connection:
        assert connection.send(change, quotas.AlterClientQuotasResponse, 1).entries[0].error_code == 0


def make_model(node, topic, seed):
    settings = [create_topics.CreatableTopicConfig(name="retention.ms", value="-1")]
    asked = create_topics.CreatableTopic(name=topic, num_partitions=PARTITIONS, replication_factor=1, configs=settings)
    with node.connect() as connection:
        (made,) = connection.send(create_topics.CreateTopicsRequest(topics=[asked], timeout_ms=60_000), create_topics.CreateTopicsResponse, 7).topics
    assert made.error_code == 0
    wait_until("the leaders", lambda: node.process.get("/admin/cluster/partitions")[1].count('"leader":-1') == 0)
    return Model(topic, made.topic_id, random.Random(seed))


def run_models(node, client_id, prefix):
    models = [make_model(node, f"{prefix}-{seed}", seed) for seed in range(CONNECTIONS)]

    async def run_all():
        clients = [PipeliningClient(model, client_id) for model in models]
        await asyncio.gather(*(client.run(node.process.kafka, node.tls, STEPS) for client in clients))
        return {kind for client in clients for kind in client.answered}

    answered = asyncio.run(run_all())
    for model in models:
        model.reconnect_as_consumer()
    answered |= asyncio.run(run_all())
    assert len(answered) == 12, "each kind of request was answered"


def test_pipelined_requests_agree_with_a_plain_model(node):
    run_models(node, "free", "free")


def test_pipelined_requests_agree_with_a_plain_model_under_a_quota(node):
    for number, byte_rate in enumerate(BYTE_RATES):
        set_quota(node, byte_rate)
        run_models(node, THROTTLED, f"throttled-{number}")
        if node.metric("chronik_quota_throttle_seconds_total") > 0:
            return
    pytest.fail("the client was never throttled")
