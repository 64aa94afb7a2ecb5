"""SyncGroup (key 14)."""

from __future__ import annotations

from typing import Any

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.sync_group import SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse
from tests.unit.handlers.fakes import Client
from tests.unit.handlers.group_world import GroupWorld, joined_member


@pytest.mark.parametrize("version", range(6))
def test_a_member_gets_its_assignment(groups: GroupWorld, client: Client, version: int) -> None:
    joined = joined_member(groups, client)
    more: dict[str, Any] = {"protocol_type": "consumer", "protocol_name": "range"} if version >= 5 else {}
    assignments = [SyncGroupRequestAssignment(member_id=joined.member_id, assignment=b"mine")]
    request = SyncGroupRequest(group_id="g", generation_id=1, member_id=joined.member_id, assignments=assignments, **more)
    synced = client.call(request, SyncGroupResponse, version)
    assert (synced.error_code, synced.assignment) == (0, b"mine")


def test_members_rejoin_while_the_coordinator_loads(groups: GroupWorld, client: Client) -> None:
    groups.log.serves = False
    request = SyncGroupRequest(group_id="g", generation_id=1, member_id="m")
    assert client.call(request, SyncGroupResponse, 3).error_code == ErrorCode.REBALANCE_IN_PROGRESS
