"""End of `run_node`: what its process does next."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from broker.node import node as node_module


class StoppingNode:
    """Must restart at once. Its graceful stop takes until `finish` is set."""

    def __init__(self, *_: Any) -> None:
        self.base = SimpleNamespace(failure=SimpleNamespace(error=asyncio.get_running_loop().create_future()), troubles=None)
        self.restart = asyncio.Event()
        self.restart.set()
        self.stopping, self.finish, self.stopped = asyncio.Event(), asyncio.Event(), False

    async def start(self) -> None:
        pass

    async def stop(self) -> None:
        self.stopping.set()
        await self.finish.wait()
        self.stopped = True


@pytest.mark.parametrize(("terminated", "result"), [(False, node_module.RESTART), (True, 0)])
async def test_a_node_that_is_terminated_while_it_stops_for_a_restart_stays_down(
    monkeypatch: pytest.MonkeyPatch, terminated: bool, result: int
) -> None:
    node = StoppingNode()
    monkeypatch.setattr(node_module, "Node", lambda *_: node)
    running = asyncio.ensure_future(node_module.run_node(None))  # type: ignore[arg-type]
    await node.stopping.wait()
    if terminated:
        running.cancel()
        await asyncio.sleep(0)
        await asyncio.sleep(0)
    node.finish.set()
    assert await running == result and node.stopped, "the stop is always completed"


async def test_a_restart_does_not_wait_for_the_admin_interface_to_start(monkeypatch: pytest.MonkeyPatch) -> None:
    node: Any = StoppingNode()
    node.serve_admin = lambda _: asyncio.sleep(3600)
    node.finish.set()
    monkeypatch.setattr(node_module, "Node", lambda *_: node)
    assert await asyncio.wait_for(node_module.run_node(None, None, node.serve_admin), 30) == node_module.RESTART  # type: ignore[arg-type]


async def test_a_node_stops_if_its_admin_interface_cannot_start(monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(_: Any) -> None:
        raise OSError("the port is taken")

    node: Any = StoppingNode()
    node.serve_admin = fail
    node.restart.clear()
    node.finish.set()
    monkeypatch.setattr(node_module, "Node", lambda *_: node)
    with pytest.raises(OSError, match="the port is taken"):
        await asyncio.wait_for(node_module.run_node(None, None, fail), 60)  # type: ignore[arg-type]
    assert node.stopped
