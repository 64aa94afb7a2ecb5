"""ListGroups (key 16)."""

from __future__ import annotations

import asyncio
import threading

import pytest

from broker.coordinator.groups.machine import GroupListing
from broker.io.steps import TURN
from chronik._kafka.protocol._generated.list_groups import ListGroupsRequest, ListGroupsResponse
from tests.unit.handlers.fakes import Client
from tests.unit.handlers.group_world import GroupWorld, stable_member


@pytest.mark.parametrize("version", range(6))
async def test_lists_groups_filtered_by_state_and_type(groups: GroupWorld, client: Client, version: int) -> None:
    stable_member(groups, client)
    answer = await client.acall(ListGroupsRequest(), ListGroupsResponse, version)
    assert [(g.group_id, g.protocol_type) for g in answer.groups] == [("g", "consumer")]
    if version >= 4:
        assert answer.groups[0].group_state == "Stable"
        assert not (await client.acall(ListGroupsRequest(states_filter=["Empty"]), ListGroupsResponse, version)).groups
        assert (await client.acall(ListGroupsRequest(states_filter=["stable"]), ListGroupsResponse, version)).groups
    if version >= 5:
        assert not (await client.acall(ListGroupsRequest(types_filter=["share"]), ListGroupsResponse, version)).groups
        assert (await client.acall(ListGroupsRequest(types_filter=["Classic"]), ListGroupsResponse, version)).groups[0].group_type == "classic"


async def test_groups_of_other_coordinators_are_not_listed(groups: GroupWorld, client: Client) -> None:
    stable_member(groups, client)
    groups.log.leads = False
    assert (await client.acall(ListGroupsRequest(), ListGroupsResponse, 4)).groups == []


async def test_other_requests_are_handled_while_many_groups_are_listed(groups: GroupWorld, client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    coordinators = groups.broker.coordination.groups
    (machine,) = coordinators.leading()
    listed = [GroupListing(f"g{number}", "consumer", "Empty") for number in range(TURN)]
    monkeypatch.setattr(type(machine), "list_groups", lambda _: listed)
    monkeypatch.setattr(type(coordinators), "leading", lambda _: [machine] * 6)
    encode, threads, turns = ListGroupsResponse.encode, [], 0

    def encode_here(response: ListGroupsResponse, version: int) -> bytes:
        threads.append(threading.current_thread())
        return encode(response, version)

    async def count() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    monkeypatch.setattr(ListGroupsResponse, "encode", encode_here)
    counting = asyncio.ensure_future(count())
    answer = await client.acall(ListGroupsRequest(), ListGroupsResponse, 5)
    counting.cancel()
    assert len(answer.groups) == 6 * TURN
    assert turns >= 3 and threads != [threading.main_thread()]
