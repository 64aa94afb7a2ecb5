"""OffsetCommit (key 8)."""

from __future__ import annotations

import asyncio

import pytest

from broker.handlers.offset_commit import MOVE_WAIT_MS
from broker.memory import MemoryBudget
from broker.serving.commit_failures import KNOWN_MAX, QUIET_MS
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.describe_groups import DescribeGroupsRequest, DescribeGroupsResponse
from chronik._kafka.protocol._generated.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from chronik._kafka.protocol._generated.heartbeat import HeartbeatRequest, HeartbeatResponse
from chronik._kafka.protocol._generated.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from chronik._kafka.protocol._generated.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestTopic,
    OffsetFetchResponse,
)
from tests.unit.handlers.fakes import Client, decode_answer
from tests.unit.handlers.group_world import GroupWorld, commit


@pytest.mark.parametrize("version", range(2, 11))
def test_commits_offsets_and_refuses_unknown_topics_and_generations(client: Client, version: int) -> None:
    assert commit(client, version) == 0
    code = ErrorCode.GROUP_ID_NOT_FOUND if version >= 9 else ErrorCode.ILLEGAL_GENERATION
    other = OffsetCommitRequestTopic(name="none", topic_id=b"x" * 16, partitions=[OffsetCommitRequestPartition(partition_index=0)])
    answer = client.call(OffsetCommitRequest(group_id="h", topics=[other]), OffsetCommitResponse, version)
    missing = ErrorCode.UNKNOWN_TOPIC_ID if version >= 10 else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert answer.topics[0].partitions[0].error_code == missing
    request = OffsetCommitRequest(group_id="other", generation_id_or_member_epoch=4, member_id="m", topics=[other])
    assert client.call(request, OffsetCommitResponse, version).topics[0].partitions[0].error_code == code


def test_the_largest_retention_time_is_accepted(client: Client) -> None:
    assert commit(client, 2, retention_time_ms=2**63 - 1) == 0


async def test_offsets_can_be_committed_under_the_empty_group_id(client: Client) -> None:
    """Kafka allows the empty id for offsets, and to describe and delete the group. Such a group has no members."""
    found = await client.acall(FindCoordinatorRequest(key_type=0, coordinator_keys=[""]), FindCoordinatorResponse, 4)
    assert found.coordinators[0].error_code == 0
    part = OffsetCommitRequestPartition(partition_index=0, committed_offset=8)
    topic = OffsetCommitRequestTopic(name="events", partitions=[part])
    request = OffsetCommitRequest(group_id="", generation_id_or_member_epoch=-1, topics=[topic])
    assert client.call(request, OffsetCommitResponse, 8).topics[0].partitions[0].error_code == 0
    wanted = [OffsetFetchRequestTopic(name="events", partition_indexes=[0])]
    answer = client.call(OffsetFetchRequest(group_id="", topics=wanted), OffsetFetchResponse, 7)
    assert answer.topics[0].partitions[0].committed_offset == 8
    assert client.call(DescribeGroupsRequest(groups=[""]), DescribeGroupsResponse, 5).groups[0].error_code == 0
    assert client.call(HeartbeatRequest(group_id="", member_id="m"), HeartbeatResponse, 4).error_code == ErrorCode.INVALID_GROUP_ID


def send_commit(client, offset):
    topic = OffsetCommitRequestTopic(name="events", partitions=[OffsetCommitRequestPartition(partition_index=0, committed_offset=offset)])
    request = OffsetCommitRequest(group_id="g", generation_id_or_member_epoch=-1, topics=[topic])
    return client.send(request.api_key, 8, request.encode(8))


async def errors_within(groups, client, ms):
    answers = []
    for _ in range(ms // 10):
        await asyncio.sleep(0)
        groups.clock.advance(10)
        answers += client.answers()
    return [decode_answer(one, int.from_bytes(one[:4], "big"), OffsetCommitResponse, 8).topics[0].partitions[0].error_code for one in answers]


async def test_commits_wait_for_a_new_coordinator_and_keep_their_order(groups: GroupWorld, client: Client) -> None:
    groups.log.serves = False
    send_commit(client, 1)
    assert await errors_within(groups, client, 1000) == []
    groups.log.serves = True
    send_commit(client, 2)
    assert await errors_within(groups, client, 200) == [0, 0]
    fetch = OffsetFetchRequest(group_id="g", topics=[OffsetFetchRequestTopic(name="events", partition_indexes=[0])])
    assert client.call(fetch, OffsetFetchResponse, 7).topics[0].partitions[0].committed_offset == 2


async def test_a_commit_waits_for_the_end_of_a_hand_over(groups: GroupWorld, client: Client) -> None:
    groups.log.serves = False
    send_commit(client, 1)
    assert await errors_within(groups, client, 1000) == []
    groups.log.leads = False
    assert await errors_within(groups, client, 200) == [ErrorCode.NOT_COORDINATOR]


async def test_the_waits_of_a_connection_do_not_add_up(groups: GroupWorld, client: Client) -> None:
    groups.log.serves = False
    for offset in range(3):
        send_commit(client, offset)
    assert await errors_within(groups, client, MOVE_WAIT_MS + 500) == [ErrorCode.COORDINATOR_LOAD_IN_PROGRESS] * 3


def test_another_broker_coordinates_the_group(groups: GroupWorld, client: Client) -> None:
    groups.log.leads = False
    assert commit(client) == ErrorCode.NOT_COORDINATOR


def failures(caplog):
    return [text.partition(" (")[0].partition(";")[0] for text in caplog.messages if text.startswith("OffsetCommit failed")]


async def test_a_failed_commit_is_logged_when_the_group_begins_to_get_that_error(groups, client, caplog):
    send_commit(client, 1)
    assert await errors_within(groups, client, 50) == [0] and failures(caplog) == []
    for _ in range(3):
        assert commit(client, generation=7) == ErrorCode.UNKNOWN_MEMBER_ID
    groups.log.serves = False
    send_commit(client, 2)
    assert await errors_within(groups, client, MOVE_WAIT_MS + 500) == [ErrorCode.COORDINATOR_LOAD_IN_PROGRESS]
    groups.log.leads = False
    for pause_ms in (0, QUIET_MS - 1, QUIET_MS - 1, QUIET_MS):
        groups.clock.advance(pause_ms)
        assert commit(client) == ErrorCode.NOT_COORDINATOR
    codes = ["UNKNOWN_MEMBER_ID", "COORDINATOR_LOAD_IN_PROGRESS", "NOT_COORDINATOR", "NOT_COORDINATOR"]
    assert failures(caplog) == [f"OffsetCommit failed: {code} for group 'g'" for code in codes]


def test_failed_commits_of_many_groups_do_not_fill_the_log(groups, client, caplog):
    groups.log.leads = False
    for number in [*range(3 * KNOWN_MAX)] * 2:
        client.call(OffsetCommitRequest(group_id=f"group-{number}"), OffsetCommitResponse, 8)
    assert len(failures(caplog)) == KNOWN_MAX
    assert caplog.text.count("further ones are not logged") == 1


def test_offsets_of_new_groups_are_refused_when_those_of_all_groups_take_too_much_memory(groups: GroupWorld, client: Client) -> None:
    """All partitions together: one client could otherwise fill the memory of every replica, also after a restart."""
    coordinators = groups.broker.coordination.groups
    coordinators.stored_bytes_max = 0
    assert commit(client) == ErrorCode.INVALID_COMMIT_OFFSET_SIZE
    coordinators.fit_to_budget(MemoryBudget(1 << 20), "")
    assert commit(client) == 0
    coordinators.fit_to_budget(MemoryBudget(100), "")
    assert commit(client, offset=8) == 0, "known offsets change as before"
    assert coordinators.stored_bytes_max == 50 and not coordinators.has_room(False)


def test_a_waiting_commit_counts_with_the_size_of_its_request(groups: GroupWorld, client: Client) -> None:
    budget = MemoryBudget(1 << 30)
    groups.broker.coordination.groups.fit_to_budget(budget, "")
    topic = OffsetCommitRequestTopic(name="events", partitions=[OffsetCommitRequestPartition()])
    body = OffsetCommitRequest(group_id="g", generation_id_or_member_epoch=-1, topics=[topic]).encode(5)
    client.feed(client.frame(8, 5, body, client_id=b"c" * 30_000))
    assert budget.used_bytes > 4 * 30_000
    assert len(client.answers()) == 1 and budget.used_bytes == 0
