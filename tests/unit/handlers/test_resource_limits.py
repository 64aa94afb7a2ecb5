"""Limits on the memory and time that one request can use, and errors in callbacks of Produce and Fetch."""

from __future__ import annotations

import gc
from collections.abc import Callable

import pytest

from broker.handlers import metadata
from broker.handlers.produce import PARTITIONS_PER_TURN as APPENDED_PER_TURN
from broker.memory import MemoryBudget
from broker.partition.api import AppendResult, ReadResult
from broker.serving.fetch_pass import PARTITIONS_PER_TURN
from broker.serving.fetch_sessions import LINGER_MS
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol import produce as produce_codec
from chronik._kafka.protocol._generated.alter_configs import AlterableConfig, AlterConfigsRequest, AlterConfigsResource, AlterConfigsResponse
from chronik._kafka.protocol._generated.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from chronik._kafka.protocol._generated.produce import PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData
from chronik._kafka.protocol.produce import PARTITIONS_FREE
from tests.unit.handlers.fakes import Client, FakePartition, World, batch, decode_answer

MIB = 1024 * 1024


class Keeping(FakePartition):
    """Keeps its records, as a partition does until they are written. The test calls the callbacks."""

    def __init__(self, topic: str, index: int, topic_id: bytes) -> None:
        super().__init__(topic, index, topic_id)
        self.views: list[memoryview] = []
        self.appends: list[Callable[[AppendResult], None]] = []
        self.reading: list[Callable[[ReadResult], None]] = []

    def append(self, records: memoryview, acks: int, done: Callable[[AppendResult], None], connection: str = "", is_first: bool = False) -> None:
        self.views.append(records)
        self.appends.append(done)

    def read(self, offset: int, max_bytes: int, epoch: int, read_committed: bool, min_one: bool, done: Callable[[ReadResult], None]) -> None:
        self.reading.append(done)


@pytest.fixture
def world() -> World:
    world = World()
    world.broker.add_topic("events", 3)
    return world


def keeping(world: World, index: int) -> Keeping:
    found = Keeping("events", index, world.broker.image.topics["events"].topic_id)
    world.broker.partitions.add(found)
    return found


def produce(*parts: tuple[str, int, bytes | None], acks: int = -1) -> ProduceRequest:
    topics = [TopicProduceData(name=name, partition_data=[PartitionProduceData(index=index, records=records)]) for name, index, records in parts]
    return ProduceRequest(acks=acks, timeout_ms=30_000, topic_data=topics)


def fetch(indexes: range, wait_ms: int = 0, topic: str = "events", epoch: int = -1) -> FetchRequest:
    parts = [FetchPartition(partition=index, fetch_offset=0, partition_max_bytes=MIB) for index in indexes]
    return FetchRequest(max_wait_ms=wait_ms, min_bytes=1, max_bytes=1 << 26, session_epoch=epoch, topics=[FetchTopic(topic=topic, partitions=parts)])


def test_a_small_batch_does_not_keep_its_large_request_in_memory(world: World) -> None:
    partition = keeping(world, 0)
    client = world.client()
    client.send(0, 9, produce(("events", 0, batch(b"small")), ("nowhere", 0, batch(bytes(5 * MIB)))).encode(9))
    client.send(0, 9, produce(("events", 0, batch(bytes(MIB)))).encode(9))
    small, large = partition.views
    assert len(memoryview(small.obj)) == len(small)
    assert len(memoryview(large.obj)) < len(large) + 200  # a batch that is most of its request is not copied
    assert not small.readonly


def test_names_that_are_too_long_are_not_cached(world: World) -> None:
    long = "x" * 30_000
    client = world.client()
    client.call(produce((long, 0, batch())), ProduceResponse, 8)
    client.call(produce((long, 0, batch()), ("events", 0, batch())), ProduceResponse, 9)
    client.call(fetch(range(1), topic=long), FetchResponse, 11)
    assert long.encode() not in produce_codec._names
    assert all(len(key) <= 249 for key, _ in produce_codec._prefixes)


def test_a_request_with_a_name_that_is_too_long_gets_no_fetch_session(world: World) -> None:
    client = world.client()
    assert client.call(fetch(range(1), topic="x" * 30_000, epoch=0), FetchResponse, 11).session_id == 0
    assert client.call(fetch(range(1), epoch=0), FetchResponse, 11).session_id != 0


@pytest.mark.slow
def test_the_metadata_cache_is_limited_in_bytes(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metadata, "CACHE_BYTES_MAX", 10_000)
    client = world.client()
    (handler,) = [found for found in gc.get_objects() if isinstance(found, metadata.MetadataHandler) and found._services is world.services]
    sizes = []
    for number in range(200):
        names = [MetadataRequestTopic(name="events"), MetadataRequestTopic(name=str(number))]
        client.call(MetadataRequest(topics=names, allow_auto_topic_creation=False), MetadataResponse, 8)
        sizes.append(sum(map(len, handler._cache.values())))
    assert 5_000 < max(sizes) <= 10_000


def error_of(client: Client, sent: int, version: int = 12) -> int:
    (answer,) = client.answers()
    return int(decode_answer(answer, sent, FetchResponse, version).error_code)


def test_an_error_in_the_callback_of_a_fetch_is_returned_to_the_client(world: World, caplog: pytest.LogCaptureFixture) -> None:
    partition = keeping(world, 0)
    client = world.client()
    sent = client.send(1, 12, fetch(range(1)).encode(12))
    assert client.answers() == []
    partition.reading[0](ReadResult(ErrorCode.NONE, (), 0, high_watermark=1 << 70))  # it has no encoding
    assert error_of(client, sent) == ErrorCode.UNKNOWN_SERVER_ERROR
    assert len([record for record in caplog.records if record.exc_info]) == 1
    assert world.services.reading.used_bytes == 0
    assert client.call(fetch(range(1, 2)), FetchResponse, 12).error_code == 0


def test_an_error_of_a_waiting_fetch_is_returned_to_the_client(world: World) -> None:
    partition = keeping(world, 0)
    client = world.client()
    sent = client.send(1, 12, fetch(range(1), wait_ms=500).encode(12))
    partition.reading.pop()(ReadResult(ErrorCode.NONE, (), 0, 0, 0, 0))
    assert client.answers() == [] and partition.waiters
    partition.read = None  # type: ignore[assignment, method-assign]
    partition.wake()
    assert error_of(client, sent) == ErrorCode.UNKNOWN_SERVER_ERROR
    assert not partition.waiters
    world.clock.advance(LINGER_MS + 20)
    assert not len(world.services.wheel)


def test_an_encoding_error_of_one_produce_response_does_not_affect_others(world: World) -> None:
    partition = keeping(world, 0)
    first, second = world.client(), world.client()
    first.send(0, 9, produce(("events", 0, batch())).encode(9))
    sent = second.send(0, 9, produce(("events", 0, batch())).encode(9))
    partition.appends[0](AppendResult(ErrorCode.NONE, 1 << 70))  # must not raise: the log calls it
    partition.appends[1](AppendResult(ErrorCode.NONE, 7))
    assert first.transport.closing
    response = decode_answer(second.answers()[0], sent, ProduceResponse, 9)
    assert response.responses[0].partition_responses[0].base_offset == 7


def test_a_fetch_of_many_partitions_is_spread_over_several_loop_turns(world: World) -> None:
    count = 2 * PARTITIONS_PER_TURN + 5
    world.broker.add_topic("wide", count)
    partitions = [world.broker.partitions.by_name["wide", index] for index in range(count)]
    client = world.client()
    sent = client.send(1, 12, fetch(range(count), topic="wide").encode(12))
    assert sum(partition.reads for partition in partitions) == PARTITIONS_PER_TURN
    response = decode_answer(client.answers()[0], sent, FetchResponse, 12)
    assert [part.error_code for part in response.responses[0].partitions] == [0] * count
    client = world.client()
    client.send(1, 12, fetch(range(count), topic="wide").encode(12))
    client.connection.connection_lost(None)
    world.clock.turn()
    assert sum(partition.reads for partition in partitions) == count + PARTITIONS_PER_TURN


def test_a_fetch_cannot_name_many_more_partitions_than_exist(world: World) -> None:
    client = world.client()
    assert client.call(fetch(range(PARTITIONS_FREE)), FetchResponse, 12).error_code == 0
    assert client.call(fetch(range(PARTITIONS_FREE + 2 * 3 + 1)), FetchResponse, 12).error_code == ErrorCode.INVALID_REQUEST
    assert client.call(fetch(range(10_000)), FetchResponse, 12).error_code == ErrorCode.INVALID_REQUEST
    world.broker.add_topic("wide", 2_000)
    assert client.call(fetch(range(PARTITIONS_FREE + 2 * 3 + 1)), FetchResponse, 12).error_code == 0


def test_a_produce_cannot_name_many_more_partitions_than_exist(world: World, caplog: pytest.LogCaptureFixture) -> None:
    """It is refused before its topics are decoded, which would hold the event loop for up to 40 ms."""
    limit = PARTITIONS_FREE + 2 * 3
    names = [f"t{number}" for number in range(limit + 1)]
    client = world.client()
    allowed = client.call(produce(*((name, 0, None) for name in names[:limit])), ProduceResponse, 9)
    assert len(allowed.responses) == limit
    for acks in (-1, 0, 7):
        world.client().send(0, 9, produce(*((name, 0, None) for name in names), acks=acks).encode(9))
        assert caplog.messages.pop().endswith(f"{limit + 1} partitions or more, at most {limit} are allowed; split the request")


def test_a_long_transactional_id_cannot_be_sent_for_many_partitions(world: World) -> None:
    """A request of 100 KB would become 30 MB of questions to the transaction coordinator."""
    request = produce(*(("events", 0, None) for _ in range(1_000)))
    request.transactional_id = "x" * 1_000
    assert world.client().call(request, ProduceResponse, 9).responses
    request.transactional_id = "x" * 1_100
    refused = world.client()
    refused.send(0, 9, request.encode(9))
    assert refused.answers() == [] and refused.transport.closing


def test_small_requests_cannot_collect_partitions_in_a_fetch_session(world: World) -> None:
    """Each of them would read all partitions of the session."""
    client = world.client()
    session_id = client.call(fetch(range(PARTITIONS_FREE), epoch=0), FetchResponse, 12).session_id
    more = fetch(range(PARTITIONS_FREE, 2 * PARTITIONS_FREE), epoch=1)
    more.session_id = session_id
    assert client.call(more, FetchResponse, 12).error_code == ErrorCode.INVALID_REQUEST
    assert not world.services.sessions.kept()


def test_new_records_wake_large_fetches_in_turn(world: World) -> None:
    """One record for a partition must not make the node read all partitions of all waiting requests at once."""
    world.broker.add_topic("wide", 100)
    partitions = [world.broker.partitions.by_name["wide", index] for index in range(100)]

    def reads() -> int:
        return sum(partition.reads for partition in partitions)

    world.dispatcher._now_ns = lambda: 20_000 * reads()
    for route in world.dispatcher.routes.values():
        route.now_ns = world.dispatcher._now_ns
    clients = [world.client() for _ in range(20)]
    for client in clients:
        client.send(1, 12, fetch(range(100), wait_ms=500, topic="wide").encode(12))
    world.clock.turn()
    before = reads()
    partitions[0].append(memoryview(bytearray(batch(b"x"))), 1, lambda result: None)
    turns = 0
    while not world.clock.idle:
        due, world.clock._soon = world.clock._soon, []
        at_start = reads()
        for callback in due:
            callback()
        assert reads() - at_start <= 200
        turns += 1
    assert turns >= 10 and reads() == before + 20 * 100
    assert all(client.answers() for client in clients)


def test_fetch_responses_are_small_while_memory_is_short(world: World) -> None:
    partition = world.broker.partitions.by_name["events", 0]
    for _ in range(5):
        partition.append(memoryview(bytearray(batch(bytes(MIB // 2)))), 1, lambda result: None)
    budget: MemoryBudget = world.services.budget
    client = world.client()
    budget.account("other").add(budget.limit_bytes * 13 // 16)
    request = fetch(range(1))
    request.topics[0].partitions[0].partition_max_bytes = 5 * MIB
    assert MIB // 2 < len(client.call(request, FetchResponse, 12).responses[0].partitions[0].records) <= MIB


def test_fetches_return_nothing_while_memory_is_nearly_used_up(world: World) -> None:
    budget: MemoryBudget = world.services.budget
    partition = world.broker.partitions.by_name["events", 0]
    partition.append(memoryview(bytearray(batch(bytes(1000)))), 1, lambda result: None)
    budget.account("other").add(budget.limit_bytes)
    client = world.client()
    sent = client.send(1, 12, fetch(range(1), wait_ms=500).encode(12))
    assert client.answers() == []
    world.clock.advance(600)
    response = decode_answer(client.answers()[0], sent, FetchResponse, 12)
    assert (response.error_code, response.responses[0].partitions[0].records or b"") == (0, b"")
    budget.account("other").set(0)
    assert len(client.call(fetch(range(1)), FetchResponse, 12).responses[0].partitions[0].records) > 1000


def test_a_produce_to_many_partitions_is_spread_over_several_loop_turns_in_order(world: World) -> None:
    count = 2 * APPENDED_PER_TURN + 5
    world.broker.add_topic("wide", count)
    partitions = [world.broker.partitions.by_name["wide", index] for index in range(count)]
    client = world.client()
    wide = TopicProduceData(name="wide", partition_data=[PartitionProduceData(index=index, records=batch(b"first")) for index in range(count)])
    first = client.frame(0, 9, ProduceRequest(acks=-1, timeout_ms=1000, topic_data=[wide]).encode(9))
    client.feed(first + client.frame(0, 9, produce(("wide", count - 1, batch(b"second"))).encode(9)))
    assert sum(len(partition.batches) for partition in partitions) == APPENDED_PER_TURN
    assert len(client.answers()) == 2
    assert [len(partition.batches) for partition in partitions] == [1] * (count - 1) + [2]
    assert [found[-1:] for found in partitions[-1].batches] == [b"t", b"d"]


def test_a_produce_with_too_many_partitions_is_refused(world: World) -> None:
    parts = [PartitionProduceData(index=0, records=None)] * (produce_codec.PARTITIONS_MAX + 1)
    for version in (8, 9):
        client = world.client()
        client.send(
            0, version, ProduceRequest(acks=-1, timeout_ms=1000, topic_data=[TopicProduceData(name="events", partition_data=parts)]).encode(version)
        )
        assert client.transport.closing


@pytest.mark.parametrize("version", [0, 2])
async def test_an_error_message_may_quote_a_long_text_of_the_request(world: World, version: int) -> None:
    world.broker.controller.error = KafkaError(ErrorCode.INVALID_CONFIG, f"Unknown setting {'x' * 32_767}")
    resource = AlterConfigsResource(resource_type=2, resource_name="events", configs=[AlterableConfig(name="x" * 32_767, value="1")])
    response = await world.client().acall(AlterConfigsRequest(resources=[resource]), AlterConfigsResponse, version)
    assert response.responses[0].error_code == ErrorCode.INVALID_CONFIG
    assert response.responses[0].error_message.startswith("Unknown setting xxx")
