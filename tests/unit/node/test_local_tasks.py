"""Tasks of one node: progress, failure, cancellation, also from another node."""

from __future__ import annotations

import asyncio
import os
import sys
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from broker.config import single_node
from broker.metadata.image import MetadataImage
from broker.node.administration.command_tasks import verify
from broker.node.administration.movement import Movement
from broker.node.parts.local_tasks import ENDED_KEPT, LocalTasks, TaskState
from broker.refused import Refused
from tests.support.conditions import until

ENDLESS = "import json, os, signal, sys; print(json.dumps({'progress': {'done': 1, 'total': os.getpid()}}), file=sys.stderr); signal.pause()"


def base_of(node: int, **more: Any) -> Any:
    return SimpleNamespace(node_id=node, incarnation=3, wall_time_ms=lambda: 1_000, image=MetadataImage, **more)


def test_rate_and_time_left() -> None:
    shown = TaskState("1", "verify", "bytes", 1_000, done=100, total=400).shown(11_000)
    assert (shown["seconds"], shown["per_second"], shown["seconds_left"]) == (10, 10, 30)


@pytest.mark.slow
async def test_damage_fails_the_task_and_is_named(tmp_path: Path) -> None:
    (tmp_path / "snapshot_7.snap").write_bytes(bytes(500))
    tasks = LocalTasks(base_of(2))
    task = tasks.start("verify", "bytes", partial(verify, single_node(tmp_path)))
    await tasks.wait(task.id)
    assert (task.id, task.state, task.done) == ("2.3.1", "failed", 500) and "snapshot_7.snap, position 0" in task.message


@pytest.mark.parametrize("asked", [1, 2])
async def test_any_node_cancels_a_task_and_its_process_ends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, asked: int) -> None:
    monkeypatch.setattr("chronik.program", lambda: [sys.executable, "-c", ENDLESS, "server"])
    tasks, work = LocalTasks(base_of(2)), partial(verify, single_node(tmp_path))
    task = tasks.start("verify", "bytes", work)
    assert tasks.start("verify", "bytes", work) is task
    await until(lambda: task.done == 1)
    served: dict[str, Any] = {}
    links = SimpleNamespace(serve=served.__setitem__, call=lambda node, method, payload, timeout_ms: served[method](1, payload))

    def movement(node: int) -> Movement:
        health: Any = SimpleNamespace(task_notes=dict, restores=dict, tasks_of_nodes=lambda: [task], local_tasks=tasks if node == 2 else None)
        return Movement(base_of(node, links=links), health, None)

    movement(2).serve()
    with pytest.raises(Refused, match="has no limits"):
        await movement(asked).limit_task(task.id, 2, None)
    assert (await movement(asked).cancel_task(task.id))["state"] == "cancelled"
    with pytest.raises(ProcessLookupError):
        os.kill(task.total, 0)


async def test_a_task_outlives_its_caller_and_many_later_tasks() -> None:
    tasks = LocalTasks(base_of(2))
    long = tasks.start("long", "bytes", lambda _: asyncio.sleep(1_000, ""))
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(tasks.wait(long.id), 0.001)
    for _ in range(2 * ENDED_KEPT):
        await tasks.wait(tasks.start("short", "bytes", lambda _: asyncio.sleep(0, "")).id)
    assert [task.state for task in tasks.states.values()] == ["running", *["done"] * ENDED_KEPT]
    await tasks.stop()
    assert tasks.states[long.id].state == "cancelled"
