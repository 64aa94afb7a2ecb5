"""`kraft-ctl sql --into`: writes the rows of a query to a topic."""

from __future__ import annotations

import os
import re
import signal
import sys
import tempfile
from collections.abc import Mapping, Sequence

import duckdb

from chronik._sql.engine import Engine
from chronik._sql.errors import SqlError, WriteError
from chronik._sql.kafka_source import KafkaSource
from chronik._sql.loading.files import Files, is_text_file, paths_of
from chronik._sql.loading.inputs import guesses_types, of_relation
from chronik._sql.loading.load import NOTHING_STORED, RANGES_SHOWN, Load
from chronik._sql.names import Name, split_statements, table_names
from cli.ctl.command import Answer
from cli.ctl.exits import CommandError
from cli.ctl.output import counted
from cli.ctl.sql_running import command_error
from cli.progress import progress_bar
from cli.terminal import shown

_COPY = re.compile(r"copy\b", re.IGNORECASE)


def run_into(engine: Engine, source: KafkaSource, patience_s: float, query: str, topic: str, key: Sequence[str], csv: Mapping[str, str]) -> Answer:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with Load(source, topic, patience_s) as load:
            with progress_bar("reading", "rows") as show, Files(csv, _note, lambda rows: show(rows, 0)) as files, engine.running():
                rows = of_relation(_last_result(engine, _with_checked_files(engine, files, query)))
                load.encode(rows.schema, rows, key, show)
            for warning in engine.warnings():
                _note(warning)
            if engine.has_hidden_misfits():
                raise SqlError("failed", "the rows lack values that did not fit their columns")
            with progress_bar("writing", "rows") as show:
                load.send(show)
    except WriteError as error:
        raise _with_list(error) from None
    except SqlError as error:
        separator = "\n" if "\n" in error.text else ". "
        raise command_error(SqlError(error.kind, f"{error.text.rstrip('.')}{separator}{NOTHING_STORED}")) from None
    except KeyboardInterrupt as interruption:
        cause = interruption.__cause__
        raise _with_list(cause if isinstance(cause, WriteError) else WriteError("stopped", f"stopped. {NOTHING_STORED}", [], [])) from None
    form = "as JSON" if load.subject is None else f"with {load.subject.described}"
    text = f"wrote {counted(load.rows, 'record')} to {'the new topic ' if load.has_created_topic else ''}{topic}"
    is_verbatim = load.subject is None and "_value" in rows.schema.names
    return Answer({"topic": topic, "records": load.rows, "created": load.has_created_topic}, [text if is_verbatim else f"{text}, {form}"])


def _last_result(engine: Engine, statements: list[str]) -> duckdb.DuckDBPyRelation:
    """Other statements than queries return a count, which is no row for a topic."""
    *earlier, last = statements or [""]
    for statement in earlier:
        engine.sql(statement)
    prepared = engine.prepare(last)
    kinds = [one.type for one in engine.connection.extract_statements(prepared)]
    if kinds[-1:] != [duckdb.StatementType.SELECT]:
        raise SqlError("query", "the last statement has no rows for --into; end with a query, such as: from 'orders.csv'")
    return engine.connection.sql(prepared)


def _with_checked_files(engine: Engine, files: Files, query: str) -> list[str]:
    """The statements, in which views of the checked rows replace the CSV and JSON files that they name as tables."""
    views: dict[str, str] = {}
    statements = []
    for statement in split_statements(query):
        data = statement.encode()
        names = [] if _COPY.match(statement) else table_names(data, with_paths=True)
        for name in reversed(names):
            if not _is_local_file(engine, name, data):
                continue
            if name.text not in views:
                views[name.text] = _add_view(engine, f"file {len(views) + 1}", name.text, files)
            data = data[: name.start] + views[name.text].encode() + data[name.end :]
        statements.append(data.decode())
    files.check_options_were_used()
    rest = ";".join(statements)
    for known in filter(is_text_file, [*views, *engine.topics()]):
        rest = re.sub(rf"(?<=['\"]){re.escape(known)}(?=['\"])", "", rest)
    if guesses_types(rest):
        _note("DuckDB guesses the types of this file, and may change long numbers and dates; for a local file, write from 'FILE'")
    return statements


def _is_local_file(engine: Engine, name: Name, statement: bytes) -> bool:
    if name.is_argument or not is_text_file(name.text) or name.text in engine.topics():
        return False
    is_surely_file = statement[name.start] == ord("'") and "://" not in name.text
    return is_surely_file or bool(paths_of(name.text))


def _add_view(engine: Engine, schema: str, path: str, files: Files) -> str:
    """Returns its full name. It has a schema of its own, so that it can be called as DuckDB calls the file: orders for shop/orders.csv."""
    stem = os.path.basename(path).lstrip(".").split(".")[0].replace('"', '""')
    view = f'"memory"."{schema}"."{stem}"'
    engine.add_table(f"rows of {schema}", files.table(path))
    engine.connection.execute(f'create schema "{schema}"; create view {view} as from "rows of {schema}"')
    return view


def _with_list(error: WriteError) -> CommandError:
    """If the message cannot name all rows, a file does."""
    failure = command_error(error)
    if max(len(error.stored), len(error.unknown)) <= RANGES_SHOWN:
        return failure
    with tempfile.NamedTemporaryFile("w", prefix="chronik-stored-", suffix=".csv", delete=False) as file:
        file.write("first_row,last_row,state\n")
        for state, ranges in (("stored", error.stored), ("unknown", error.unknown)):
            file.writelines(f"{one.start + 1},{one.stop},{state}\n" for one in ranges)
    return CommandError(failure.code, f"{failure}. {file.name} lists these rows")


def _note(text: str) -> None:
    print(shown(f"warning: {text}", sys.stderr), file=sys.stderr)
