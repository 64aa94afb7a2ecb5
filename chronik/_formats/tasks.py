"""Recognizes the tasks of Celery, Django and Taskiq among records. Of Celery's it reads only the headers: a body may be a pickle."""

from __future__ import annotations

import sys
from typing import Any

import msgspec

from chronik._kafka.records.reader import Record

TASK_HEADER = "task"
"""Celery and Django have the name of the task in this header, so that a filter can select it."""
_DECODE_ERRORS = (msgspec.DecodeError, ValueError, RecursionError)


class DjangoCall(msgspec.Struct):
    """The value of a record of `chronik.django` (docs/formats/django.md)."""

    task: str
    """The module and name of the function."""
    args: list[Any]
    kwargs: dict[str, Any]


class _TaskiqCall(msgspec.Struct):
    """The value of a record of `chronik.taskiq`, with Taskiq's default serializer."""

    task_id: str
    task_name: str
    labels: dict[str, Any]
    args: list[Any]
    kwargs: dict[str, Any]


class _CeleryHeaders(msgspec.Struct):
    """Of Celery's protocol 2. A program can replace the two representations, to hide secrets."""

    argsrepr: str | None = None
    kwargsrepr: str | None = None
    retries: int | None = None
    eta: str | None = None


class _Envelope(msgspec.Struct):
    headers: _CeleryHeaders


def task_of(record: Record, characters_max: int) -> dict[str, Any] | None:
    """None for any other record."""
    headers = dict(record.headers)
    task = None
    if headers.get(TASK_HEADER):
        task = _of_celery(headers) if "kombu" in headers else _of_django(record, headers)
    task = task or _of_taskiq(record.value or b"")
    if task is None:
        return None
    return {field: content[:characters_max] if isinstance(content, str) else content for field, content in task.items()}


def _of_celery(headers: dict[str, bytes | None]) -> dict[str, Any]:
    """A task whose envelope cannot be read still has its name and id."""
    try:
        celery = msgspec.json.decode(headers["kombu"] or b"", type=_Envelope).headers
    except _DECODE_ERRORS:
        celery = _CeleryHeaders()
    return {
        "name": _text(headers[TASK_HEADER]),
        "id": _text(headers.get("id")),
        "args": celery.argsrepr or "",
        "kwargs": celery.kwargsrepr or "",
        "eta": celery.eta or "",
        "retries": celery.retries or 0,
    }


def _of_django(record: Record, headers: dict[str, bytes | None]) -> dict[str, Any] | None:
    try:
        call = msgspec.json.decode(record.value or b"", type=DjangoCall)
        args = repr(tuple(call.args))
        kwargs = repr(call.kwargs)
    except _DECODE_ERRORS:
        return None
    return {"name": call.task, "id": _text(record.key), "args": args, "kwargs": kwargs, "eta": "", "retries": 0}


def _of_taskiq(value: bytes) -> dict[str, Any] | None:
    if not value.startswith(b'{"task_id"'):
        return None
    try:
        call = msgspec.json.decode(value, type=_TaskiqCall)
        args = repr(tuple(call.args))
        kwargs = repr(call.kwargs)
    except _DECODE_ERRORS:
        return None
    return {"name": call.task_name, "id": call.task_id, "args": args, "kwargs": kwargs, "eta": "", "retries": 0}


def searched_parts(record: Record) -> list[bytes]:
    """Return the parts of a record that a search for jobs looks at. It leaves out the names of fields that all tasks have."""
    task = task_of(record, sys.maxsize)
    if task is None:
        return [record.key or b"", record.value or b""]
    parts = [record.key or b"", *(task[field].encode(errors="replace") for field in ("name", "id", "args", "kwargs"))]
    return parts + _celery_arguments(record.value or b"") if "kombu" in dict(record.headers) else parts


def _celery_arguments(body: bytes) -> list[bytes]:
    """The headers have only the beginning of long arguments. A body that is not JSON is searched as it is stored."""
    try:
        return [bytes(part) for part in msgspec.json.decode(body, type=list[msgspec.Raw])[:2]]
    except _DECODE_ERRORS:
        return [body]


def _text(content: bytes | None) -> str:
    return (content or b"").decode(errors="replace")
