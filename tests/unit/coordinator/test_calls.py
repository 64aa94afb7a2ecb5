"""Background calls of transaction coordinators."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

from broker.coordinator.transactions.calls import NodeContext, TransactionCalls
from broker.coordinator.transactions.wire import METHOD_MARKERS
from broker.io.links import Links
from broker.io.tasks import Tasks
from broker.metadata.leaders import LeaderTable
from broker.metadata.operations.controller import Controller
from tests.clock import ManualClock


async def test_an_unexpected_error_fails_only_its_call() -> None:
    error = KeyError("unexpected")
    links = Mock(Links)
    links.call.side_effect = error
    loop = asyncio.get_running_loop()
    outcome = loop.create_future()
    loop.set_exception_handler(lambda _, context: outcome.set_result(("logged", context["exception"])))
    tasks = Tasks(lambda found: outcome.set_result(("ends the node", found)))
    node = NodeContext(1, ManualClock(), lambda: 0, {}, Mock(), LeaderTable(1))
    calls = TransactionCalls(node, lambda group: None, links, Mock(Controller), tasks, 1)
    replies: list[bytes | None] = []
    calls.send(2, METHOD_MARKERS, b"", replies.append)
    assert await outcome == ("logged", error)
    assert replies == [None], "the caller does not wait for ever"
