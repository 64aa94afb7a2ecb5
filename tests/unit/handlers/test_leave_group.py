"""LeaveGroup (key 13)."""

from __future__ import annotations

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.leave_group import LeaveGroupRequest, LeaveGroupResponse, MemberIdentity
from tests.unit.handlers.fakes import Client
from tests.unit.handlers.group_world import GroupWorld, stable_member


@pytest.mark.parametrize("version", range(6))
def test_members_leave_and_unknown_ones_are_errors(groups: GroupWorld, client: Client, version: int) -> None:
    joined = stable_member(groups, client)
    members = [MemberIdentity(member_id=joined.member_id), MemberIdentity(member_id="nobody")]
    request = LeaveGroupRequest(group_id="g", member_id=joined.member_id, members=members if version >= 3 else [])
    answer = client.call(request, LeaveGroupResponse, version)
    assert answer.error_code == 0
    if version >= 3:
        assert [one.error_code for one in answer.members] == [0, ErrorCode.UNKNOWN_MEMBER_ID]
