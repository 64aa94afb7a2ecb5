"""Routes whose handlers respond by callback."""

from __future__ import annotations

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.heartbeat import HeartbeatRequest, HeartbeatResponse
from tests.unit.handlers.fakes import Client
from tests.unit.handlers.group_world import GroupWorld, join, stable_member


def test_an_unexpected_error_fails_only_its_request(groups: GroupWorld, client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    joined = stable_member(groups, client)
    monkeypatch.setattr(groups.broker.coordination.groups.machine("g").rebalancer, "_config", None)
    assert join(groups, client, 9).error_code == ErrorCode.UNKNOWN_SERVER_ERROR
    monkeypatch.undo()
    beat = HeartbeatRequest(group_id="g", generation_id=1, member_id=joined.member_id)
    assert client.call(beat, HeartbeatResponse, 4).error_code == 0


def test_a_response_that_can_not_be_encoded_closes_only_its_connection(groups: GroupWorld, client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    joined = stable_member(groups, client)
    beat = HeartbeatRequest(group_id="g", generation_id=1, member_id=joined.member_id)

    def broken(answer: HeartbeatResponse, version: int) -> bytes:
        raise ValueError("a mistake of ours")

    with monkeypatch.context() as patched:
        patched.setattr(HeartbeatResponse, "encode", broken)
        client.send(12, 4, beat.encode(4))
        assert client.transport.closing
    assert groups.client().call(beat, HeartbeatResponse, 4).error_code == 0
