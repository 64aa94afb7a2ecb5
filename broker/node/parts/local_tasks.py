"""Long work of one node: a snapshot, a check of its files, an archive of diagnostics. Operators see it like the tasks of `metadata.tasks`.

These tasks are not stored in `__meta`, because they are needed most when that has no leader or another task is stuck. They outlive the command that
began them, and end with their node. Health reports carry them to the other nodes. Loop thread only.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

import msgspec

from broker.metadata.tasks import CANCELLED, DONE, FAILED, RUNNING
from broker.node.parts.base import NodeBase
from broker.refused import Refused
from chronik._base.correlation import correlated, id_of_task

log = logging.getLogger("chronik_cluster")

ENDED_KEPT = 10


class TaskState(msgspec.Struct):
    """What is shown of any task. Times are wall-clock times. `node_id`: the node that it belongs to, None: the cluster."""

    id: str
    what: str
    unit: str
    started_ms: int
    ended_ms: int = 0
    state: str = RUNNING
    done: int = 0
    total: int = 0
    message: str = ""
    at_a_time: int = 1
    bytes_per_second: int | None = None
    node_id: int | None = None

    def shown(self, now_ms: int) -> dict[str, Any]:
        """As in the admin API, with rate and time left."""
        running = self.state == RUNNING
        seconds = max(0, (now_ms if running else self.ended_ms) - self.started_ms) / 1000
        rate = self.done / seconds if seconds else 0.0
        left = round((self.total - self.done) / rate) if rate and running else None
        fields = {name: value for name, value in msgspec.structs.asdict(self).items() if not name.endswith("_ms")}
        return {**fields, "seconds": round(seconds), "per_second": round(rate, 3), "seconds_left": left}


Work = Callable[[TaskState], Coroutine[Any, Any, str]]
"""Updates `done` and `total`, and returns the last message. Raises Refused or OSError if it fails."""


async def _correlated_work(work: Work, state: TaskState) -> str:
    with correlated(id_of_task(state.id)):
        return await work(state)


class LocalTasks:
    """`states`: by id, the oldest first. Invariant: at most one task with the same `what` runs."""

    def __init__(self, base: NodeBase) -> None:
        self._base = base
        self._count = 0
        self._running: dict[str, asyncio.Task[str]] = {}
        self.states: dict[str, TaskState] = {}

    def start(self, what: str, unit: str, work: Work) -> TaskState:
        """Start a task, or return the one that does this already. Its id is node, start of the node, and a number."""
        base = self._base
        if same := next((one for one in self.states.values() if one.state == RUNNING and one.what == what), None):
            return same
        self._count += 1
        id_ = f"{base.node_id}.{base.incarnation & 0xFFFFFFFF}.{self._count}"
        state = self.states[id_] = TaskState(id_, what, unit, base.wall_time_ms(), node_id=base.node_id)
        log.info("Task %s has begun; its correlation id is %s", id_, id_of_task(id_))
        self._running[id_] = asyncio.ensure_future(_correlated_work(work, state))
        self._running[id_].add_done_callback(partial(self._ended, state))
        return state

    def _ended(self, state: TaskState, task: asyncio.Task[str]) -> None:
        with correlated(id_of_task(state.id)):
            self._note_end(state, task)

    def _note_end(self, state: TaskState, task: asyncio.Task[str]) -> None:
        if task.cancelled():
            state.state = CANCELLED
        elif (error := task.exception()) is None:
            state.state, state.message = DONE, task.result()
        else:
            state.state, state.message = FAILED, f"{error}; {error.hint}" if isinstance(error, Refused) else str(error)
            if not isinstance(error, Refused | OSError):
                log.error("Task %s, %s, failed unexpectedly", state.id, state.what, exc_info=error)
        state.ended_ms = self._base.wall_time_ms()
        log.info("Task %s, %s: %s%s", state.id, state.what, state.state, f": {state.message}" if state.message else "")
        for id_ in [id_ for id_ in self.states if id_ not in self._running][: 1 - ENDED_KEPT]:
            del self.states[id_]
        del self._running[state.id]

    async def wait(self, id_: str) -> None:
        """Wait for the end of a task. It goes on if the caller is cancelled."""
        if id_ in self._running:
            await asyncio.wait([self._running[id_]])

    async def cancel(self, id_: str) -> TaskState | None:
        """End a task. Returns None if there is no such task."""
        if id_ in self._running:
            self._running[id_].cancel()
        await self.wait(id_)
        return self.states.get(id_)

    async def stop(self) -> None:
        for id_ in list(self._running):
            await self.cancel(id_)
