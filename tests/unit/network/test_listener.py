"""The Kafka listener on real sockets, with asyncio's loop and with uvloop."""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import AsyncIterator

import pytest

from broker.io.clock import LoopClock
from broker.network import blocked_by
from broker.network.dispatcher import Dispatcher
from broker.network.limits import ConnectionLimits
from broker.network.listener import KafkaListener, ListenError
from broker.network.pressure import Pressure
from broker.network.stats import NetworkStats
from broker.node.apis import register_all
from chronik._kafka.protocol._generated.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataResponse
from chronik._kafka.protocol._generated.produce import PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData
from tests.support.conditions import until
from tests.unit.handlers.fakes import FakeBroker, batch, decode_answer


class Node:
    def __init__(self, listener: KafkaListener, broker: FakeBroker, pressure: Pressure, stats: NetworkStats, dispatcher: Dispatcher) -> None:
        self.dispatcher = dispatcher
        self.listener = listener
        self.broker = broker
        self.pressure = pressure
        self.stats = stats

    async def connect(self) -> Wire:
        return Wire(*await asyncio.open_connection("127.0.0.1", self.listener.port))


class Wire:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        self.correlation = 0

    def send(self, key: int, version: int, body: bytes, flexible: bool) -> int:
        self.correlation += 1
        header = struct.pack(">hhih", key, version, self.correlation, -1) + (b"\0" if flexible else b"")
        self.writer.write(struct.pack(">i", len(header) + len(body)) + header + body)
        return self.correlation

    async def receive(self) -> bytes:
        (size,) = struct.unpack(">i", await self.reader.readexactly(4))
        return await self.reader.readexactly(size)


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    clock = LoopClock(asyncio.get_running_loop())
    broker = FakeBroker(clock)
    broker.add_topic("events", 1)
    stats = NetworkStats()
    pressure = Pressure()
    dispatcher = Dispatcher(stats)
    register_all(broker, dispatcher)
    listener = KafkaListener(dispatcher, clock, stats, pressure, ConnectionLimits())
    await listener.start("127.0.0.1", 0)
    yield Node(listener, broker, pressure, stats, dispatcher)
    await listener.stop(1000)
    await dispatcher.stop()


def produce(records: bytes) -> bytes:
    topic = TopicProduceData(name="events", partition_data=[PartitionProduceData(index=0, records=records)])
    return ProduceRequest(acks=-1, timeout_ms=5000, topic_data=[topic]).encode(9)


async def test_requests_and_responses_of_all_sizes(node: Node) -> None:
    wire = await node.connect()
    sizes = [10, 1000, 16_000, 70_000, 300_000, 3_000_000]
    values = [bytes([index + 1]) * size for index, size in enumerate(sizes)]
    sent = [wire.send(0, 9, produce(batch(value)), True) for value in values]
    for index, correlation in enumerate(sent):
        response = decode_answer(await wire.receive(), correlation, ProduceResponse, 9)
        assert response.responses[0].partition_responses[0].base_offset == index
    parts = [FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=10_000_000)]
    request = FetchRequest(max_wait_ms=0, min_bytes=1, max_bytes=10_000_000, session_epoch=-1, topics=[FetchTopic(topic="events", partitions=parts)])
    correlation = wire.send(1, 12, request.encode(12), True)
    response = decode_answer(await wire.receive(), correlation, FetchResponse, 12)
    records = bytes(response.responses[0].partitions[0].records)
    assert records == b"".join(node.broker.partitions.by_name[("events", 0)].batches)
    assert all(value in records for value in values)


async def test_concurrent_connections_with_many_requests_in_flight(node: Node) -> None:
    wires = [await node.connect() for _ in range(10)]
    for _ in range(100):
        for wire in wires:
            wire.send(0, 9, produce(batch(b"x" * 100)), True)
    offsets = []
    for wire in wires:
        for correlation in range(1, 101):
            response = decode_answer(await wire.receive(), correlation, ProduceResponse, 9)
            offsets.append(response.responses[0].partition_responses[0].base_offset)
    assert sorted(offsets) == list(range(1000))
    assert node.stats.requests_in_flight == 0
    for wire in wires:
        wire.writer.close()
        await wire.writer.wait_closed()
    await until(lambda: node.stats.connections == 0)


@pytest.mark.slow
async def test_a_client_that_does_not_read_its_responses_does_not_block_others(node: Node) -> None:
    """The node stops reading the connection, so its next requests wait. A second client is served."""
    setup = await node.connect()
    setup.send(0, 9, produce(batch(bytes(2_000_000))), True)
    await setup.receive()
    wire = await node.connect()
    parts = [FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=10_000_000)]
    body = FetchRequest(max_wait_ms=0, min_bytes=1, max_bytes=10_000_000, session_epoch=-1, topics=[FetchTopic(topic="events", partitions=parts)])
    for _ in range(50):
        wire.send(1, 12, body.encode(12), True)
    partition = node.broker.partitions.by_name[("events", 0)]
    await until(lambda: any(not connection.reading for connection in node.listener.connections))
    setup.send(3, 9, MetadataRequest(topics=None).encode(9), True)
    decode_answer(await setup.receive(), 2, MetadataResponse, 9)
    assert partition.reads < 50
    for _ in range(50):
        await wire.receive()
    assert partition.reads == 50


@pytest.mark.slow
async def test_unread_responses_count_against_the_memory_budget(node: Node) -> None:
    """Bytes that the kernel has accepted are no longer counted."""
    setup = await node.connect()
    setup.send(0, 9, produce(batch(bytes(8_000_000))), True)
    await setup.receive()
    used = node.listener.memory
    parts = [FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=10_000_000)]
    topics = [FetchTopic(topic="events", partitions=parts)]
    body = FetchRequest(max_wait_ms=0, min_bytes=1, max_bytes=10_000_000, session_epoch=-1, topics=topics).encode(12)
    wires = [await node.connect() for _ in range(4)]
    for wire in wires:
        wire.send(1, 12, body, True)
    await until(lambda: used.used_bytes >= 4 * 8_000_000)
    for wire in wires:
        assert len(await wire.receive()) > 8_000_000
        wire.send(3, 9, MetadataRequest(topics=None).encode(9), True)
        await wire.receive()
    await until(lambda: used.used_bytes <= 4 * 20_000)
    for wire in wires:
        wire.writer.close()
    setup.writer.close()
    await until(lambda: not node.stats.connections)
    assert used.used_bytes == 0


async def test_produce_requests_wait_while_memory_pressure_is_on(node: Node) -> None:
    wire = await node.connect()
    wire.send(0, 9, produce(batch(b"a")), True)
    await wire.receive()
    node.pressure.set(True)
    wire.send(0, 9, produce(batch(b"b")), True)
    other = await node.connect()
    other.send(3, 9, MetadataRequest(topics=None).encode(9), True)
    await other.receive()  # sent later, answered earlier
    partition = node.broker.partitions.by_name[("events", 0)]
    assert len(partition.batches) == 1
    node.pressure.set(False)
    await wire.receive()
    assert len(partition.batches) == 2


async def test_only_producers_are_disconnected_and_their_waiting_requests_are_not_stored(node):
    producer, other = await node.connect(), await node.connect()
    producer.send(0, 9, produce(batch(b"a")), True)
    await producer.receive()
    node.pressure.set(True)
    producer.send(0, 9, produce(batch(b"b")), True)
    node.pressure.disconnect_producers()
    node.pressure.set(False)
    with pytest.raises((asyncio.IncompleteReadError, ConnectionResetError)):
        await producer.receive()
    other.send(3, 9, MetadataRequest(topics=None).encode(9), True)
    await other.receive()
    assert len(node.broker.partitions.by_name[("events", 0)].batches) == 1


async def test_metadata_returns_the_address_that_the_client_connected_to(node: Node) -> None:
    wire = await node.connect()
    wire.send(3, 9, MetadataRequest(topics=None).encode(9), True)
    response = decode_answer(await wire.receive(), 1, MetadataResponse, 9)
    assert (response.brokers[0].host, response.brokers[0].port) == ("127.0.0.1", node.listener.port)


async def test_a_tls_client_is_disconnected_with_an_explanation_in_the_log(node: Node, caplog: pytest.LogCaptureFixture) -> None:
    wire = await node.connect()
    wire.writer.write(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(500))
    assert await asyncio.wait_for(wire.reader.read(), 60) == b""
    assert [record for record in caplog.records if "TLS on a plaintext port" in record.getMessage()]


async def test_stop_waits_for_requests_in_flight(node: Node) -> None:
    partition = node.broker.partitions.by_name[("events", 0)]
    partition.auto_commit = False
    wire = await node.connect()
    wire.send(0, 9, produce(batch(b"a")), True)
    await until(lambda: bool(partition.pending))
    stopping = asyncio.get_running_loop().create_task(node.listener.stop(60_000))
    await until(lambda: not any(connection.reading for connection in node.listener.connections))
    assert not stopping.done()
    partition.commit()
    assert await asyncio.wait_for(wire.receive(), 60)
    assert await asyncio.wait_for(wire.reader.read(), 60) == b""
    await stopping
    with pytest.raises(OSError):
        await asyncio.open_connection("127.0.0.1", node.listener.port)


async def test_an_address_in_use_is_reported_with_the_process_that_uses_it(node: Node) -> None:
    second = KafkaListener(Dispatcher(NetworkStats()), LoopClock(asyncio.get_running_loop()), NetworkStats())
    with pytest.raises(ListenError, match=rf"Port {node.listener.port} already in use( by pid \d+ \(.+\))?\. .*--kafka-port"):
        await second.start("127.0.0.1", node.listener.port)
    with pytest.raises(ListenError, match="not an address of this machine"):
        await second.start("192.0.2.1", 0)


async def test_two_listeners_share_a_port_with_reuse_port(node: Node) -> None:
    if not hasattr(socket, "SO_REUSEPORT"):
        pytest.skip("no SO_REUSEPORT on this system")
    clock = LoopClock(asyncio.get_running_loop())
    first, second = (KafkaListener(Dispatcher(NetworkStats()), clock, NetworkStats()) for _ in range(2))
    await first.start("127.0.0.1", 0, reuse_port=True)
    await second.start("127.0.0.1", first.port, reuse_port=True)
    assert first.port == second.port
    await first.stop(100)
    await second.stop(100)


@pytest.mark.parametrize("reset", [False, True])
async def test_a_client_that_leaves_is_noticed_although_its_connection_is_not_read(node: Node, reset: bool) -> None:
    """Large requests of such clients went on, and kept their memory, in a long run of the fuzzer."""
    node.listener.limits = ConnectionLimits(waiting_bytes=1)
    wire = await node.connect()
    topics = [FetchTopic(topic="events", partitions=[FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1000)])]
    for _ in range(2):
        wire.send(1, 8, FetchRequest(max_wait_ms=600_000, min_bytes=1, max_bytes=1000, session_epoch=-1, topics=topics).encode(8), False)
    await until(lambda: any(not connection.reading for connection in node.listener.connections))
    (connection,) = node.listener.connections

    def swept() -> bool:
        connection.sweep(0, -1)
        return connection.closed

    assert not swept() and not connection.blocked & blocked_by.CLOSING
    wire.writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", reset, 0))
    wire.writer.close()
    await until(swept)


@pytest.mark.parametrize(("requests", "partitions"), [(1, 300), (100, 60), (3000, 1)])
async def test_a_producer_with_acks_0_may_close_at_once(node: Node, monkeypatch: pytest.MonkeyPatch, requests: int, partitions: int) -> None:
    """A request for many partitions takes several turns. Its rest was dropped when the node noticed the close, with all requests behind it."""
    monkeypatch.setattr(node.dispatcher.routes[0], "now_ns", lambda: 0)  # no request gets old, however slow the machine is
    node.broker.add_topic("wide", partitions)
    wire = await node.connect()
    await until(lambda: node.listener.connections)
    parts = [PartitionProduceData(index=index, records=batch(bytes(100))) for index in range(partitions)]
    for _ in range(requests):
        wire.send(0, 8, ProduceRequest(acks=0, timeout_ms=5000, topic_data=[TopicProduceData(name="wide", partition_data=parts)]).encode(8), False)
    wire.writer.close()
    while node.listener.connections:
        node.listener.sweep()
        await asyncio.sleep(0)
    assert [len(node.broker.partitions.get("wide", index).batches) for index in range(partitions)] == [requests] * partitions
