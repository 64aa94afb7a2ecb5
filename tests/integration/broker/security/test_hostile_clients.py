"""Clients that try to exhaust a node's memory, file descriptors or event loop. An honest client must still be served."""

from __future__ import annotations

import re
import socket
import struct
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from chronik._kafka.protocol._generated import fetch, list_offsets, produce
from chronik._kafka.protocol.api_keys import APIS
from chronik._kafka.protocol.message import Message
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from tests.integration.support.clients import make_topic
from tests.support.conditions import WAIT_S
from tests.support.processes import NodeProcess, ProcessCluster, wait_until
from tests.support.wire import Wire

pytestmark = pytest.mark.slow

MIB = 1024 * 1024
BUDGET_BYTES = 128 * MIB
OWN_BYTES = 100 * MIB
"""Memory that a node may use beyond its start size and its budget: Python objects, and memory that malloc keeps."""


@pytest.fixture(scope="module")
def single(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    environment = {"CHRONIK_KAFKA__QUEUED_MAX_REQUEST_BYTES": str(BUDGET_BYTES)}
    with ProcessCluster(tmp_path_factory.mktemp("hostile"), 1, environment) as running:
        make_topic(running, "events", 64, 1)
        yield running
        assert running.surprises() == []


def frame(request: Message, version: int) -> bytes:
    flexible = version >= APIS[request.api_key].first_flexible_version
    data = struct.pack(">hhihx" if flexible else ">hhih", request.api_key, version, 1, -1) + request.encode(version)
    return struct.pack(">i", len(data)) + data


def records(size: int, codec: int = 0) -> bytes:
    return bytes(build_batch([Record(0, int(time.time() * 1000), None, bytes(size), ())], codec))


def produce_to(*parts: tuple[str, int, bytes]) -> produce.ProduceRequest:
    topics = [
        produce.TopicProduceData(name=name, partition_data=[produce.PartitionProduceData(index=index, records=batch)]) for name, index, batch in parts
    ]
    return produce.ProduceRequest(acks=-1, timeout_ms=30_000, topic_data=topics)


def reset_peak(node: NodeProcess) -> int:
    """Forget the peak of earlier tests. Returns the present memory."""
    Path(f"/proc/{node.pid}/clear_refs").write_text("5")
    return resident_peak(node)


def resident_peak(node: NodeProcess) -> int:
    found = re.search(r"VmHWM:\s+(\d+) kB", Path(f"/proc/{node.pid}/status").read_text())
    assert found is not None
    return int(found[1]) * 1024


def connect(node: NodeProcess, receive_bytes: int = 0) -> socket.socket:
    client = socket.socket()
    if receive_bytes:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_bytes)
    client.settimeout(WAIT_S)
    client.connect(("127.0.0.1", node.kafka))
    return client


def honest(node: NodeProcess) -> None:
    """Produce one record, and check that it is acknowledged."""
    with Wire(node.kafka, 30.0) as wire:
        answer = wire.send(produce_to(("events", 63, records(100))), produce.ProduceResponse, 9)
    assert answer.responses[0].partition_responses[0].error_code == 0


def metric(node: NodeProcess, name: str) -> float:
    found = re.search(rf"^{re.escape(name)} (\S+)$", node.get("/metrics")[1], re.MULTILINE)
    assert found is not None, name
    return float(found[1])


def test_small_batches_in_large_requests(single: ProcessCluster) -> None:
    node = single.nodes[1]
    before = reset_peak(node)
    data = frame(produce_to(("events", 0, records(20)), ("nowhere", 0, records(20 * MIB))), 9)
    for _ in range(15):
        with connect(node) as client:
            client.sendall(data)
            assert len(client.recv(4)) == 4
    honest(node)
    assert resident_peak(node) < before + 150 * MIB  # half of the requests


def test_responses_that_the_client_does_not_read(single: ProcessCluster) -> None:
    node = single.nodes[1]
    with Wire(node.kafka, 30.0) as wire:
        for index in range(50):
            assert wire.send(produce_to(("events", index, records(1_000_000))), produce.ProduceResponse, 9)
    before = reset_peak(node)
    parts = [fetch.FetchPartition(partition=index, fetch_offset=0, partition_max_bytes=MIB) for index in range(50)]
    topics = [fetch.FetchTopic(topic="events", partitions=parts)]
    # With a small min_bytes, the responses would shrink before memory is short.
    data = frame(fetch.FetchRequest(max_wait_ms=500, min_bytes=40 * MIB, max_bytes=50 * MIB, session_epoch=-1, topics=topics), 11)
    clients = [connect(node, 4096) for _ in range(20)]
    for client in clients:
        client.sendall(data)
    wait_until("memory to be short", lambda: metric(node, "chronik_memory_short_total") > 0)
    honest(node)

    def one_is_closed() -> bool:
        """Only a lasting shortage closes clients. The first one can end when the reads from disk are done; then a further client renews it."""
        if "memory_short" not in node.get("/health")[1]:
            clients.append(connect(node, 4096))
            clients[-1].sendall(data)
        return "does not read its responses" in node.log.read_text()

    wait_until("the first to be closed", one_is_closed)
    honest(node)
    for client in clients:
        client.close()
    assert resident_peak(node) < before + BUDGET_BYTES + OWN_BYTES
    wait_until("memory to be free", lambda: "memory_short" not in node.get("/health")[1])


def test_caches_do_not_use_up_a_small_budget(tmp_path: Path) -> None:
    """Each fetch leaves the rest of an entry in the read cache."""
    with ProcessCluster(tmp_path, 1, {"CHRONIK_KAFKA__QUEUED_MAX_REQUEST_BYTES": str(32 * MIB)}) as cluster:
        node, partitions = cluster.nodes[1], range(24)
        make_topic(cluster, "events", len(partitions), 1)
        with Wire(node.kafka, 30.0) as wire:
            for index in partitions:
                wire.send(produce_to(("events", index, 2 * records(900_000))), produce.ProduceResponse, 9)
        wait_until("the entries to be in segments", lambda: metric(node, "chronik_wal_memory_bytes") < MIB)
        with Wire(node.kafka, 30.0) as wire:
            for index in partitions:
                wait_until(f"records of partition {index}", lambda index=index: wire.fetch("events", 0, index)[1])
        assert metric(node, "chronik_memory_budget_bytes") == 128 * MIB
        assert 0 < metric(node, 'chronik_memory_used_bytes{for="read cache"}') <= 16 * MIB


def test_incomplete_requests(single: ProcessCluster) -> None:
    node = single.nodes[1]
    before = reset_peak(node)
    clients = [connect(node) for _ in range(20)]
    for client in clients:
        client.setblocking(False)
        client.send(struct.pack(">i", 90 * MIB))
    for _ in range(40):
        for client in clients:
            try:
                client.send(bytes(MIB))
            except OSError:
                continue
    honest(node)
    for client in clients:
        client.close()
    honest(node)
    assert resident_peak(node) < before + BUDGET_BYTES + OWN_BYTES


def test_a_request_for_a_hundred_thousand_partitions(single: ProcessCluster) -> None:
    """It causes no election, and other clients are served meanwhile."""
    node = single.nodes[1]
    # While memory is short, such a request is refused. The node notices only after seconds that the clients of the test before have gone.
    wait_until("memory to be free", lambda: metric(node, 'chronik_memory_used_bytes{for="clients"}') < MIB)
    parts = [list_offsets.ListOffsetsPartition(partition_index=index, timestamp=-1) for index in range(100_000)]
    data = frame(list_offsets.ListOffsetsRequest(topics=[list_offsets.ListOffsetsTopic(name="events", partitions=parts)]), 5)
    term = metric(node, 'chronik_raft_term{partition="__meta"}')
    with connect(node) as client:
        client.settimeout(120)
        client.sendall(data)
        honest(node)
        (size,) = struct.unpack(">i", client.recv(4, socket.MSG_WAITALL))
        assert size > 100_000 * 20
    assert metric(node, 'chronik_raft_term{partition="__meta"}') == term


def test_a_flood_of_connections_leaves_descriptors_for_the_log(tmp_path: Path) -> None:
    cluster = ProcessCluster(tmp_path, 1, {"CHRONIK_CLUSTER_STORAGE_WAL_SEGMENT_SIZE": str(MIB)})
    node = cluster.nodes[1]
    node.program = ["sh", "-c", 'ulimit -n 400 && exec "$@"', "sh", *node.program]
    with cluster:
        make_topic(cluster, "events", 64, 1)
        with Wire(node.kafka, 30.0) as wire:
            clients = []
            for _ in range(600):
                try:
                    clients.append(connect(node))
                except OSError:
                    break
            wait_until("connections to be refused", lambda: "ulimit -n" in node.log.read_text())
            assert len(list(Path(f"/proc/{node.pid}/fd").iterdir())) < 300
            for index in range(64):
                answer = wire.send(produce_to(("events", index, records(900_000))), produce.ProduceResponse, 9)
                assert answer.responses[0].partition_responses[0].error_code == 0
            assert node.get("/health")[0] == 200
        for client in clients:
            client.close()
        assert cluster.surprises() == []
