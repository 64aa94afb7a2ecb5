"""Tasks that the supervisor starts in the cluster."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from admin_api.local import Answer
from supervisor.cluster import Cluster


async def test_a_change_waits_for_another_task_as_long_as_for_its_own() -> None:
    answers = [Answer(409, '{"error":"task_running","message":"task 1 is running"}'), Answer(200, '{"id":"2","state":"done"}')]

    async def ask(target: str, content: object) -> Answer:
        return answers.pop(0)

    worker: Any = SimpleNamespace(listens=True, leaving=False, failed="", channel=SimpleNamespace(ask=ask), plan=SimpleNamespace(broker_id=1))
    await Cluster([worker], wait_s=0.0, move_s=3_600.0).decommission(worker)
    assert not answers
