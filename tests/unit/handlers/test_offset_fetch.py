"""OffsetFetch (key 9)."""

from __future__ import annotations

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from chronik._kafka.protocol._generated.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
    OffsetFetchRequestTopics,
    OffsetFetchResponse,
)
from tests.unit.handlers.fakes import Client, decode_answer
from tests.unit.handlers.group_world import EVENTS_ID, GroupWorld, commit


@pytest.mark.parametrize("version", range(1, 11))
async def test_returns_committed_offsets(client: Client, version: int) -> None:
    commit(client, 9)
    if version < 8:
        wanted = [OffsetFetchRequestTopic(name="events", partition_indexes=[0, 1])]
        answer = await client.acall(OffsetFetchRequest(group_id="g", topics=wanted), OffsetFetchResponse, version)
        topic = answer.topics[0]
    else:
        asked = [OffsetFetchRequestTopics(name="events", topic_id=EVENTS_ID, partition_indexes=[0, 1])]
        groups = [OffsetFetchRequestGroup(group_id="g", topics=asked), OffsetFetchRequestGroup(group_id="none", topics=None)]
        answer = await client.acall(OffsetFetchRequest(groups=groups), OffsetFetchResponse, version)
        assert [one.error_code for one in answer.groups] == [0, 0] and not answer.groups[1].topics
        topic = answer.groups[0].topics[0]
        assert topic.topic_id == (EVENTS_ID if version >= 10 else bytes(16))
    assert [(p.partition_index, p.committed_offset, p.metadata) for p in topic.partitions] == [(0, 7, "m"), (1, -1, "")]
    if version >= 5:
        assert topic.partitions[0].committed_leader_epoch == 2


@pytest.mark.parametrize("version", range(2, 11))
def test_without_topics_all_offsets_are_returned(client: Client, version: int) -> None:
    commit(client, 9)
    if version < 8:
        topics = client.call(OffsetFetchRequest(group_id="g", topics=None), OffsetFetchResponse, version).topics
    else:
        request = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id="g", topics=None)])
        topics = client.call(request, OffsetFetchResponse, version).groups[0].topics
    assert [p.committed_offset for topic in topics for p in topic.partitions] == [7]


@pytest.mark.parametrize("version", (7, 9))
def test_offsets_of_a_deleted_topic_that_can_be_restored_are_not_listed(groups: GroupWorld, client: Client, version: int) -> None:
    """`kafka-consumer-groups --describe` would wait for the topic, and fail."""
    commit(client, 9)
    del groups.broker.image.topics["events"]  # type: ignore[attr-defined]
    if version < 8:
        topics = client.call(OffsetFetchRequest(group_id="g", topics=None), OffsetFetchResponse, version).topics
    else:
        request = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id="g", topics=None)])
        topics = client.call(request, OffsetFetchResponse, version).groups[0].topics
    assert topics == []


def test_an_unknown_topic_id_is_an_error(client: Client) -> None:
    asked = [OffsetFetchRequestTopics(topic_id=b"x" * 16, partition_indexes=[0])]
    request = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id="g", topics=asked)])
    answer = client.call(request, OffsetFetchResponse, 10)
    assert answer.groups[0].topics[0].partitions[0].error_code == ErrorCode.UNKNOWN_TOPIC_ID


async def test_sees_an_earlier_commit_of_the_same_connection(groups: GroupWorld, client: Client) -> None:
    """commit(asynchronous=True), then committed(): the second request comes while the first waits for the log."""
    commit(client, 9, offset=7)
    part = OffsetCommitRequestPartition(partition_index=0, committed_offset=8)
    topic = OffsetCommitRequestTopic(name="events", partitions=[part])
    client.send(8, 9, OffsetCommitRequest(group_id="g", generation_id_or_member_epoch=-1, topics=[topic]).encode(9))
    asked = [OffsetFetchRequestTopics(name="events", partition_indexes=[0])]
    sent = client.send(9, 9, OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id="g", topics=asked)]).encode(9))
    _, answer = client.answers()
    found = decode_answer(answer, sent, OffsetFetchResponse, 9)
    assert found.groups[0].topics[0].partitions[0].committed_offset == 8


def test_another_broker_coordinates_the_group(groups: GroupWorld, client: Client) -> None:
    """Version 1 has an error code only for partitions."""
    groups.log.leads = False
    asked = [OffsetFetchRequestTopic(name="events", partition_indexes=[0])]
    answer = client.call(OffsetFetchRequest(group_id="g", topics=asked), OffsetFetchResponse, 1)
    assert answer.topics[0].partitions[0].error_code == ErrorCode.NOT_COORDINATOR
    assert client.call(OffsetFetchRequest(group_id="g", topics=asked), OffsetFetchResponse, 7).error_code == ErrorCode.NOT_COORDINATOR
