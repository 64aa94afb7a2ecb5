"""Runs SQL over the topics of a `Source`, with DuckDB. Knows neither how the source reaches a cluster nor how results are shown."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from difflib import get_close_matches
from pathlib import Path
from typing import Any
from uuid import uuid4

import duckdb

from chronik._sql.errors import SqlError
from chronik._sql.link import PATIENCE_S, Link
from chronik._sql.names import Name, split_statements, table_names
from chronik._sql.report import Misfits, Report
from chronik._sql.source import Source
from chronik._sql.table import Dataset, Table, explain_missing
from chronik._sql.window import Window

WHOLE = Window()
_CONFIG = {"autoinstall_known_extensions": False, "autoload_known_extensions": False}
"""A query must not download anything unless it says so."""
_SETUP = """
set python_enable_replacements = false;
create macro header(headers, name) as
    list_transform(list_filter(headers, lambda one: one.key = name), lambda one: coalesce(try(decode(one.value)), one.value::varchar))[-1];
create macro latest(topic) as table
    from (
        from (from query_table(topic) qualify row_number() over (partition by _partition, _key order by _offset desc) = 1)
        qualify row_number() over (partition by _key order by _timestamp desc, _partition desc) = 1
    )
    where not _tombstone;
"""
"""`latest`: offsets order the records of a partition. Only if a key is in several, as after adding partitions, does time decide."""
_SHOW_TOPICS = re.compile(r"\s*show\s+(tables|topics)\s*;?\s*", re.IGNORECASE)
_DEFINITION = re.compile(r"\s*create\s+(or\s+replace\s+)?(temp\w*\s+)?(recursive\s+)?(view|macro|function)\b", re.IGNORECASE)
_QUERY_ERRORS = (duckdb.ProgrammingError, duckdb.DataError, duckdb.NotSupportedError)


class Engine:
    """One DuckDB connection, for one query at a time. `stop` and `progress` may be called from any thread.

    `config`: DuckDB's settings. `patience_s`: see `Link`. `warn`: see `Report`.
    """

    def __init__(
        self,
        source: Source,
        window: Window = WHOLE,
        config: Mapping[str, Any] = {},
        patience_s: float = PATIENCE_S,
        warn: Callable[[str], None] | None = None,
    ) -> None:
        self._link = Link(source, patience_s)
        self.window = window
        self._warn = warn
        spilling = {} if "temp_directory" in config else {"temp_directory": _unused_folder()}
        self.connection = duckdb.connect(config={**_CONFIG, **spilling, **config})
        self.connection.execute(_SETUP)
        self._views: set[str] = set()
        self._added: set[str] = set()
        self._in_definitions: set[str] = set()
        """Topics that the user's views and macros read. Each statement gets their current ends."""
        self._begin()

    def _begin(self) -> None:
        self._report = Report(self._warn)
        self._names: list[str] | None = None
        self._tables: dict[str, Table] = {}
        self._failures: dict[str, SqlError | None] = {}
        """Names that gave no table: the error of a topic, or None. It matters only if DuckDB then misses that table."""

    @contextmanager
    def running(self) -> Iterator[None]:
        """One query, from `prepare` to its last row. Raises SqlError in place of DuckDB's errors."""
        self._begin()
        try:
            yield
        except (duckdb.Error, OSError) as error:  # a reader of Arrow batches raises OSError
            explained = self._explain(error)
            if explained is None:
                raise
            raise explained from None
        finally:
            self._link.reset()

    def sql(self, text: str, params: object = None) -> duckdb.DuckDBPyRelation | None:
        """Execute statements. Returns the rows of the last as a relation, which reads when it is used; None if it has no rows."""
        statements = split_statements(text)
        if not statements:
            raise SqlError("query", "the query is empty; write one, such as: from orders limit 10")
        for statement in statements[:-1]:
            self.connection.sql(self.prepare(statement))
        return self.connection.sql(self.prepare(statements[-1]), params=params)

    def prepare(self, statement: str) -> str:
        """Register the topics that a statement names, and return it with these names in quotes. Executes nothing."""
        if _SHOW_TOPICS.fullmatch(statement):
            return f"select unnest([{', '.join(map(_string, self.topics()))}]::varchar[]) as name"
        data = statement.encode()
        views = {topic.lower(): topic for topic in self._in_definitions}
        parts = []
        end = 0
        for name in table_names(data):
            topic = self._topic_of(name.text)
            if topic is not None:
                parts += [data[end : name.start], _spelled(name, _view_name(topic, views)).encode()]
                end = name.end
        if _DEFINITION.match(statement):
            self._in_definitions.update(views.values())
        self._register(views)
        return b"".join([*parts, data[end:]]).decode()

    def add_table(self, name: str, table: object) -> None:
        """A DataFrame or an Arrow table. It hides a topic of that name."""
        self.connection.register(name, table)
        self._added.add(name.lower())

    def _topic_of(self, name: str) -> str | None:
        """SQL ignores case, so `from Orders` finds orders, unless that is ambiguous."""
        if name.lower() in self._added:
            return None
        similar = [topic for topic in self.topics() if topic.lower() == name.lower()]
        if name in similar:
            return name
        if len(similar) == 1:
            return similar[0]
        self._failures[name] = None
        return None

    def _register(self, views: Mapping[str, str]) -> None:
        for view in self._views:
            self.connection.unregister(view)
        self._views.clear()
        for folded, topic in views.items():
            try:
                table = self.table(topic)
            except SqlError as error:
                if error.kind not in ("denied", "not_found"):
                    raise
                self._failures[topic] = error
                continue
            view = topic + folded[len(topic) :]
            self.connection.register(view, Dataset(table))
            self._views.add(view)

    def topics(self) -> list[str]:
        if self._names is None:
            self._names = self._link.once(self._link.source.topics)
        return self._names

    def table(self, topic: str) -> Table:
        """The same one until the next query begins."""
        if topic not in self._tables:
            self._tables[topic] = Table(self._link, self._report, topic, self.window)
        return self._tables[topic]

    def columns(self, topic: str) -> list[tuple[str, str]]:
        """Names and SQL types. Reads a sample."""
        relation = self.connection.from_arrow(Dataset(self.table(topic)))
        return list(zip(relation.columns, map(str, relation.types), strict=True))

    def stop(self) -> None:
        """End the query that runs, or else the next one."""
        self._link.stopped.set()
        self.connection.interrupt()

    def resume(self) -> None:
        """Take back a `stop` that came when no query ran."""
        self._link.reset()

    def progress(self) -> tuple[int, int]:
        """The offsets that scans have passed, and those that they have to. The second grows when a further scan begins."""
        return self._link.progress()

    def misfits(self) -> list[Misfits]:
        return self._report.misfits()

    def has_hidden_misfits(self) -> bool:
        """Whether the last query met records that do not fit, and did not look at `_error` or `_raw`."""
        return self._report.has_hidden_misfits

    def warnings(self) -> list[str]:
        """What the result of the last query lacks, as sentences."""
        return self._report.warnings()

    def _explain(self, error: Exception) -> SqlError | None:
        """None for an error that is not DuckDB's."""
        text = str(error)
        if self._link.stopped.is_set():
            return SqlError("stopped", "the query was stopped")
        if self._report.failure is not None:
            return self._report.failure
        if not isinstance(error, duckdb.Error) and not re.match(r"[A-Za-z /]+ Error: ", text):
            return None
        missing = self._missing_table(error)
        if missing is not None:
            return self._failures[missing] or self._link.once(explain_missing, self._link.source, missing, self.topics())
        if isinstance(error, duckdb.BinderException) and re.search(r"not found in FROM|does not have a column|not find key", text):
            text = "\n".join([text, *self._report.notes(), *self._origins_of_columns()])
        return SqlError("query" if isinstance(error, _QUERY_ERRORS) else "failed", text)

    def _missing_table(self, error: Exception) -> str | None:
        """DuckDB takes a name with an ending such as .json for a file, and a name with a dash for a mistake of syntax."""
        text = str(error)
        for name in self._failures:
            is_table = re.search(rf'Table with name "?{re.escape(name)}"? does not exist', text) is not None
            is_topic_like_file = f'match the pattern "{name}"' in text and bool(self._failures[name] or get_close_matches(name, self.topics()))
            is_syntax = isinstance(error, duckdb.ParserException) and re.search(r'at or near "(-|\.?\d)', text) and re.search(r"-|(^|\.)\d", name)
            if is_table or is_topic_like_file or is_syntax:
                return name
        return None

    def _origins_of_columns(self) -> Iterator[str]:
        for table in self._tables.values():
            if not table.sampled:
                yield f"Topic {table.name} has no records from which its columns could be inferred."
            elif not table.is_all_sampled:
                yield f"The columns of {table.name} come from a sample of {table.sampled} records. To look at all: --sample all, or sample=None."


def _view_name(topic: str, views: dict[str, str]) -> str:
    """Add a topic to `views`, which are in lower case. Topics that differ only in case need different ones."""
    view = topic
    while views.setdefault(view.lower(), topic) != topic:
        view += "'"
    return view


def _spelled(name: Name, view: str) -> str:
    return _string(f'"{view}"') if name.is_argument else f'"{view}"'


def _string(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def _unused_folder() -> str:
    """DuckDB creates it if a sort or join exceeds the memory, and removes it. Its default is in the working directory."""
    return str(Path(tempfile.gettempdir(), f"chronik-sql-{uuid4().hex}"))
