"""Queries. One runs as long as its response is open: JSON Lines with its progress, and then its result or failure."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from functools import partial

import msgspec
from fastapi import APIRouter, Request, Response
from fastapi.responses import StreamingResponse
from pydantic import BaseModel, Field

from broker.io.spare import this_memory
from chronik import _extras
from chronik._base.address import is_loopback
from chronik._sql.kafka_source import KafkaSource
from chronik._sql.source import Source
from gateway.console.sql import sandbox
from gateway.console.sql.messages import Failure, Limits, Order
from gateway.console.sql.registry import UserRegistry
from gateway.console.sql.running import Queries, Query
from gateway.console.visit import Reading, Terms, Visit, answer
from gateway.node import Refused

routes = APIRouter()

PROGRESS_S = 0.3
QUERY_CHARACTERS_MAX = 100_000


class Wanted(BaseModel):
    query: str = Field(max_length=QUERY_CHARACTERS_MAX)
    time_zone: str = Field("UTC", max_length=100)
    sample_all: bool = False


def obstacle(terms: Terms, sandboxed: bool) -> Failure | None:
    """Why this user can run no query on this node."""
    if terms.sql == "off":
        return Failure("SQL is switched off in the console of this node", "use chronik sql, or change admin.sql")
    is_local_operator = terms.caller.unlimited and is_loopback(terms.caller.host)
    if not sandboxed and not (terms.sql == "local" and is_local_operator):
        hint = 'use chronik sql. With admin.sql = "local", an operator on the node\'s own machine may run them without one'
        return Failure("this system has no sandbox for queries, which needs seccomp on 64-bit Linux", hint)
    missing = _extras.missing("sql", "SQL")
    return None if missing is None else Failure("this node cannot run queries yet", missing)


@routes.get("/sql")
def describe(visit: Reading) -> Response:
    sandboxed = sandbox.is_available()
    limits = Limits().within(this_memory().spare_bytes())
    return answer({"obstacle": obstacle(visit.terms, sandboxed), "sandboxed": sandboxed, "limits": limits})


@routes.post("/sql")
def run(visit: Reading, wanted: Wanted, request: Request) -> Response:
    sandboxed = sandbox.is_available()
    refusal = obstacle(visit.terms, sandboxed)
    if refusal is not None:
        raise Refused("forbidden", refusal.message, refusal.hint)
    query = Query(Order(wanted.query, wanted.time_zone, Limits(), sandboxed, wanted.sample_all), partial(_source_of, visit))
    unbuffered = {"X-Accel-Buffering": "no"}  # nginx would hold the progress back
    return StreamingResponse(_lines(request.app.state.queries, query), headers=unbuffered, media_type="application/x-ndjson")


@contextmanager
def _source_of(visit: Visit) -> Iterator[Source]:
    with visit.node.client(visit.caller) as client:  # that of the visit may be closed when the response begins
        yield KafkaSource(client, UserRegistry(visit))


async def _lines(queries: Queries, query: Query) -> AsyncIterator[bytes]:
    try:
        outcome = asyncio.wrap_future(queries.submit(query))
    except Refused as refused:
        yield _line(Failure(str(refused), refused.hint))
        return
    try:
        await asyncio.wait([outcome], timeout=PROGRESS_S)
        while not outcome.done():
            yield _line(query.progress)
            await asyncio.wait([outcome], timeout=PROGRESS_S)
        yield _line(outcome.result())
    finally:
        outcome.cancel()
        query.stop()


def _line(message: msgspec.Struct) -> bytes:
    return msgspec.json.encode(message) + b"\n"
