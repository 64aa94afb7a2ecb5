"""Large requests are split, handled in several turns of the event loop, and get one response."""

from __future__ import annotations

import asyncio
import tracemalloc
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from broker.handlers.describe_topic_partitions import TOPICS_MAX
from broker.metadata.image import BrokerImage
from broker.node.apis import SERVED_APIS
from broker.serving import codec_thread
from broker.serving.api import ANY_SIZE, ELEMENTS
from broker.serving.codec_thread import INLINE_BYTES
from broker.serving.large_requests import (
    LARGE_BYTES,
    PART_BYTES,
    PARTS_BYTES_MAX,
    SPLIT_BYTES_MAX,
    TOGETHER_MAX,
    LargeRequests,
    encode_parts,
    merge,
    split,
)
from broker.serving.turns import RankedLock
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import (
    add_partitions_to_txn,
    alter_replica_log_dirs,
    delete_groups,
    describe_topic_partitions,
    list_groups,
    list_offsets,
    metadata,
    offset_commit,
    offset_fetch,
    txn_offset_commit,
)
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from chronik._kafka.protocol.errors import ProtocolError
from tests.support.conditions import until
from tests.unit.handlers.fakes import Client, World, decode_answer

ListOffsets = list_offsets.ListOffsetsRequest


def ask(*counts: int) -> ListOffsets:
    return ListOffsets(
        topics=[
            list_offsets.ListOffsetsTopic(
                name=f"t{number}", partitions=[list_offsets.ListOffsetsPartition(partition_index=index, timestamp=-1) for index in range(count)]
            )
            for number, count in enumerate(counts)
        ]
    )


@given(st.lists(st.integers(0, 30), max_size=12), st.integers(1, 10))
def test_split_requests_are_small_and_complete(counts: list[int], elements: int) -> None:
    whole = ask(*counts)
    pieces = list(split(whole, ("topics", "partitions"), elements))
    for piece in pieces:
        assert sum(max(len(topic.partitions), 1) for topic in piece.topics) <= elements
    joined = pieces[0] if len(pieces) == 1 else ask()
    if len(pieces) > 1:
        joined.topics = []
        for piece in pieces:
            merge(joined, piece, ("topics", "partitions"))
    assert joined == ask(*counts)


def test_splits_three_nested_lists() -> None:
    topics = [offset_fetch.OffsetFetchRequestTopics(name=f"t{number}", partition_indexes=list(range(10))) for number in range(3)]
    groups = [offset_fetch.OffsetFetchRequestGroup(group_id=f"g{number}", topics=topics) for number in range(4)]
    whole = offset_fetch.OffsetFetchRequest(groups=groups)
    pieces = list(split(whole, ("groups", "topics", "partition_indexes"), 7))
    assert all(sum(len(t.partition_indexes) for g in piece.groups for t in g.topics) <= 7 for piece in pieces)
    assert sum(len(t.partition_indexes) for piece in pieces for g in piece.groups for t in g.topics) == 120


def test_parts_with_long_names_have_fewer_elements() -> None:
    """The hashes of a hundred long names held the event loop for 50 ms."""
    shape = SERVED_APIS[42].splits[0]
    for length, elements in ((10, ELEMENTS), (PART_BYTES // 10, 8), (30_000, 1)):
        request = delete_groups.DeleteGroupsRequest(groups_names=["g" * length] * (2 * ELEMENTS))
        parts = [delete_groups.DeleteGroupsRequest.decode(part, 0, 2)[0].groups_names for part in encode_parts(request, shape, 2)]
        assert max(map(len, parts)) == elements and sum(map(len, parts)) == 2 * ELEMENTS


def test_a_long_name_is_not_repeated_in_thousands_of_parts() -> None:
    """A request of 300 KB took 100 MB."""
    topics = [offset_fetch.OffsetFetchRequestTopic(name="t", partition_indexes=list(range(70_000)))]
    for length in (100, 30_000):
        request = offset_fetch.OffsetFetchRequest(group_id="g" * length, topics=topics)
        if length == 100:
            assert sum(map(len, encode_parts(request, SERVED_APIS[9].splits[1], 5))) < PARTS_BYTES_MAX
        else:
            with pytest.raises(ProtocolError, match="a long name would be repeated"):
                encode_parts(request, SERVED_APIS[9].splits[1], 5)


async def answers(client: Client, count: int) -> list[bytes]:
    """Run the loop until there are responses, because requests are decoded on a thread."""
    found: list[bytes] = []
    await until(lambda: found.extend(client.answers()) or len(found) >= count, "the responses")
    return found


async def test_other_requests_are_handled_while_a_large_one_is_in_progress() -> None:
    world = World()
    world.broker.add_topic("t0", 10)
    large, small = world.client(), world.client()
    count = 20 * SERVED_APIS[2].splits[0].elements
    sent = large.send(2, 6, ask(count, 3).encode(6))
    large.send(3, 9, MetadataRequest(topics=[MetadataRequestTopic(name="t0")]).encode(9))
    turns = 0
    found: list[bytes] = []
    while not found:
        small.call(MetadataRequest(topics=[MetadataRequestTopic(name="t0")]), MetadataResponse, 9)
        found = large.answers()
        turns += 1
        await asyncio.sleep(0)
    assert turns >= 20
    response: Any = decode_answer(found[0], sent, list_offsets.ListOffsetsResponse, 6)
    assert [(topic.name, len(topic.partitions)) for topic in response.topics] == [("t0", count), ("t1", 3)]
    assert [one.error_code for one in response.topics[0].partitions[:11]] == [0] * 10 + [ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
    assert len(found) == 2 or len(await answers(large, 1)) == 1  # later requests of the connection got their responses afterwards
    assert world.services.budget.used_bytes < LARGE_BYTES


def offset_commit_of(count):
    partitions = [offset_commit.OffsetCommitRequestPartition(partition_index=index, committed_metadata="") for index in range(count)]
    topics = [offset_commit.OffsetCommitRequestTopic(name="t0", partitions=partitions)]
    return offset_commit.OffsetCommitRequest(group_id="g", topics=topics), offset_commit.OffsetCommitResponse, 6


def txn_offset_commit_of(count):
    partitions = [txn_offset_commit.TxnOffsetCommitRequestPartition(partition_index=index, committed_metadata="") for index in range(count)]
    topics = [txn_offset_commit.TxnOffsetCommitRequestTopic(name="t0", partitions=partitions)]
    return txn_offset_commit.TxnOffsetCommitRequest(transactional_id="w", group_id="g", topics=topics), txn_offset_commit.TxnOffsetCommitResponse, 2


@pytest.mark.parametrize("count", [120, 400, 1_000])
@pytest.mark.parametrize("commit_of", [offset_commit_of, txn_offset_commit_of])
async def test_a_commit_of_many_partitions_does_not_wait_while_administrative_requests_rest(commit_of, count):
    world = World()
    resting = world.listener.administrative_turns
    resting.rest_factor = 3
    resting.charge(world.client().connection.administrative, 10_000_000, 10_000_000)  # the clock stands still, so the rest never ends
    client = world.client()
    request, response_type, version = commit_of(count)
    sent = client.send(request.api_key, version, request.encode(version))
    (answer,) = await answers(client, 1)
    (topic,) = decode_answer(answer, sent, response_type, version).topics
    assert [one.partition_index for one in topic.partitions] == list(range(count))
    assert resting.full


@pytest.mark.parametrize("commit_of", [offset_commit_of, txn_offset_commit_of])
async def test_a_commit_of_many_partitions_does_not_wait_while_the_thread_rests(commit_of, monkeypatch):
    an_hour_ns = 3_600 * 10**9
    monkeypatch.setattr(codec_thread, "THREAD_REST_FACTOR", an_hour_ns)
    monkeypatch.setattr(codec_thread, "REST_NS_MAX", an_hour_ns)
    client = World().client()
    request, response_type, version = commit_of(3_000)
    for _ in range(2):
        sent = client.send(request.api_key, version, request.encode(version))
        (answer,) = await answers(client, 1)
        (topic,) = decode_answer(answer, sent, response_type, version).topics
        assert len(topic.partitions) == 3_000


async def test_an_error_of_a_part_is_returned_for_that_part() -> None:
    world = World()
    client = world.client()
    codes = []
    for count in (1, LARGE_BYTES):
        topics = [offset_fetch.OffsetFetchRequestTopic(name="t", partition_indexes=list(range(count)))]
        sent = client.send(9, 5, offset_fetch.OffsetFetchRequest(group_id="nowhere", topics=topics).encode(5))
        response: Any = decode_answer((await answers(client, 1))[0], sent, offset_fetch.OffsetFetchResponse, 5)
        codes.append((response.error_code, response.topics[0].partitions[0].error_code))
    assert codes[0] == codes[1] != (0, 0)


async def test_a_disconnect_ends_a_large_request(caplog: pytest.LogCaptureFixture) -> None:
    world = World()
    client = world.client()
    client.send(2, 6, ask(20 * ELEMENTS).encode(6))
    client.connection.connection_lost(None)
    await until(lambda: world.clock.turn() or not (world.services.budget.used_bytes or world.dispatcher._tasks))
    assert client.transport.written == b""
    assert "malformed" not in caplog.text


async def test_a_request_above_the_size_limit_is_refused(caplog: pytest.LogCaptureFixture) -> None:
    world = World()
    client = world.client()
    names = [MetadataRequestTopic(name="x" * 200)] * (SPLIT_BYTES_MAX // 200)
    client.send(3, 9, metadata.MetadataRequest(topics=names).encode(9))
    assert client.transport.closing
    assert "at most 2097152 are allowed" in caplog.text


def test_every_request_is_limited_or_split() -> None:
    """Produce and Fetch decode their requests by themselves, those of a login have no lists."""
    assert [key for key, api in SERVED_APIS.items() if api.urgent_bytes == ANY_SIZE] == [0, 1, 17, 36]


async def test_an_administrative_request_is_split() -> None:
    world = World()
    world.broker.add_topic("t0", 10)
    large, small = world.client(), world.client()
    count = 100 * ELEMENTS
    topics = [alter_replica_log_dirs.AlterReplicaLogDirTopic(name="t0", partitions=list(range(count)))]
    request = alter_replica_log_dirs.AlterReplicaLogDirsRequest(dirs=[alter_replica_log_dirs.AlterReplicaLogDir(path="/", topics=topics)])
    sent = large.send(34, 2, request.encode(2))
    turns = 0
    while not (found := large.answers()):
        small.call(MetadataRequest(topics=[MetadataRequestTopic(name="t0")]), MetadataResponse, 9)
        turns += 1
        await asyncio.sleep(0)
    assert turns >= 100
    response: Any = decode_answer(found[0], sent, alter_replica_log_dirs.AlterReplicaLogDirsResponse, 2)
    assert [(topic.topic_name, len(topic.partitions)) for topic in response.results] == [("t0", count)]


async def test_a_request_that_cannot_be_split_has_a_limit_of_elements(caplog: pytest.LogCaptureFixture) -> None:
    for count, closed in ((TOGETHER_MAX, False), (TOGETHER_MAX + 1, True)):
        client = World().client()
        client.send(16, 5, list_groups.ListGroupsRequest(states_filter=["Empty" * 3] * count).encode(5))
        await until(lambda client=client: client.answers() or client.transport.closing)
        assert client.transport.closing == closed
    assert "5001 elements belong together, at most 5000 are allowed" in caplog.text


async def test_topics_are_described_in_pages_however_many_are_named() -> None:
    world = World()
    for number in range(3):
        world.broker.add_topic(f"z{number}", 1)
    client = world.client()
    names = [*(f"a{number}" for number in range(2 * TOPICS_MAX)), "z0", "z1", "z2"]
    found: list[str] = []
    cursor = None
    for _ in range(3):
        topics = [describe_topic_partitions.TopicRequest(name=name) for name in names]
        request = describe_topic_partitions.DescribeTopicPartitionsRequest(topics=topics, response_partition_limit=TOPICS_MAX, cursor=cursor)
        response = await client.acall(request, describe_topic_partitions.DescribeTopicPartitionsResponse, 0)
        found += [topic.name for topic in response.topics]
        cursor = response.next_cursor
    assert cursor is None
    assert found == sorted(names)


async def test_a_client_does_not_wait_for_all_large_requests_of_others() -> None:
    """They are decoded one by one, with pauses."""
    world = World()
    honest = world.client()
    honest.call(MetadataRequest(topics=[]), MetadataResponse, 9)
    hostile = [world.client() for _ in range(8)]
    for client in hostile:
        client.send(2, 6, ask(4_000).encode(6))
    honest.send(2, 6, ask(INLINE_BYTES // 10).encode(6))
    await answers(honest, 1)
    assert not all(client.answers() for client in hostile)
    for client in hostile:
        client.connection.connection_lost(None)
    await until(lambda: world.clock.turn() or not world.dispatcher._tasks)  # a part may wait for its turn
    assert not world.services.budget.used_bytes


async def test_a_task_that_gives_up_passes_the_lock_on() -> None:
    lock, order = RankedLock(), []

    async def take(rank: int) -> None:
        async with lock.hold(rank):
            order.append(rank)
            await asyncio.sleep(0)

    tasks = [asyncio.create_task(take(rank)) for rank in (9, 5, 3, 7)]
    await asyncio.sleep(0)
    tasks[2].cancel()  # waits
    await asyncio.sleep(0)
    tasks[1].cancel()  # has just been given the lock
    await asyncio.gather(*tasks, return_exceptions=True)
    assert order[0] == 9 and order[-1] == 7
    async with lock.hold(1):
        pass


async def test_requests_of_closed_connections_are_released_while_they_wait() -> None:
    world = World()
    body = list_groups.ListGroupsRequest(states_filter=["x" * 30_000] * 10).encode(5)
    tracemalloc.start()
    try:
        clients = [world.client() for _ in range(30)]
        for client in clients:
            client.send(16, 5, body)
        await asyncio.sleep(0)  # the first is being decoded
        for client in clients:
            client.connection.connection_lost(None)
        assert tracemalloc.get_traced_memory()[0] < 10 * len(body)
    finally:
        tracemalloc.stop()
    await until(lambda: world.clock.turn() or not world.dispatcher._tasks)  # a part may wait for its turn


async def test_a_request_that_its_handler_keeps_is_counted_after_a_disconnect() -> None:
    world = World()
    kept: list[Any] = []
    budget = world.services.budget
    world.dispatcher.intercept = LargeRequests(world.services, SERVED_APIS[16], kept.append).handle
    client = world.client()
    client.send(16, 5, list_groups.ListGroupsRequest(states_filter=["x" * 30_000] * 10).encode(5))
    await until(lambda: kept)
    client.connection.connection_lost(None)
    assert budget.used_bytes > 300_000
    kept[0].close()
    await until(lambda: not budget.used_bytes)


async def test_a_transaction_cannot_add_more_partitions_at_once_than_belong_together(caplog: pytest.LogCaptureFixture) -> None:
    client, topic = World().client(), add_partitions_to_txn.AddPartitionsToTxnTopic(name="t", partitions=list(range(TOGETHER_MAX)))
    client.send(24, 3, add_partitions_to_txn.AddPartitionsToTxnRequest(v3_and_below_transactional_id="x", v3_and_below_topics=[topic]).encode(3))
    await until(lambda: client.answers() or client.transport.closing)
    assert "5001 elements belong together" in caplog.text


async def test_the_results_for_thousands_of_partitions_of_a_transaction_are_built_in_another_turn() -> None:
    client, topic = World().client(), add_partitions_to_txn.AddPartitionsToTxnTopic(name="t", partitions=list(range(4_000)))
    request = add_partitions_to_txn.AddPartitionsToTxnRequest(v3_and_below_transactional_id="x", v3_and_below_topics=[topic])
    client.send(24, 3, request.encode(3))
    assert not client.answers()
    await until(client.answers)
    response = await client.acall(request, add_partitions_to_txn.AddPartitionsToTxnResponse, 3)
    assert [one.partition_index for one in response.results_by_topic_v3_and_below[0].results_by_partition] == topic.partitions


async def test_a_broker_that_is_cut_off_answers_all_parts_before_it_closes() -> None:
    world = World()
    broker, client = world.broker, world.client()
    broker.change_image(brokers={**broker.image.brokers, 3: BrokerImage(3, "three.example", 9092, "n3:9093")})
    broker.controller.controller_id, broker.administration.running = -1, frozenset({1})
    topics = [MetadataRequestTopic(name=f"topic-with-a-long-name-{number}") for number in range(200)]
    response = await client.acall(MetadataRequest(topics=topics, allow_auto_topic_creation=False), MetadataResponse, 9)
    assert len(response.topics) == len(topics) and client.transport.closing
