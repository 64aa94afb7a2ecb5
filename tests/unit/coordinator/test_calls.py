"""Background calls of transaction coordinators."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

from broker.coordinator.transactions.calls import NodeContext, TransactionCalls
from broker.coordinator.transactions.wire import METHOD_MARKERS
from broker.io.links import Links
from broker.io.tasks import Tasks
from broker.metadata.leaders import LeaderTable
from broker.metadata.levels import RELEASE_0_7, RELEASE_0_8
from broker.metadata.operations.controller import Controller
from raft.calls import Calls
from tests.support.clock import ManualClock


def calls_of(level, sessions, links, tasks):
    node = NodeContext(1, ManualClock(), lambda: 0, {}, lambda: Mock(feature_level=level), LeaderTable(1))
    return TransactionCalls(node, lambda group: None, sessions, links, Mock(Controller), tasks, 1)


@pytest.mark.parametrize(
    ("level", "has_room", "way"), [(RELEASE_0_8, True, b"session"), (RELEASE_0_8, False, b"unary"), (RELEASE_0_7, True, b"unary")]
)
async def test_a_call_is_unary_before_the_upgrade_is_finalized_and_when_the_session_has_no_room(level, has_room, way):
    def maybe_call(node, method, payload, reply):
        if has_room:
            reply(b"session")
        return has_room

    links = Mock(Links)
    links.call.return_value = b"unary"
    response = asyncio.get_running_loop().create_future()
    calls_of(level, Mock(Calls, maybe_call=maybe_call), links, Tasks(response.set_exception)).send(2, METHOD_MARKERS, b"", response.set_result)
    assert await response == way
    assert links.call.call_count == (way == b"unary")


async def test_an_unexpected_error_fails_only_its_call() -> None:
    error = KeyError("unexpected")
    links = Mock(Links)
    links.call.side_effect = error
    loop = asyncio.get_running_loop()
    outcome = loop.create_future()
    loop.set_exception_handler(lambda _, context: outcome.set_result(("logged", context["exception"])))
    tasks = Tasks(lambda found: outcome.set_result(("ends the node", found)))
    calls = calls_of(RELEASE_0_7, Mock(Calls), links, tasks)
    replies: list[bytes | None] = []
    calls.send(2, METHOD_MARKERS, b"", replies.append)
    assert await outcome == ("logged", error)
    assert replies == [None], "the caller does not wait for ever"
