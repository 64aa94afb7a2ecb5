"""Small requests with long responses neither hold the event loop nor fill the memory."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from broker.io.steps import TURN
from broker.partition.producers import ProducerDescription
from broker.serving import large_requests, long_responses
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import (
    add_partitions_to_txn,
    describe_groups,
    describe_producers,
    describe_topic_partitions,
    describe_user_scram_credentials,
    metadata,
    offset_commit,
    offset_fetch,
    sync_group,
)
from chronik._kafka.protocol.message import Message
from tests.support.conditions import until
from tests.unit.handlers.fakes import Client, World, decode_answer
from tests.unit.handlers.group_world import GroupWorld, joined_member

MANY = 2 * TURN
ALL_TOPICS = metadata.MetadataRequest(topics=None)


async def answered_later(client: Client, request: Message, response_type: Any, version: int) -> Any:
    correlation = client.send(request.api_key, version, request.encode(version))
    found = client.answers()
    assert found == []
    await until(lambda: found.extend(client.answers()) or found)
    return decode_answer(found[0], correlation, response_type, version)


async def with_assignment(size: int) -> GroupWorld:
    world = GroupWorld()
    member = joined_member(world, world.client()).member_id
    assignments = [sync_group.SyncGroupRequestAssignment(member_id=member, assignment=bytes(size))]
    request = sync_group.SyncGroupRequest(group_id="g", generation_id=1, member_id=member, assignments=assignments)
    assert not (await world.client().acall(request, sync_group.SyncGroupResponse, 4)).error_code
    return world


async def test_a_large_group_that_is_named_again_and_again_is_refused(caplog: pytest.LogCaptureFixture) -> None:
    client = (await with_assignment(1 << 20)).client()
    client.send(15, 5, describe_groups.DescribeGroupsRequest(groups=["g"] * 40).encode(5))
    await until(lambda: client.answers() or client.transport.closing)
    assert "the response takes too much memory" in caplog.text


async def test_a_response_that_does_not_fit_into_the_budget_is_dropped(caplog: pytest.LogCaptureFixture) -> None:
    world = await with_assignment(1 << 20)
    world.listener.budget.limit_bytes = 1 << 19
    client = world.client()
    client.send(15, 5, describe_groups.DescribeGroupsRequest(groups=["g"]).encode(5))
    assert client.answers() == [] and client.transport.closing
    assert "the memory budget has no room" in caplog.text


async def test_merged_responses_have_a_limit_of_elements(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    monkeypatch.setattr(large_requests, "RESPONSE_ELEMENTS_MAX", 10)
    client = GroupWorld().client()
    client.send(15, 5, describe_groups.DescribeGroupsRequest(groups=["g"] * 11).encode(5))
    await until(lambda: client.answers() or client.transport.closing)
    assert "the response takes too much memory" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("version", [7, 8])
async def test_all_offsets_of_a_large_group(version: int) -> None:
    world = GroupWorld()
    world.broker.add_topic("wide", MANY)
    partitions = [offset_commit.OffsetCommitRequestPartition(partition_index=number, committed_offset=number) for number in range(MANY)]
    for first in range(0, MANY, 100):
        topics = [offset_commit.OffsetCommitRequestTopic(name="wide", partitions=partitions[first : first + 100])]
        await world.client().acall(offset_commit.OffsetCommitRequest(group_id="g", topics=topics), offset_commit.OffsetCommitResponse, 8)
    request = offset_fetch.OffsetFetchRequest(group_id="g", topics=None, groups=[offset_fetch.OffsetFetchRequestGroup(group_id="g", topics=None)] * 2)
    response = await answered_later(world.client(), request, offset_fetch.OffsetFetchResponse, version)
    (topic,) = response.topics or response.groups[0].topics
    assert [one.committed_offset for one in topic.partitions[:MANY]] == list(range(MANY))


async def test_all_producers_of_a_partition(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    partition: Any = world.broker.partitions.get("events", 0)
    partition.describe_producers = lambda: [ProducerDescription(number, 1, 9, 1_000, 3, 40) for number in range(MANY)]
    request = describe_producers.DescribeProducersRequest(topics=[describe_producers.TopicRequest(name="events", partition_indexes=[0])])
    monkeypatch.setattr(long_responses, "WAITING_MAX", 1)
    asking = [answered_later(world.client(), request, describe_producers.DescribeProducersResponse, 0) for _ in range(2)]
    first, second = (response.topics[0].partitions[0] for response in await asyncio.gather(*asking))
    assert [one.producer_id for one in first.active_producers] == list(range(MANY))
    assert second.error_code == ErrorCode.REQUEST_TIMED_OUT


def changing(monkeypatch: pytest.MonkeyPatch) -> World:
    """A broker with many partitions. It gets another topic whenever those of a response are written."""
    world = World()
    world.broker.add_topic("wide", MANY)

    def rest(**fields: Any) -> Message:
        world.broker.add_topic(f"meanwhile-{len(world.broker.image.topics)}", 1)
        return metadata.MetadataResponse(**fields)

    monkeypatch.setattr("broker.handlers.metadata.MetadataResponse", rest)
    return world


async def test_metadata_of_many_partitions_is_shared_by_waiting_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    world = changing(monkeypatch)
    responses = await asyncio.gather(*(answered_later(world.client(), ALL_TOPICS, metadata.MetadataResponse, 9) for _ in range(3)))
    assert [len(response.topics[0].partitions) for response in responses] == [MANY] * 3
    assert [len(response.topics) for response in responses] == [1, 2, 2]  # one for the first client, and one for those that arrived meanwhile


async def test_metadata_that_changes_while_it_is_built_is_not_cached(monkeypatch: pytest.MonkeyPatch) -> None:
    world = changing(monkeypatch)
    for count in (1, 2):
        assert len((await world.client().acall(ALL_TOPICS, metadata.MetadataResponse, 9)).topics) == count


async def test_a_right_that_ends_while_the_request_waits_is_not_used() -> None:
    world = World()
    world.broker.add_topic("wide", MANY)
    world.enforce(**{"allow.everyone.if.no.acl.found": "true"})
    request = metadata.MetadataRequest(topics=[metadata.MetadataRequestTopic(name="wide")])
    client = world.client("ann")
    client.send(3, 9, request.encode(9))
    world.enforce()
    await until(client.answers)
    (topic,) = (await world.client("ann").acall(request, metadata.MetadataResponse, 9)).topics
    assert topic.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED


async def test_a_demoted_user_does_not_hide_topics_from_super_users() -> None:
    world = World()
    world.broker.add_topic("wide", MANY)
    world.enforce(**{"super.users": "User:admin;User:ann"})
    world.client("ann").send(3, 9, ALL_TOPICS.encode(9))
    world.enforce()
    assert len((await world.client("admin").acall(ALL_TOPICS, metadata.MetadataResponse, 9)).topics) == 1


async def test_a_right_that_ends_while_another_topic_is_created_gives_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World()
    world.broker.add_topic("old", 1)
    world.enforce(**{"allow.everyone.if.no.acl.found": "true"})
    create = world.broker.controller.create_topics
    monkeypatch.setattr(world.broker.controller, "create_topics", lambda *arguments: world.enforce() or create(*arguments))
    request = metadata.MetadataRequest(topics=[metadata.MetadataRequestTopic(name=name) for name in ("old", "new")])
    response = await world.client("ann").acall(request, metadata.MetadataResponse, 9)
    assert [topic.error_code for topic in response.topics] == [ErrorCode.TOPIC_AUTHORIZATION_FAILED] * 2


async def test_topics_that_a_client_may_not_see_are_skipped_in_several_turns(world: World) -> None:
    events = world.broker.image.topics["events"]
    world.broker.change_image(topics={f"t{number}": events for number in range(MANY)}, users={"ann": {}})
    world.enforce()
    request = describe_topic_partitions.DescribeTopicPartitionsRequest(cursor=None)
    response = await answered_later(world.client("ann"), request, describe_topic_partitions.DescribeTopicPartitionsResponse, 0)
    assert (response.topics, response.next_cursor) == ([], None)


async def test_all_users(world: World) -> None:
    world.broker.change_image(users={f"u{number}": {} for number in range(MANY)})
    request = describe_user_scram_credentials.DescribeUserScramCredentialsRequest(users=None)
    response = await answered_later(world.client(), request, describe_user_scram_credentials.DescribeUserScramCredentialsResponse, 0)
    assert len(response.results) == MANY


async def test_transactions_are_changed_one_at_a_time(world: World) -> None:
    """Each change encodes all partitions of its transaction."""
    asked = [add_partitions_to_txn.AddPartitionsToTxnTransaction(transactional_id=name) for name in "abc"]
    request = add_partitions_to_txn.AddPartitionsToTxnRequest(transactions=asked)
    response = await answered_later(world.client(), request, add_partitions_to_txn.AddPartitionsToTxnResponse, 4)
    assert [one.transactional_id for one in response.results_by_transaction] == ["a", "b", "c"]
