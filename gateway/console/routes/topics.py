"""Topics, their partitions and their settings."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from typing import Literal, NamedTuple

from fastapi import APIRouter, Response
from pydantic import BaseModel, Field

from chronik._kafka.client.administration import partitions, topics
from chronik._kafka.client.administration.offsets import LATEST, list_offsets
from chronik._kafka.security.acls import Resource
from gateway.console.visit import Changing, Int, Long, Name, Reading, Visit, answer

routes = APIRouter()


class Log(NamedTuple):
    """A partition, as its leader has it."""

    first_offset: int
    end_offset: int
    size_bytes: int


class Topic(BaseModel):
    topic: Name


class NewTopic(Topic):
    """-1: the cluster's default."""

    partitions: Int | Literal[-1] = -1
    replicas: int = Field(-1, ge=-1, lt=1 << 15)
    settings: dict[Name, Name] = {}


class MorePartitions(Topic):
    partitions: Int


class Deletion(Topic):
    """None: all partitions, and all records."""

    partition: Int | None = None
    before: Long | None = None


class Move(Topic):
    partition: Int
    replicas: list[Int] = Field(min_length=1)


class Setting(Topic):
    name: Name
    value: Name | None


def _logs(visit: Visit, topic: str | None = None) -> dict[str, dict[int, Log]]:
    logs: dict[str, dict[int, Log]] = defaultdict(dict)
    for found in visit.ask_all("logs", topic=topic).values():
        for name, rows in found.items():
            logs[name].update((number, Log(*fields)) for number, *fields in rows)
    return logs


def _totals(logs: Collection[Log]) -> dict[str, int]:
    return {"records": sum(log.end_offset - log.first_offset for log in logs), "size_bytes": sum(log.size_bytes for log in logs)}


@routes.get("/topics")
def list_topics(visit: Reading) -> Response:
    rows, logs = {row["topic"]: row for row in visit.node.ask("topics")}, _logs(visit)
    return answer([rows[name] | _totals(logs[name].values()) for name in sorted(visit.visible(Resource.TOPIC, list(rows)))])


@routes.get("/topic")
def describe(visit: Reading, topic: Name) -> Response:
    found, logs = visit.client.topic(topic), _logs(visit, topic)[topic]
    rows = []
    for one in found.partitions:
        log, leader = logs.get(one.partition_index), one.leader_id if one.leader_id >= 0 else None
        row = {"partition": one.partition_index, "leader": leader, "replicas": one.replica_nodes, "isr": one.isr_nodes}
        rows.append(row | (log._asdict() if log else {}))
    held = visit.node.ask("held", topic=topic)
    return answer({**topics.summary(found), **_totals(logs.values()), "rows": rows, "held": held, "may": visit.rights(Resource.TOPIC, topic)})


@routes.post("/topics/create")
def create(visit: Changing, body: NewTopic) -> None:
    topics.create(visit.client, body.topic, body.partitions, body.replicas, body.settings)


@routes.post("/topic/delete")
def delete(visit: Changing, body: Topic) -> None:
    topics.delete(visit.client, [body.topic])


@routes.post("/topic/partitions")
def add_partitions(visit: Changing, body: MorePartitions) -> None:
    topics.add_partitions(visit.client, body.topic, body.partitions)


@routes.post("/topic/records/delete")
def delete_records(visit: Changing, body: Deletion) -> None:
    if body.partition is None and body.before is not None:
        raise ValueError("an offset belongs to one partition; name that, too")
    places = [(body.topic, one.partition_index) for one in visit.client.topic(body.topic).partitions if body.partition in (None, one.partition_index)]
    if not places:
        raise ValueError(f"topic {body.topic} has no partition {body.partition}")
    ends = list_offsets(visit.client, dict.fromkeys(places, LATEST))
    if body.before is not None and body.before > ends[places[0]]:
        raise ValueError(f"the partition ends at offset {ends[places[0]]}")
    partitions.delete_records(visit.client, body.topic, {place[1]: ends[place] if body.before is None else body.before for place in places})


@routes.post("/topic/replicas")
def change_replicas(visit: Changing, body: Move) -> None:
    partitions.move(visit.client, body.topic, body.partition, body.replicas)


@routes.get("/topic/settings")
def settings(visit: Reading, topic: Name) -> Response:
    return answer(topics.settings(visit.client, "topic", topic))


@routes.post("/topic/settings")
def change_setting(visit: Changing, body: Setting) -> None:
    if body.value is None:
        topics.change_settings(visit.client, "topic", body.topic, {}, [body.name])
    else:
        topics.change_settings(visit.client, "topic", body.topic, {body.name: body.value})
