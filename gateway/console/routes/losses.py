"""The jobs and open letters that a change would drop or put out of order, for the dialogs that confirm it. These routes change nothing."""

from __future__ import annotations

from dataclasses import asdict
from typing import Literal

from fastapi import APIRouter, Response

from chronik._jobs.client.deletions import plan_deletion
from chronik._jobs.client.losses import loss_lines, record_losses, topic_losses
from chronik._jobs.client.overtaking import overtaking_lines
from chronik._jobs.client.setting_losses import setting_losses
from chronik._jobs.queries import END
from chronik._jobs.reports import JobLosses
from gateway.console.visit import Int, Long, Name, Reading, answer

routes = APIRouter()


def _worded(losses: JobLosses) -> Response:
    return answer(asdict(losses) | {"lines": loss_lines(losses)})


@routes.get("/losses/group")
def of_group(visit: Reading, group: Name) -> Response:
    plan = plan_deletion(visit.client, group)
    return answer(asdict(plan.losses) | {"lines": plan.lines()})


@routes.get("/losses/topic")
def of_topic(visit: Reading, topic: Name, partition: Int | None = None, before: Long | None = None) -> Response:
    """It takes the arguments with which records are deleted. Without them, it concerns the whole topic."""
    visit.client.topic(topic)  # needs the right to describe it
    if partition is None:
        return _worded(topic_losses(visit.client, [topic]))
    return _worded(record_losses(visit.client, topic, {partition: END if before is None else before}))


@routes.get("/losses/setting")
def of_setting(visit: Reading, kind: Literal["topic", "broker"], owner: Name, name: Name, value: Name | None = None) -> Response:
    """Without `value`, the setting is unset."""
    return _worded(setting_losses(visit.client, kind, owner, {name: value}))


@routes.get("/losses/partitions")
def of_partitions(visit: Reading, topic: Name, partitions: Int) -> Response:
    """`partitions` is the new total."""
    return answer({"lines": overtaking_lines(visit.client, topic, partitions)})
