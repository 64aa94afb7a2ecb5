"""Requests to the REST proxy."""

from __future__ import annotations


def typed(form):
    return {"Content-Type": f"application/vnd.kafka.{form}.v2+json"}


def produce(http, topic, form, *values, **more):
    return http.post(f"/topics/{topic}", headers=typed(form), json={"records": [{"value": one} for one in values], **more}).json()
