"""Writing records, and sending stored ones again."""

from __future__ import annotations

import time
from typing import Any

from fastapi import APIRouter, Response
from pydantic import BaseModel

from chronik._jobs.client import letters
from chronik._jobs.client.unfinished import Place, Selection
from chronik._jobs.dead_letters import Origin, has_content, origin_of, resent
from chronik._jobs.delays import due_by
from chronik._jobs.record_ids import identified
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.records.reader import Record
from gateway.console.display import PARTS, Display, Typed
from gateway.console.reading import read_one
from gateway.console.visit import Changing, Int, Long, Name, Reading, answer
from gateway.registry.errors import RegistryError
from gateway.registry.schema import LATEST

routes = APIRouter()


class NewRecord(BaseModel):
    """`headers`: JSON, as in an export or as one object."""

    topic: Name
    partition: Int | None = None
    key: Typed = Typed(format="null")
    value: Typed
    headers: str = ""


class Stored(BaseModel):
    topic: Name
    partition: Int
    offset: Long


@routes.get("/records/schemas")
def schemas(visit: Reading, topic: Name) -> Response:
    """The latest schemas of a topic's keys and values. "problem": why it is unknown whether there are any."""
    if not visit.terms.registry:
        return answer({})
    from gateway.registry.app import session_for

    session = session_for(visit.node, visit.caller)
    found: dict[str, Any] = {}
    for part in PARTS:
        try:
            schema = session.version(f"{topic}-{part}", LATEST)
            found[part] = {"id": schema.id, "messages": session.parser.parse(schema).messages()}
        except RegistryError as error:
            if error.status != 404:
                return answer(found | {"problem": str(error)})
    return answer(found)


@routes.post("/records/produce")
def produce(visit: Changing, body: NewRecord) -> Response:
    return _write(visit.client, body.topic, body.partition, Display(visit).typed_record(body.topic, body.key, body.value, body.headers))


@routes.post("/record/resend")
def resend(visit: Changing, body: Stored) -> Response:
    """Append a copy to the same partition. A dead letter goes back to where it came from."""
    record = read_one(visit.client, body.topic, body.partition, body.offset)
    origin = origin_of(record)
    if origin is None:
        return _write(visit.client, body.topic, body.partition, identified(record, body.topic, body.partition))
    return _resend_letter(visit.client, body, record, origin)


def _resend_letter(client: Client, place: Stored, letter: Record, origin: Origin) -> Response:
    if not letters.has_states(client, origin.group):
        job = letter if has_content(letter) else identified(read_one(client, *origin[:3]), origin.topic, origin.partition)
        copy = due_by(resent(job, origin.group), round(1000 * time.time()))
        return _write(client, origin.topic, origin.partition, copy)
    targets = letters.LetterList(client, origin.group, Selection(topic=place.topic, partition=place.partition, offset=place.offset)).targets()
    done = letters.resend(client, origin.group, targets)
    if done.missing:
        raise ValueError("the job of this letter is deleted, damaged or moved, or its group no longer reads its topic; discard the letter")
    if done.remarks():
        raise ValueError(f"this letter was not sent; {done.remarks()[0]}")
    if done.last_place is None:
        raise ValueError("this letter is not open: it was already resent or discarded")
    return answer(Place(*done.last_place)._asdict())


def _write(client: Client, topic: str, partition: int | None, record: Record) -> Response:
    with Producer(client) as producer:
        (written,) = producer.write(topic, [record._replace(offset=0, timestamp=round(1000 * time.time()))], [partition])
    return answer({"topic": topic, "partition": written.partition, "offset": written.first_offset})
