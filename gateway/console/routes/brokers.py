"""The settings of brokers."""

from __future__ import annotations

from typing import Literal

from fastapi import APIRouter, Response
from pydantic import BaseModel

from chronik._kafka.client.administration import topics
from gateway.console.visit import Changing, Int, Name, Reading, answer

routes = APIRouter()


class Setting(BaseModel):
    broker: Int | Literal["all"]
    name: Name
    value: Name | None


@routes.get("/brokers")
def list_brokers(visit: Reading) -> Response:
    return answer(sorted(one.node_id for one in visit.client.metadata([]).brokers))


@routes.get("/broker/settings")
def settings(visit: Reading, broker: Int) -> Response:
    return answer(topics.settings(visit.client, "broker", str(broker)))


@routes.post("/broker/settings")
def change_setting(visit: Changing, body: Setting) -> None:
    if body.value is None:
        topics.change_settings(visit.client, "broker", str(body.broker), {}, [body.name])
    else:
        topics.change_settings(visit.client, "broker", str(body.broker), {body.name: body.value})
