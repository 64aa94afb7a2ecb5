"""`chronik.sql`, `chronik.read_topic` and `chronik.write_topic`. They import DuckDB and pyarrow when they are called."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from difflib import get_close_matches
from functools import partial
from os import PathLike
from typing import TYPE_CHECKING, Any, TypedDict, Unpack

from chronik import _extras
from chronik._sql.connecting import PATIENCE_TIMEOUTS, connect, with_arguments
from chronik._sql.errors import GapError, SqlError, SqlWarning, WriteError
from chronik._sql.kafka_source import KafkaSource
from chronik._sql.link import PATIENCE_S, Link
from chronik._sql.position import Position
from chronik._sql.report import Report
from chronik._sql.source import Source
from chronik._sql.window import SAMPLE_RECORDS, Window
from chronik._values.moment import read_moment_ms

if TYPE_CHECKING:
    import pyarrow as pa
    import pyarrow.compute as pc
    from duckdb import DuckDBPyRelation

    from chronik._sql.topic_reader import TopicReader

__all__ = ["GapError", "SqlError", "SqlWarning", "WriteError", "read_topic", "run", "sql", "write_topic"]
TIMEOUT_S = 10.0

Moment = str | int | datetime | timedelta


class Connection(TypedDict, total=False):
    """As the flags of `chronik sql`. What is not given comes from its variables CHRONIKCTL_*, its current context, and then CHRONIK_URL."""

    bootstrap_servers: str | Sequence[str] | None
    registry: str | None
    user: str | None
    password: str | None
    sasl_mechanism: str | None
    tls_ca: str | PathLike[str] | None
    tls_cert: str | PathLike[str] | None
    command_config: str | PathLike[str] | None
    context: str | None
    timeout: float


def sql(
    query: str,
    params: object = None,
    *,
    since: Moment | None = None,
    last: int | None = None,
    sample: int | None = SAMPLE_RECORDS,
    tables: Mapping[str, Any] = {},
    types: Mapping[str, str] = {},
    **connection: Unpack[Connection],
) -> DuckDBPyRelation:
    """Query topics as tables: `chronik.sql("select status, count(*) from orders group by 1").fetchall()`.

    Returns a DuckDB relation. It reads each time it is used, and always the committed records up to
    the ends that the topics have now. A result that lacks records or values gives a SqlWarning. Raises SqlError; the relation raises DuckDB's errors.

    Args:
        params: a list for the `?` of the query, or a dict for its `$names`.
        since: only records from this time on: "1h", an ISO time, a datetime, a timedelta (ago), or ms since 1970.
        last: only so many of the newest records of each topic.
        sample: so many records determine the columns of JSON without a schema; None: all.
        tables: further tables by name, such as DataFrames and other results.
        types: the types of fields, in place of inferred ones: `{"amount": "decimal(18, 2)", "items.due": "date"}`.
        connection: bootstrap_servers, registry, user, password, sasl_mechanism, tls_ca, tls_cert, command_config, context, timeout (seconds).
            By default the cluster of `CHRONIKCTL_*` or the current context, then that of `CHRONIK_URL`, or else the local one.
    """
    _check_extra()
    window = Window(_moment_ms(since), last, sample, types=types)
    source, patience_s = _connect(connection)
    return run(source, query, params, window, tables, patience_s)


def run(
    source: Source, query: str, params: object, window: Window, tables: Mapping[str, Any] = {}, patience_s: float = PATIENCE_S
) -> DuckDBPyRelation:
    """Called directly by the function that the user has called."""
    _check_extra()
    from chronik._sql.engine import Engine
    from chronik._sql.names import split_statements
    from chronik._sql.relation import as_result

    engine = Engine(source, window, patience_s=patience_s, warn=_warner(3))
    try:
        with engine.running():
            for name, table in tables.items():
                engine.add_table(name, table)
            relation = engine.sql(query, params)
            copy = partial(engine.maybe_copy, split_statements(query)[-1], params)
            # None as in DuckDB, whose users should not have to test for it
            return None if relation is None else as_result(engine.connection, relation, engine.hints(), engine.objects(), copy)  # type: ignore[return-value]
    except SqlError as error:
        raise _for_python(error) from None


def read_topic(
    topic: str,
    columns: Sequence[str] | None = None,
    *,
    where: pc.Expression | None = None,
    since: Moment | None = None,
    last: int | None = None,
    sample: int | None = SAMPLE_RECORDS,
    after: str | None = None,
    schema: pa.Schema | None = None,
    types: Mapping[str, str] = {},
    **connection: Unpack[Connection],
) -> TopicReader:
    """Read a topic as Arrow batches, one at a time: `polars.DataFrame(chronik.read_topic("orders", since="1h"))`.

    Returns a `pyarrow.RecordBatchReader` with the attribute `position`. The columns and the other arguments are those of `chronik.sql`.
    Raises SqlError, also while reading.

    Args:
        columns: only these; the others are not converted.
        where: only rows that match, such as `pyarrow.compute.field("_partition") == 3`.
        after: the `position` of an earlier reader. Only the records after it are read. Raises GapError if some of them are gone.
        schema: the columns and their types, in place of inferred ones; for example the `schema` of an earlier reader. It overrules `types`.
    """
    _check_extra()
    import pyarrow as pa

    from chronik._sql.hints import unused_hint
    from chronik._sql.table import Table, explain_missing
    from chronik._sql.topic_reader import UNDECIDED, TopicReader, columns_for

    if schema is not None and not isinstance(schema, pa.Schema):
        raise TypeError(f"schema is a {type(schema).__name__}, but must be a pyarrow.Schema")
    if schema is not None and schema.metadata == UNDECIDED:
        schema = None
    window = Window(_moment_ms(since), last, sample, None if after is None else Position.parse(after), types)
    report = Report(_warner(2))
    source, patience_s = _connect(connection)
    try:
        topics = source.topics()
        if topic not in topics:
            raise explain_missing(source, topic, topics)
        table = Table(Link(source, patience_s), report, topic, window, schema, has_uuids=False)
    except GapError as error:
        raise GapError(f"{error}. To go on nevertheless, read without after=") from None
    except SqlError as error:
        raise _for_python(error) from None
    for path in sorted(types.keys() - table.hinted_paths) if schema is None and not table.is_undecided else ():
        report.note(unused_hint(path))
    whole = table.schema if schema is None else schema
    names = [columns] if isinstance(columns, str) else whole.names if columns is None else columns
    for name in names:
        if name not in whole.names:
            nearest = get_close_matches(name, whole.names, 1)
            advice = f"did you mean {nearest[0]}?" if nearest else f"it has {', '.join(whole.names)}"
            raise SqlError("query", f"topic {topic} has no column {name}; {advice}")
    own_names = columns_for(whole, table.schema)
    notes = UNDECIDED if schema is None and table.is_undecided else None
    return TopicReader(table, [own_names[name] for name in names], pa.schema(map(whole.field, names), notes), where)


def write_topic(
    topic: str,
    data: Any,
    *,
    key: str | Sequence[str] | None = None,
    csv: Mapping[str, object] | None = None,
    progress: Callable[[int, int], None] | None = None,
    **connection: Unpack[Connection],
) -> int:
    """Write one record for each row: `chronik.write_topic("orders", frame, key="id")`. Returns their number.

    Values get the latest schema of the subject `TOPIC-value`, or else are JSON. A missing topic is created. All rows are encoded before the
    first is sent, so a SqlError means that nothing was stored. Only its subclass WriteError has rows that were, and names them.

    Args:
        data: a DataFrame of pandas or polars, an Arrow table or reader, a DuckDB relation, or CSV, JSON or Parquet files: a path, a pattern,
            a folder, or a list of these.
        key: the column of the key, which stays in the value. Several give a JSON object. Default: the column `_key`, if there is one.
        csv: what a CSV file does not say, such as `{"decimal": "comma", "text": ["zip"]}`.
        progress: is called with the number of stored rows and their total.
        connection: as for `chronik.sql`.
    """
    _check_extra()
    import duckdb
    import pyarrow as pa

    from chronik._sql.loading.files import Files
    from chronik._sql.loading.inputs import input_of
    from chronik._sql.loading.load import Load

    if not isinstance(topic, str):
        raise TypeError(f"the first argument is the name of the topic, not a {type(topic).__name__}")
    warn = _warner(2)
    keys = [key] if isinstance(key, str) else list(key or ())
    source, patience_s = _connect(connection)
    try:
        with Load(source, topic, patience_s) as load:
            with Files(csv or {}, warn, key=keys) as files:
                try:
                    rows = input_of(data, files, keys, may_copy=load.takes_json)
                    files.check_options_were_used()
                    load.encode(rows, keys, warn, lambda *_: None)
                except (duckdb.Error, pa.ArrowException, OSError) as error:
                    raise SqlError("failed", f"the rows cannot be read: {error}") from error
            load.send(progress or (lambda *_: None))
            return load.rows
    finally:
        source.close()


def _check_extra() -> None:
    text = _extras.missing("sql", "SQL")
    if text is not None:
        raise ImportError(text)


def _connect(connection: Connection) -> tuple[KafkaSource, float]:
    """Also returns how long a scan waits for a broker."""
    for name in connection.keys() - Connection.__optional_keys__:
        nearest = get_close_matches(name, [*Connection.__optional_keys__, "since", "last", "sample"], 1)
        raise TypeError(f"unexpected keyword argument {name!r}" + (f"; did you mean {nearest[0]}?" if nearest else ""))
    timeout_s = connection.get("timeout", TIMEOUT_S)
    if not (isinstance(timeout_s, int | float) and 0 < timeout_s < 2_000_000):
        raise SqlError("query", f"timeout is {timeout_s!r}, but must be a number of seconds above 0")
    return connect(connection, connection.get("password"), timeout_s), PATIENCE_TIMEOUTS * timeout_s


def _moment_ms(moment: Moment | None) -> int | None:
    if moment is None:
        return None
    if isinstance(moment, timedelta):
        moment = datetime.now().astimezone() - moment
    try:
        return read_moment_ms(moment.isoformat() if isinstance(moment, datetime) else str(moment), datetime.now())
    except ValueError as error:
        raise SqlError("query", f"since: {error}") from None


def _for_python(error: SqlError) -> SqlError:
    """Mistakes in a query quote it, and stay as they are."""
    return SqlError(error.kind, error.text if error.kind == "query" else with_arguments(error.text))


def _warner(depth: int) -> Callable[[str], None]:
    """Scans run on DuckDB's threads, so the user's line, `depth` calls above, is noted now. Every query warns, also with the same text."""
    frame = sys._getframe(depth)
    file = frame.f_code.co_filename
    line = frame.f_lineno
    return lambda text: warnings.warn_explicit(text, SqlWarning, file, line)
