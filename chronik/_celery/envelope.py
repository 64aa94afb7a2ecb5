"""Turns kombu's messages into records, and back (docs/formats/celery.md). Pure."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

import msgspec
from celery.exceptions import Retry
from kombu.utils import json

from chronik._celery.reasons import failure_of
from chronik._jobs.client.labels import retry_headers
from chronik._jobs.dead_letters import RESENT_FOR
from chronik._jobs.delays import DELIVER_AT, due_time_ms
from chronik._kafka.records.reader import Record

CLOCK_DIFFERENCE_MS = 2_000
"""For so long, a worker still waits for a task that the broker has found due."""
KEY_HEADER = "chronik_key"
"""The header of a task that becomes the key of its record, in place of its id."""


@dataclass(slots=True)
class Envelope:
    """A message. `exchange` and `routing_key` are set when it is published."""

    body: bytes | str
    content_type: str | None
    content_encoding: str | None
    headers: dict[str, Any]
    properties: dict[str, Any]
    exchange: str = ""
    routing_key: str = ""

    @property
    def is_task(self) -> bool:
        """Protocol 1 has the name of the task in the body. Only its properties tell it from an event or a reply."""
        return "task" in self.headers or bool(self.properties.get("reply_to") and self.properties.get("correlation_id"))


def to_record(message: Envelope, now_ms: int, error: BaseException | None = None) -> Record:
    """Name and id are repeated in headers of their own, for people and tools that do not know kombu. `error`: why a retry is sent."""
    task_id = _bytes(message.headers.get("id"))
    rest = {
        "headers": message.headers,
        "properties": message.properties,
        "content-encoding": message.content_encoding,
        "exchange": message.exchange,
        "routing-key": message.routing_key,
    }
    headers = {
        "task": _bytes(message.headers.get("task")),
        "id": task_id,
        "content-type": _bytes(message.content_type),
        DELIVER_AT: _due(message.headers.get("eta")),
        "kombu": json.dumps(rest, separators=(",", ":")).encode(),
    }
    retries = message.headers.get("retries")
    if message.is_task and isinstance(retries, int) and retries > 0:
        reason = failure_of(message.headers.get("task"), error or Retry("the task has asked for another try"))
        headers.update(retry_headers(reason, retries))
    body = message.body.encode(message.content_encoding or "utf-8") if isinstance(message.body, str) else message.body
    key = _bytes(message.headers.get(KEY_HEADER)) or task_id
    return Record(0, now_ms, key, body, [(name, value) for name, value in headers.items() if value is not None])


def from_record(record: Record, queue: str) -> Envelope:
    """A record of another Kafka client needs only the headers `task` and `id`. A worker rejects one that has not even these."""
    headers = dict(record.headers)
    body = record.value or b""
    content_type = (headers.get("content-type") or b"application/json").decode(errors="replace")
    with suppress(ValueError, TypeError, KeyError):
        rest = _load(headers["kombu"] or b"")
        route = rest["exchange"], rest["routing-key"]
        return Envelope(body, content_type, rest["content-encoding"], dict(rest["headers"]), dict(rest["properties"]), *route)
    texts = {name: value.decode(errors="replace") for name, value in headers.items() if value is not None}
    if "id" not in texts:
        texts.pop("task", None)  # Celery's worker would stop at a task without an id
    return Envelope(body, content_type, "utf-8", texts, {}, "", queue)


def _load(text: bytes) -> Any:
    """kombu's reader is several times slower. It is needed for the types that kombu marks, and for values like NaN."""
    if b'"__type__"' not in text:
        with suppress(msgspec.DecodeError):
            return msgspec.json.decode(text)
    return json.loads(text)


def _bytes(text: object) -> bytes | None:
    return None if text is None else str(text).encode(errors="replace")


def is_early(record: Record, now_ms: int) -> bool:
    """Whether a queue has delivered it before its time, as it does after `chronik jobs run-now`. A resent task may have run so."""
    if RESENT_FOR in dict(record.headers):
        return True
    try:
        return due_time_ms(record.headers) > now_ms + CLOCK_DIFFERENCE_MS
    except ValueError:
        return False


def _due(eta: object) -> bytes | None:
    """A time without a zone is UTC, as for Celery's worker. That also reports a time that cannot be read."""
    if not isinstance(eta, str):
        return None
    try:
        moment = datetime.fromisoformat(eta)
    except ValueError:
        return None
    if moment.tzinfo is None:
        moment = moment.replace(tzinfo=UTC)
    return moment.isoformat().encode()
