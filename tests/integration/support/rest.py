"""Requests to the REST proxy."""

from __future__ import annotations

from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.protocol._generated.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse


def typed(form):
    return {"Content-Type": f"application/vnd.kafka.{form}.v2+json"}


def produce(http, topic, form, *values, **more):
    return http.post(f"/topics/{topic}", headers=typed(form), json={"records": [{"value": one} for one in values], **more}).json()


def group_on(kafka, node):
    with Client(parse_servers(kafka.bootstrap_servers), 60) as client:
        names = [f"group-{number}" for number in range(20)]
        return next((one for one in names if client.any().ask(FindCoordinatorRequest(key=one), FindCoordinatorResponse, 3).node_id == node), None)
