"""Recognizes the records that Celery's transport writes (docs/guides/queues.md). It reads only their headers: a body may be a pickle."""

from __future__ import annotations

from typing import Any

import msgspec

from chronik._kafka.records.reader import Record


class _CeleryHeaders(msgspec.Struct):
    """Of Celery's protocol 2. A program can replace the two representations, to hide secrets."""

    argsrepr: str | None = None
    kwargsrepr: str | None = None
    retries: int | None = None
    eta: str | None = None


class _Envelope(msgspec.Struct):
    headers: _CeleryHeaders


def task_of(record: Record, characters_max: int) -> dict[str, Any] | None:
    """None for any other record. A task whose envelope cannot be read still has its name and id."""
    headers = dict(record.headers)
    name = headers.get("task")
    if not name or "kombu" not in headers:
        return None
    try:
        celery = msgspec.json.decode(headers["kombu"] or b"", type=_Envelope).headers
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        celery = _CeleryHeaders()
    texts = {
        "name": name.decode(errors="replace"),
        "id": (headers.get("id") or b"").decode(errors="replace"),
        "args": celery.argsrepr or "",
        "kwargs": celery.kwargsrepr or "",
        "eta": celery.eta or "",
    }
    return {field: text[:characters_max] for field, text in texts.items()} | {"retries": celery.retries or 0}
