"""`python -m chronik console-query`: runs one SELECT of the console, with the data that the gateway serves over its link.

It confines itself before DuckDB sees the query. After that it can import nothing, so `_load_libraries` must load all that a query may need.
DuckDB's own settings are a second guard, and the only one on a system without the sandbox.
"""

from __future__ import annotations

import os
import pkgutil
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from importlib import import_module
from typing import Any, NoReturn, cast

import duckdb
import msgspec
import psutil
import pyarrow
import pyarrow.dataset

from broker.io.helper import become_helper
from chronik import _processes as processes
from chronik._sql.engine import Engine
from chronik._sql.errors import SqlError
from chronik._sql.json_text import distinct_names, json_text
from chronik._sql.source import Source
from chronik._sql.window import Window
from gateway.console.sql import sandbox
from gateway.console.sql.messages import STACKS_BYTES, Column, Failure, Limits, Link, Order, Progress, Result, out_of_memory
from gateway.console.sql.sources import RemoteSource

PROGRESS_S = 0.2
BATCH_ROWS = 32
FAILURE_CHARACTERS_MAX = 4_000


def run() -> NoReturn:
    become_helper()
    processes.signal_when_parent_ends(processes.KILL)
    link = Link(processes.inherited_link())
    link.send(_outcome(link, link.receive(Order)))
    os._exit(0)  # DuckDB's threads may still wait for records


def _outcome(link: Link, order: Order) -> Result | Failure:
    try:
        engine = _engine(link, order)
        if order.sandboxed:
            _confine(order.limits)
        threading.Thread(target=_report_progress, args=(link, engine), name="progress", daemon=True).start()
        with engine.running():
            return _select(engine, order)
    except SqlError as error:
        return _failure(error.text, order.limits)
    except MemoryError:
        return out_of_memory(order.limits)
    except Exception as error:  # noqa: BLE001 - this process has no log
        return Failure(f"the query has failed: {error!r}"[:FAILURE_CHARACTERS_MAX], "try it with chronik sql, and please report it")


def _failure(text: str, limits: Limits) -> Failure:
    """DuckDB's advice for these two is to change settings that are locked here."""
    if text.startswith("Out of Memory Error"):
        return out_of_memory(limits)
    if text.startswith("Permission Error"):
        return Failure("a query in the console can read only topics, and no files, addresses or extensions", "use chronik sql for those")
    return Failure(text.replace("--sample all, or sample=None", "tick Sample all records")[:FAILURE_CHARACTERS_MAX])


def _engine(link: Link, order: Order) -> Engine:
    config = {"threads": 1, "memory_limit": f"{order.limits.memory_bytes // 2}B", "temp_directory": ""}
    window = Window(sample=None) if order.sample_all else Window()
    engine = Engine(cast(Source, RemoteSource(link)), window, config)
    try:
        engine.connection.execute("SET TimeZone = ?", [order.time_zone])
    except duckdb.Error:
        engine.connection.execute("SET TimeZone = 'UTC'")  # each time shows its offset
    engine.connection.execute("SET enable_external_access = false; SET lock_configuration = true")
    return engine


def _confine(limits: Limits) -> None:
    """The gateway watches the memory. The kernel's soft limit holds until its next look, at which the gateway moves it."""
    _load_libraries()
    if sys.platform == "linux":
        import resource

        used = psutil.Process().memory_info()
        left_bytes = max(limits.memory_bytes - (used.rss - used.shared), 0)
        soft_bytes = used.data + left_bytes + STACKS_BYTES
        hard_bytes = soft_bytes + limits.memory_bytes
        with suppress(ValueError):  # the node has a lower limit
            resource.setrlimit(resource.RLIMIT_DATA, (soft_bytes, hard_bytes))
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    sandbox.enter()


def _load_libraries() -> None:
    """What the engine, DuckDB and pyarrow load at their first use: the types that a Protobuf schema can import, and the code for scans and times."""
    for package in ("google.protobuf", "google.type"):
        for module in pkgutil.iter_modules(import_module(package).__path__):
            if module.name.endswith("_pb2"):
                import_module(f"{package}.{module.name}")
    times = pyarrow.array([0], pyarrow.timestamp("ms", "UTC"))
    with duckdb.connect(config={"threads": 1}) as connection:
        connection.register("times", pyarrow.dataset.dataset(pyarrow.table({"time": times})))
        connection.sql("SELECT time::VARCHAR FROM times WHERE time < now()").fetchall()


def _report_progress(link: Link, engine: Engine) -> None:
    with suppress(OSError):
        while True:
            link.send(Progress(*engine.progress()))
            time.sleep(PROGRESS_S)
    os._exit(1)  # the gateway has gone


def _select(engine: Engine, order: Order) -> Result | Failure:
    started_s = time.monotonic()
    statements = engine.connection.extract_statements(engine.prepare(order.query))
    if [one.type for one in statements] != [duckdb.StatementType.SELECT]:
        return Failure("the console runs exactly one SELECT", "use chronik sql for other statements, and for a PIVOT without IN")
    relation = engine.connection.sql(statements[0])
    rows, cut = _rows_as_text(relation, order.limits)
    columns = [Column(name, str(kind)) for name, kind in zip(distinct_names(relation.columns), relation.types, strict=True)]
    return Result(columns, rows, cut, engine.warnings(), round(1000 * (time.monotonic() - started_s)))


def _rows_as_text(relation: duckdb.DuckDBPyRelation, limits: Limits) -> tuple[list[list[str | None]], str]:
    """The rows within the limits, and why there are no more. DuckDB writes the texts, so no value passes through a type that rounds it."""
    texts = relation.project(", ".join(_text_of(f"#{number}", kind) for number, kind in enumerate(relation.types, 1))).limit(limits.rows + 1)
    rows: list[list[str | None]] = []
    size_bytes = 0
    for row in _rows_of(texts):
        size_bytes += len(msgspec.msgpack.encode(row))
        if size_bytes > limits.result_bytes:
            return rows, f"the result has more than {limits.result_bytes // 1_000_000} MB; these are its first {len(rows):,} rows"
        if len(rows) == limits.rows:
            return rows, f"the result has more than {limits.rows:,} rows; these are the first"
        rows.append(list(row))
    return rows, ""


def _text_of(column: str, kind: Any) -> str:
    """SQL for the text of a cell. That of a nested value is JSON, on one line."""
    if kind.id in ("struct", "list", "array", "map") or str(kind) == "JSON":
        return f"CASE WHEN {column} IS NOT NULL THEN {json_text(column, kind)} END"
    return f"{column}::VARCHAR"


def _rows_of(relation: duckdb.DuckDBPyRelation) -> Iterator[tuple[str | None, ...]]:
    """Unlike `iter_rows`, a reader does not compute the whole result first."""
    for batch in relation.to_arrow_reader(BATCH_ROWS):
        yield from zip(*(column.to_pylist() for column in batch.columns), strict=True)
