"""Heartbeat (key 12)."""

from __future__ import annotations

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.heartbeat import HeartbeatRequest, HeartbeatResponse
from tests.unit.handlers.fakes import Client
from tests.unit.handlers.group_world import GroupWorld, stable_member


@pytest.mark.parametrize("version", range(5))
def test_a_heartbeat_of_another_generation_is_refused(groups: GroupWorld, client: Client, version: int) -> None:
    joined = stable_member(groups, client)
    beat = HeartbeatRequest(group_id="g", generation_id=1, member_id=joined.member_id)
    assert client.call(beat, HeartbeatResponse, version).error_code == 0
    beat.generation_id = 2
    assert client.call(beat, HeartbeatResponse, version).error_code == ErrorCode.ILLEGAL_GENERATION
    beat.group_id = ""
    assert client.call(beat, HeartbeatResponse, version).error_code == ErrorCode.INVALID_GROUP_ID


def test_heartbeats_succeed_while_the_coordinator_loads(groups: GroupWorld, client: Client) -> None:
    groups.log.serves = False
    assert client.call(HeartbeatRequest(group_id="g", generation_id=1, member_id="m"), HeartbeatResponse, 4).error_code == 0


def test_another_broker_coordinates_the_group(groups: GroupWorld, client: Client) -> None:
    groups.log.leads = False
    assert client.call(HeartbeatRequest(group_id="g"), HeartbeatResponse, 4).error_code == ErrorCode.NOT_COORDINATOR


def test_an_empty_group_id_is_refused(client: Client) -> None:
    beat = HeartbeatRequest(group_id="", generation_id=1, member_id="m")
    assert client.call(beat, HeartbeatResponse, 4).error_code == ErrorCode.INVALID_GROUP_ID
