"""OffsetDelete (key 47)."""

from __future__ import annotations

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.offset_delete import (
    OffsetDeleteRequest,
    OffsetDeleteRequestPartition,
    OffsetDeleteRequestTopic,
    OffsetDeleteResponse,
)
from tests.unit.handlers.fakes import Client
from tests.unit.handlers.group_world import commit


def test_deletes_offsets_and_the_group_with_its_last_one(client: Client) -> None:
    commit(client, 9)
    parts = [OffsetDeleteRequestPartition(partition_index=0), OffsetDeleteRequestPartition(partition_index=9)]
    request = OffsetDeleteRequest(group_id="g", topics=[OffsetDeleteRequestTopic(name="events", partitions=parts)])
    answer = client.call(request, OffsetDeleteResponse, 0)
    assert [one.error_code for one in answer.topics[0].partitions] == [0, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
    assert client.call(request, OffsetDeleteResponse, 0).error_code == ErrorCode.GROUP_ID_NOT_FOUND, "the group was deleted with its last offset"


def test_an_error_of_the_group_comes_without_topics(client: Client) -> None:
    topic = OffsetDeleteRequestTopic(name="events", partitions=[OffsetDeleteRequestPartition(partition_index=0)])
    answer = client.call(OffsetDeleteRequest(group_id="", topics=[topic]), OffsetDeleteResponse, 0)
    assert (answer.error_code, answer.topics) == (ErrorCode.INVALID_GROUP_ID, [])
