"""JoinGroup (key 11)."""

from __future__ import annotations

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.heartbeat import HeartbeatRequest, HeartbeatResponse
from chronik._kafka.protocol._generated.join_group import JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse
from chronik._kafka.protocol._generated.leave_group import LeaveGroupRequest, LeaveGroupResponse, MemberIdentity
from tests.unit.coordinator.support import subscription
from tests.unit.handlers.fakes import Client
from tests.unit.handlers.group_world import GroupWorld, join, joined_member, stable_member


@pytest.mark.parametrize("version", range(10))
def test_the_first_member_leads_the_group(groups: GroupWorld, client: Client, version: int) -> None:
    joined = joined_member(groups, client, version)
    assert (joined.generation_id, joined.protocol_name, joined.leader) == (1, "range", joined.member_id)
    assert joined.members[0].metadata == subscription("events")


@pytest.mark.parametrize("version", range(10))
def test_an_unknown_member_id_is_refused(groups: GroupWorld, client: Client, version: int) -> None:
    refused = join(groups, client, version, member="nobody")
    assert (refused.error_code, refused.member_id, refused.generation_id) == (ErrorCode.UNKNOWN_MEMBER_ID, "nobody", -1)


@pytest.mark.parametrize("version", range(10))
def test_a_client_id_of_any_length_does_not_harm_the_group(groups: GroupWorld, client: Client, version: int) -> None:
    joined = stable_member(groups, client)
    protocols = [JoinGroupRequestProtocol(name="range", metadata=subscription("events"))]
    request = JoinGroupRequest(group_id="g", session_timeout_ms=10_000, rebalance_timeout_ms=60_000, protocol_type="consumer", protocols=protocols)
    other = groups.client()
    other.feed(other.frame(11, version, request.encode(version), client_id=b"c" * 32_767))
    other.answers()
    beat = HeartbeatRequest(group_id="g", generation_id=1, member_id=joined.member_id)
    assert client.call(beat, HeartbeatResponse, 4).error_code in (0, ErrorCode.REBALANCE_IN_PROGRESS)
    leave = LeaveGroupRequest(group_id="g", members=[MemberIdentity(member_id=joined.member_id)])
    assert client.call(leave, LeaveGroupResponse, 5).members[0].error_code == 0


def test_members_retry_while_the_coordinator_loads(groups: GroupWorld, client: Client) -> None:
    groups.log.serves = False
    assert join(groups, client, 5).error_code == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS


@pytest.mark.parametrize(("count", "error"), [(100, ErrorCode.MEMBER_ID_REQUIRED), (101, ErrorCode.INVALID_REQUEST)])
def test_a_member_with_large_subscriptions_does_not_wait_for_a_thread(client: Client, count: int, error: int) -> None:
    protocols = [JoinGroupRequestProtocol(name=f"p{number}", metadata=bytes(500)) for number in range(count)]
    request = JoinGroupRequest(group_id="g", session_timeout_ms=10_000, rebalance_timeout_ms=60_000, protocol_type="consumer", protocols=protocols)
    assert client.call(request, JoinGroupResponse, 5).error_code == error
