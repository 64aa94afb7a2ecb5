"""Stand-ins for the parts of a node."""

from __future__ import annotations

from collections.abc import Collection
from types import SimpleNamespace
from typing import Any

from broker.node.administration.movement import Movement
from broker.node.administration.room import Room
from broker.node.parts.progress import Progress
from tests.unit.metadata.support import Replica


def movement(replica: Replica, alive: set[int], unfit: Collection[int] = ()) -> Movement:
    """Of node 1, which leads the metadata."""

    async def submit(operation: Any, timeout_ms: int) -> Any:
        result = replica.run(operation)
        result.raise_error()
        return result

    async def call(node: int, method: str, payload: bytes, timeout_ms: int) -> bytes:
        raise ConnectionError

    base: Any = SimpleNamespace(
        node_id=1,
        image=lambda: replica.machine.image,
        controller=SimpleNamespace(submit=submit),
        store=SimpleNamespace(groups={}),
        links=SimpleNamespace(call=call),
        wall_time_ms=lambda: 1_000,
        settings={},
        tasks=SimpleNamespace(spawn=None),
        clock=SimpleNamespace(now_ms=lambda: 0),
        leaders=SimpleNamespace(leader_of=lambda group: (1, 1)),
    )
    health: Any = SimpleNamespace(alive=lambda: frozenset(alive), leader_id=lambda: 1, task_notes=dict, restores=dict, tasks_of_nodes=list)
    health.disk = None
    health.unfit = frozenset(unfit)
    return Movement(base, health, Room(base, Progress(), health))
