"""Runs SQL over the topics of a `Source`, with DuckDB. Knows neither how the source reaches a cluster nor how results are shown."""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from difflib import get_close_matches
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple
from uuid import uuid4

import duckdb

from chronik._sql.errors import SqlError
from chronik._sql.hints import unused_hint
from chronik._sql.latest import completed
from chronik._sql.link import PATIENCE_S, Link
from chronik._sql.loading.pointer import check_writes_no_topic
from chronik._sql.names import Mention, Name, defines, excluded_names, mentions, selects_whole_rows, split_statements, table_names
from chronik._sql.numbers.fitting import Choice, Fitting
from chronik._sql.numbers.plans import Planner, UnknownPlanError
from chronik._sql.numbers.stand_ins import no_rows
from chronik._sql.numbers.stored import StoredRows
from chronik._sql.pitfalls import WHOLE_ROWS, Pitfalls, compares_whole_rows, may_pivot_whole_rows
from chronik._sql.relation import adopt
from chronik._sql.report import Misfits, Report
from chronik._sql.shapes import Objects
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
_DEFINITION = re.compile(r"\s*(prepare|create\s+(or\s+replace\s+)?(temp\w*\s+)?(recursive\s+)?(view|macro|function))\b", re.IGNORECASE)
_COPY_TO_JSON = re.compile(r"\s*copy\b.*\bto\b.*json", re.IGNORECASE | re.DOTALL)
_MAY_ADD_TABLES = re.compile(r"\s*(create|alter|use|import)\b", re.IGNORECASE)
_OWN_TABLES = """
select table_name, concat_ws('.', table_catalog, table_schema, table_name) from information_schema.tables
where table_catalog = current_database() and table_schema = current_schema()
"""
_UNCHECKED = (
    f"Chronik cannot read the plans of DuckDB {duckdb.__version__}, so it has not checked whether the query rounds numbers or compares whole rows. "
    "Upgrade Chronik, or downgrade DuckDB"
)
_QUERY_ERRORS = (duckdb.ProgrammingError, duckdb.DataError, duckdb.NotSupportedError)


class _Use(NamedTuple):
    """A topic in a statement. `is_latest`: as the argument of `latest`."""

    topic: str
    is_latest: bool


class _Frame(NamedTuple):
    """A table that the user has added. `no_rows`: a query with its columns."""

    rows: Any
    no_rows: str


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
        self._files: dict[str, StoredRows] = {}
        """Those of the added tables whose types we have chosen."""
        self._frames: dict[str, _Frame] = {}
        """The other added tables."""
        self._planner = Planner(self.connection)
        self._in_definitions: dict[str, _Use] = {}
        """Topics that the user's views and macros read, by the names of our views. Each statement gets their current ends."""
        self._defined_mentions: list[Mention] = []
        self._may_have_tables = False
        self._begin()

    def skip_damaged_batches(self) -> None:
        """Let queries go on after a damaged batch. Only for a caller that acts on `has_hidden_misfits`."""
        self._link.on_damage = self._leave_out

    def _leave_out(self, text: str) -> None:
        self._report.leave_out(text)

    def _begin(self) -> None:
        self._report = Report(self._warn)
        self._names: list[str] | None = None
        self._tables: dict[tuple[str, Window], Table] = {}
        self._mentions = list(self._defined_mentions)
        self._excluded: set[str] = set()
        self._pitfalls: list[Pitfalls] = []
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
        return self.connection.sql(self.prepare(statements[-1], params), params=params)

    def maybe_copy(self, statement: str, params: object = None) -> duckdb.DuckDBPyRelation | None:
        """If it selects whole records of a topic of JSON: its rows, with the bytes of each value in a further column `_value`.

        None also if the user has given fields other types.
        """
        data = statement.encode()
        name = next(iter(table_names(data)), None)
        topic = self._topic_of(name.text) if name is not None and selects_whole_rows(data, name.start, name.end) else None
        if topic is None or self.window.types:
            return None
        prepared = self.prepare(statement, params)
        if topic in self._failures or not self.table(topic).is_json or "_value" in self.table(topic).schema.names:
            return None
        table = self.table(topic).with_value_bytes()
        self.connection.register("copied records", Dataset(table, Pitfalls(table, self._mentions, self._report.note, is_latest=False).watch))
        self._views.add("copied records")
        view = table_names(prepared.encode(), with_paths=True)[0].text
        return self.connection.sql(f'with "{view}" as (from "copied records") {prepared}', params=params)

    def renamed(self) -> dict[str, str]:
        """By its name in SQL, the name in the data of each field that has another, for the topics of the last query."""
        return {path[-1]: name for table in self._tables.values() for path, name in table.renamed.items()}

    def objects(self, of_files: Sequence[Objects] = ()) -> list[Objects]:
        """The JSON objects of the topics and files of the last query, without the columns that it excludes."""
        of_topics = (one for table in self._tables.values() for one in table.objects)
        return [one.without(self._excluded) for one in (*of_files, *of_topics)]

    def prepare(self, statement: str, params: object = None) -> str:
        """Register the topics that a statement names, and return it with these names in quotes. Executes nothing."""
        if _SHOW_TOPICS.fullmatch(statement):
            return f"select unnest([{', '.join(map(_string, self.topics()))}]::varchar[]) as name"
        check_writes_no_topic(statement, self.connection, self.topics, self._report.note)
        data = statement.encode()
        views = dict(self._in_definitions)
        uses = []
        parts = []
        end = 0
        for name in table_names(data):
            topic = self._topic_of(name.text)
            is_latest = name.is_argument and topic is not None and not defines(statement, name.text)
            if name.is_argument and not is_latest and _is_limited(self.window):
                self._report.note(f"since and last also limit the topics behind latest({name.text}); only latest(TOPIC) reads a whole topic")
            if topic is not None:
                uses.append(_Use(topic, is_latest))
                parts += [data[end : name.start], _spelled(name, _view_name(uses[-1], views)).encode()]
                end = name.end
                self._note_hidden(topic, is_string=data[name.start] == ord("'"))
        named = mentions(data)
        self._mentions += named
        self._excluded |= excluded_names(data)
        prepared = b"".join([*parts, data[end:]]).decode()
        self._register(views, prepared, params)
        self._note_cuts(uses, views, named)
        self._note_unused_types()
        if _DEFINITION.match(statement):
            self._in_definitions = views
            self._defined_mentions += named
        self._may_have_tables |= _MAY_ADD_TABLES.match(statement) is not None
        return prepared

    def _note_hidden(self, topic: str, is_string: bool) -> None:
        """A topic has precedence over a file or a table of its name."""
        if is_string and os.path.isfile(topic):
            self._report.note(f"'{topic}' is the topic of that name; for the file, write './{topic}'")
        for table, full_name in self.connection.sql(_OWN_TABLES).fetchall() if self._may_have_tables else ():
            if table.lower() == topic.lower():
                self._report.note(f"{topic} is the topic of that name; for your table or view, write {full_name}")

    def _window_of(self, use: _Use, views: Mapping[str, _Use]) -> Window:
        """Beside other topics, `latest` is for looking up keys, whose records may be of any age."""
        is_lookup = use.is_latest and not all(one.is_latest for one in views.values())
        return Window(sample=self.window.sample, types=self.window.types) if is_lookup else self.window

    def _note_cuts(self, uses: list[_Use], views: Mapping[str, _Use], named: list[Mention]) -> None:
        """Report where the window takes records from more than the one list of events that a user has in mind."""
        limited = [use for use in uses if use.topic not in self._failures and self._window_of(use, views) == self.window]
        unions = sum(one.text.lower() == "union" for one in named)
        cut = [use for use in limited if self.table(use.topic).is_cut]
        for topic in dict.fromkeys(use.topic for use in cut if use.is_latest):
            self._report.note(f"since or last limits latest({topic}), so it lacks the keys that have only older records")
        topics = dict.fromkeys(use.topic for use in cut if not use.is_latest)
        if topics and len(limited) > 1 + unions:
            self._report.note(
                f"since or last limits each topic of the query, so older records of {' and '.join(topics)} are not matched. "
                "To limit only one, write `where _timestamp > …`, or look keys up in latest(TOPIC), which is read whole"
            )

    def _note_unused_types(self) -> None:
        used = {path for table in self._tables.values() for path in table.hinted_paths}
        for path in sorted(self.window.types.keys() - used) if self._tables else ():
            self._report.note(unused_hint(path))

    def add_table(self, name: str, table: object) -> None:
        """A DataFrame, an Arrow table or a relation. It hides a topic of that name."""
        is_relation = isinstance(table, duckdb.DuckDBPyRelation)
        rows: Any = adopt(self.connection, table) if is_relation else table  # type: ignore[arg-type]
        self.connection.register(name, rows)
        self._added.add(name.lower())
        self._frames[name] = _Frame(rows, no_rows(self.connection.sql('from "{}"'.format(name.replace('"', '""')))))

    def add_rows(self, name: str, rows: StoredRows) -> None:
        """The rows of a load's files. Each statement may see their numbers with other types."""
        self.connection.register(name, rows.rows)
        self._added.add(name.lower())
        self._files[name] = rows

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

    def _register(self, views: Mapping[str, _Use], statement: str, params: object) -> None:
        for view in self._views:
            self.connection.unregister(view)
        self._views.clear()
        tables = self._tables_of(views)
        choice = self._check_plan(statement, params, tables)
        self._planner.declared.add(statement)
        for name, frame in self._frames.items():
            self.connection.register(name, frame.rows)
        for name, rows in self._files.items():
            self.connection.register(name, rows.retyped(choice[name]) if name in choice else rows.rows)
        writes_json = _COPY_TO_JSON.match(statement) is not None
        may_pivot = may_pivot_whole_rows(statement)
        for view, own in tables.items():
            table = own.retyped(choice[view]) if view in choice else own
            pitfalls = Pitfalls(table, self._mentions, self._report.note, views[view].is_latest, writes_json, may_pivot)
            self._pitfalls.append(pitfalls)
            amend = partial(completed, table, self._report.note) if views[view].is_latest else None
            self.connection.register(view, Dataset(table, pitfalls.watch, amend))
            self._views.add(view)

    def _check_plan(self, statement: str, params: object, tables: Mapping[str, Table]) -> Choice:
        """Warn of a comparison of whole rows, and choose the types with which no number is rounded."""
        frames = {name: frame.no_rows for name, frame in self._frames.items()}
        fitting = Fitting(self._planner, statement, params, {**tables, **self._files}, frames)
        try:
            if tables and fitting.risks is not None and compares_whole_rows(fitting.risks.compared, statement, self._defined_mentions):
                self._report.note(WHOLE_ROWS)
            return fitting.choose(self._report.note)
        except UnknownPlanError:
            self._report.note(_UNCHECKED)
            return {}

    def _tables_of(self, views: Mapping[str, _Use]) -> dict[str, Table]:
        """Without the topics that are refused or missing."""
        tables = {}
        for view, use in views.items():
            try:
                tables[view] = self.table(use.topic, self._window_of(use, views))
            except SqlError as error:
                if error.kind not in ("denied", "not_found"):
                    raise
                self._failures[use.topic] = error
        return tables

    def topics(self) -> list[str]:
        if self._names is None:
            self._names = self._link.once(self._link.source.topics)
        return self._names

    def table(self, topic: str, window: Window | None = None) -> Table:
        """The same one until the next query begins."""
        key = topic, window or self.window
        if key not in self._tables:
            self._tables[key] = Table(self._link, self._report, *key)
        return self._tables[key]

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
        """Whether the last query skipped a damaged batch, or met records that do not fit and did not look at `_error` or `_raw`."""
        return self._report.has_hidden_misfits

    def warnings(self) -> list[str]:
        """What the result of the last query lacks, as sentences."""
        return self._report.warnings()

    def hints(self) -> list[str]:
        """Likely causes if the last query fails at a type."""
        return [hint for one in self._pitfalls for hint in one.hints()]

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
        if isinstance(error, duckdb.BinderException | duckdb.ConversionException):
            origins = self._origins_of_columns() if isinstance(error, duckdb.BinderException) else ()
            text = "\n".join(dict.fromkeys([text, *self._report.notes(), *self.hints(), *origins]))
        return SqlError("query" if isinstance(error, _QUERY_ERRORS) else "failed", text)

    def _missing_table(self, error: Exception) -> str | None:
        """DuckDB takes a name with an ending such as .json for a file, and a name with a dash for a mistake of syntax.

        This only improves a message. If DuckDB's texts change, the user gets DuckDB's error.
        """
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


def _is_limited(window: Window) -> bool:
    return window.since_ms is not None or window.last is not None


def _view_name(use: _Use, views: dict[str, _Use]) -> str:
    """Add a use to `views`. Topics that differ only in case need different ones."""
    view = f"latest({use.topic})" if use.is_latest else use.topic
    while any(name.lower() == view.lower() and other != use for name, other in views.items()):
        view += "'"
    views[view] = use
    return view


def _spelled(name: Name, view: str) -> str:
    return _string(f'"{view}"') if name.is_argument else f'"{view}"'


def _string(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def _unused_folder() -> str:
    """DuckDB creates it if a sort or join exceeds the memory, and removes it. Its default is in the working directory."""
    return str(Path(tempfile.gettempdir(), f"chronik-sql-{uuid4().hex}"))
