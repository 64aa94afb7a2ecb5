"""DescribeGroups (key 15)."""

from __future__ import annotations

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.describe_groups import DescribeGroupsRequest, DescribeGroupsResponse
from tests.unit.handlers.fakes import Client
from tests.unit.handlers.group_world import GroupWorld, stable_member


@pytest.mark.parametrize("version", range(7))
async def test_returns_state_and_members(groups: GroupWorld, client: Client, version: int) -> None:
    joined = stable_member(groups, client)
    request = DescribeGroupsRequest(groups=["g", "none"], include_authorized_operations=version >= 3)
    found, missing = (await client.acall(request, DescribeGroupsResponse, version)).groups
    assert (found.group_state, found.protocol_type, found.protocol_data) == ("Stable", "consumer", "range")
    assert [(m.member_id, m.client_id, m.client_host, m.member_assignment) for m in found.members] == [
        (joined.member_id, "test", "/10.0.0.9", b"mine")
    ]
    assert (missing.group_state, missing.error_code) == ("Dead", ErrorCode.GROUP_ID_NOT_FOUND if version >= 6 else 0)


def test_another_broker_coordinates_the_group(groups: GroupWorld, client: Client) -> None:
    groups.log.leads = False
    response = client.call(DescribeGroupsRequest(groups=["g"]), DescribeGroupsResponse, 5)
    assert response.groups[0].error_code == ErrorCode.NOT_COORDINATOR
