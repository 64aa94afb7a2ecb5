"""Searching, showing and exporting records."""

from __future__ import annotations

import json
import time
from base64 import b64encode
from collections.abc import Iterator
from functools import partial
from itertools import chain
from typing import Any, Literal

from fastapi import APIRouter, Request, Response
from fastapi.responses import StreamingResponse
from pydantic import BaseModel, Field

from chronik._formats import exact_json
from chronik._formats.json_records import to_json
from chronik._formats.tasks import task_of
from chronik._jobs.client.letters import state_of
from chronik._jobs.client.unfinished import Place
from chronik._jobs.dead_letters import MESSAGE_HEADER, RESENT_FOR, origin_of, resent, unmarked
from chronik._jobs.headers import Way, passed_on
from chronik._kafka.client.administration.offsets import EARLIEST, LATEST, list_offsets, offsets_from_time
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.fetch import READ_COMMITTED
from chronik._kafka.client.errors import RefusedError
from chronik._kafka.committed import DamagedBatchError
from chronik._kafka.records.reader import Record
from chronik._kafka.security.acls import Operation, Resource
from gateway.console.display import PARTS, Display, plain
from gateway.console.paging import Pager
from gateway.console.reading import Ranges, read_one, read_ranges
from gateway.console.views import View
from gateway.console.visit import Int, Long, Name, Reading, Visit, answer
from gateway.live.filters import Part, clues_of, parse_filter
from gateway.node import Refused

routes = APIRouter()

PAGE_ROWS = 50
SEARCH_S, TAIL_S = 2.0, 0.3
PREVIEW_CHARACTERS, DETAIL_CHARACTERS = 300, 100_000
HEADERS_MAX, HEADER_CHARACTERS = 100, 2_000
EXPORT_CHUNK_BYTES = 256 << 10


class Search(BaseModel):
    """`at`: an offset, or a time in ms. `position`: "next" of the page before. `since`: "ends" of an earlier page, for the live tail."""

    topic: Name
    start: Literal["newest", "oldest", "offset", "time"] = "newest"
    at: Long = 0
    partition: Int | None = None
    filter: str = ""
    key_view: View = "auto"
    value_view: View = "auto"
    rows: int = Field(PAGE_ROWS, ge=1, le=PAGE_ROWS)
    position: dict[int, Long] | None = None
    since: dict[int, Long] = {}


def _ranges(client: Client, search: Search) -> tuple[Ranges, list[int]]:
    """The offsets that a search covers, and the partitions that have no leader."""
    chosen = [one for one in client.topic(search.topic).partitions if search.partition in (None, one.partition_index)]
    if not chosen:
        raise Refused("not_found", f"topic {search.topic} has no partition {search.partition}", "leave the field empty to search all")
    places = [(search.topic, one.partition_index) for one in chosen if one.leader_id in client.brokers]
    starts = offsets_from_time(client, places, search.at) if search.start == "time" else list_offsets(client, dict.fromkeys(places, EARLIEST))
    ends = list_offsets(client, dict.fromkeys(places, LATEST), READ_COMMITTED)
    lowest = search.at if search.start == "offset" else 0
    ranges = {place[1]: range(max(starts[place], lowest, search.since.get(place[1], 0)), ends[place]) for place in places}
    return ranges, [one.partition_index for one in chosen if one.partition_index not in ranges]


def row_of(display: Display, partition: int, record: Record, characters_max: int) -> dict[str, Any]:
    row = {"partition": partition, "offset": record.offset, "timestamp": record.timestamp, "task": task_of(record, characters_max)}
    return row | {str(part): display.show(record, part, characters_max) for part in PARTS}


@routes.post("/records")
def find(visit: Reading, search: Search) -> Response:
    """A POST, because the position in a topic with many partitions is too long for a URL."""
    display, backwards = Display(visit, search.key_view, search.value_view), search.start == "newest"
    matches = parse_filter(search.filter, display)
    ranges, unavailable = _ranges(visit.client, search)
    ends = {number: span.stop for number, span in ranges.items()}
    if search.position is not None:
        known = ((number, ranges[number], offset) for number, offset in search.position.items() if number in ranges)
        ranges = {number: range(span.start, min(at, span.stop)) if backwards else range(at, span.stop) for number, span, at in known}

    def select(partition: int, record: Record) -> dict[str, Any] | None:
        return row_of(display, partition, record, PREVIEW_CHARACTERS) if matches(record) else None

    end_s = time.monotonic() + (TAIL_S if search.since else SEARCH_S)
    damaged: list[DamagedBatchError] = []
    read = partial(read_ranges, visit.client, search.topic, on_damage=damaged.append, sieve=display.sieve(clues_of(search.filter)))
    page = Pager(read, select, backwards).page(ranges, search.rows, lambda: time.monotonic() > end_s)
    position = {number: span.stop if backwards else span.start for number, span in page.rest.items()}
    progress = {"scanned": page.scanned, "left": sum(map(len, page.rest.values()))}
    left_out = {"unavailable": unavailable, "damaged": list(dict.fromkeys(map(str, damaged)))[:PAGE_ROWS]}
    return answer({"records": page.rows, "next": position or None, "ends": ends, **progress, **left_out})


@routes.get("/record")
def show(visit: Reading, topic: Name, partition: Int, offset: Long, key_view: View = "auto", value_view: View = "auto") -> Response:
    """`headers_json` is for editing; None if the headers are too large for that. `reason`: the message of a dead letter."""
    record = read_one(visit.client, topic, partition, offset)
    origin = origin_of(record)
    row = row_of(Display(visit), partition, record, DETAIL_CHARACTERS)
    for part in PARTS:
        if row[part]["format"] == "schema" and not row[part]["cut"]:
            row[part]["base64"] = b64encode(getattr(record, part)).decode()
    reason = dict(record.headers).get(MESSAGE_HEADER) if origin else None
    row["reason"] = reason.decode(errors="replace")[:DETAIL_CHARACTERS] if reason else None
    headers = [(name, value) for name, value in record.headers if not reason or name != MESSAGE_HEADER]
    row["headers"] = [{"name": name[:HEADER_CHARACTERS], "value": plain(value, HEADER_CHARACTERS)} for name, value in headers[:HEADERS_MAX]]
    complete = len(headers) <= HEADERS_MAX and all(len(name) + len(value or b"") <= HEADER_CHARACTERS for name, value in headers)
    row["headers_json"] = json.dumps(to_json(partition, _for_editing(record)._replace(key=None, value=None))["headers"]) if complete else None
    if (key_view, value_view) != ("auto", "auto"):
        row["viewed"] = row_of(Display(visit, key_view, value_view), partition, record, DETAIL_CHARACTERS)
    row["origin"] = origin._asdict() if origin else None
    row["letter_state"] = _letter_state(visit, Place(topic, partition, offset)) if origin else None
    row["may_resend"] = visit.node.may(visit.caller, Operation.WRITE, Resource.TOPIC, origin.topic if origin else topic)
    return answer(row)


def _for_editing(record: Record) -> Record:
    """An edited letter is only for its own group, and so is an edited copy of one. Only a letter keeps its id: the others become new values."""
    origin = origin_of(record)
    group = origin.group if origin else (dict(record.headers).get(RESENT_FOR) or b"").decode(errors="replace")
    edited = record if origin else passed_on(record, Way.EDIT)
    return resent(edited, group) if group else unmarked(edited)


def _letter_state(visit: Visit, place: Place) -> str | None:
    """A letter can be read without any right to its group, and in a topic that keeps no states."""
    try:
        return state_of(visit.client, place)
    except RefusedError:
        return None


@routes.get("/record/{part}")
def download(visit: Reading, part: Part, topic: Name, partition: Int, offset: Long) -> Response:
    data = getattr(read_one(visit.client, topic, partition, offset), part)
    return Response(data, headers=_attachment(f"{topic}-{partition}-{offset}.{part}"), media_type="application/octet-stream")


@routes.get("/records/export")
def export(visit: Reading, request: Request) -> Response:
    """All records of a search, in the format that `chronik produce` reads."""
    search = Search.model_validate(dict(request.query_params))
    chunks = _lines(visit, search)
    first = next(chunks)  # so that a refusal is still an ordinary error
    content = chain([first], _with_failure_line(chunks))
    return StreamingResponse(content, headers=_attachment(f"{search.topic}.jsonl"), media_type="application/x-ndjson")


def _with_failure_line(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """A failure also breaks the connection, but a proxy that uses HTTP/1.0 takes that for the end of the file."""
    try:
        yield from chunks
    except Exception as error:
        yield json.dumps({"error": f"this export is incomplete: {error}"}).encode() + b"\n"
        raise


def _lines(visit: Visit, search: Search) -> Iterator[bytes]:
    display = Display(visit, search.key_view, search.value_view)
    matches = parse_filter(search.filter, display)
    with visit.node.client(visit.caller) as client:  # that of the visit may be closed when the response begins
        ranges, unavailable = _ranges(client, search)
        if unavailable:
            raise Refused("unavailable", f"the partitions {unavailable} have no leader", "start their nodes, or export single partitions")
        source = {"topic": search.topic, "partition_count": len(client.topic(search.topic).partitions)}
        chunk = bytearray()
        damaged: list[DamagedBatchError] = []
        found = read_ranges(client, search.topic, ranges, damaged.append, display.sieve(clues_of(search.filter)))
        for count, (partition, record) in enumerate(found, 1):
            if isinstance(record, Record) and matches(record):
                chunk += exact_json.dumps({**source, **to_json(partition, record), **display.decoded_fields(record)}).encode() + b"\n"
            if len(chunk) >= EXPORT_CHUNK_BYTES or count % 1_000 == 0:  # a cancelled download is noticed only here
                yield bytes(chunk)
                chunk.clear()
        yield bytes(chunk)
        if damaged:
            raise damaged[0]


def _attachment(name: str) -> dict[str, str]:
    """The name of an existing topic has only letters, digits and ._-"""
    return {"Content-Disposition": f'attachment; filename="{name}"'}
