from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest
import pytest_asyncio

from tests.support.loops import new_uvloop
from tests.unit.raft.transport.harness import Node


@pytest.hookimpl(optionalhook=True)
def pytest_asyncio_loop_factories(item: pytest.Item) -> dict[str, Callable[[], Any]]:
    """Use the event loop of a node (uvloop). Older versions of the plugin have no such hook, and use the standard loop."""
    if "skip_time" in item.fixturenames:  # uvloop's clock cannot be moved
        return {"asyncio": asyncio.new_event_loop}
    if "both_loops" in item.fixturenames:
        return {"uvloop": new_uvloop, "asyncio": asyncio.new_event_loop}
    return {"uvloop": new_uvloop}


@pytest.fixture
def both_loops() -> None:
    """The test also runs on the standard loop, which nodes use without uvloop."""


@pytest_asyncio.fixture
async def make_node() -> AsyncIterator[Callable[..., Node]]:
    """Starts nodes, and stops them after the test. The test fails if a node had an unexpected fatal error."""
    nodes: list[Node] = []

    def make(*arguments: Any, **keywords: Any) -> Node:
        nodes.append(Node(*arguments, **keywords))
        return nodes[-1]

    yield make
    for node in nodes:
        await node.network.stop()
    for node in nodes:
        assert node.fatal == []
