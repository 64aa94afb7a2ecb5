"""`kraft-ctl sql --into`: writes the rows of a query to a topic."""

from __future__ import annotations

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
from chronik._sql.names import split_statements
from cli.ctl.command import Answer
from cli.ctl.exits import CommandError
from cli.ctl.output import counted
from cli.ctl.sql_running import command_error
from cli.progress import progress_bar
from cli.terminal import shown

_READER_CALL = re.compile(r"\bread_\w+\s*\(\s*(\[[^\]]*\])?", re.IGNORECASE)
_TABLE = re.compile(r"""(\b(?:from|join)\s*|,\s*)(?:'((?:[^']|'')+)'|"([^"]+)"|([\w.]+))""", re.IGNORECASE)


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


def _last_result(engine: Engine, text: str) -> duckdb.DuckDBPyRelation:
    """Other statements than queries return a count, which is no row for a topic."""
    *earlier, last = split_statements(text) or [""]
    for statement in earlier:
        engine.sql(statement)
    prepared = engine.prepare(last)
    kinds = [one.type for one in engine.connection.extract_statements(prepared)]
    if kinds[-1:] != [duckdb.StatementType.SELECT]:
        raise SqlError("query", "the last statement has no rows for --into; end with a query, such as: from 'orders.csv'")
    return engine.connection.sql(prepared)


def _with_checked_files(engine: Engine, files: Files, query: str) -> str:
    """CSV and JSON files that the query names as tables become tables of that name, which DuckDB prefers to its own readers."""
    checked: set[str] = set()

    def replaced(found: re.Match[str]) -> str:
        name = _name_of(found)
        is_argument = any(call.start() <= found.start() < call.end() for call in _READER_CALL.finditer(query))
        is_surely_file = found[2] is not None and "," not in found[1] and "://" not in name
        if is_argument or not is_text_file(name) or not (is_surely_file or paths_of(name)) or name in engine.topics():
            return found[0]
        if name not in checked:
            checked.add(name)
            engine.add_table(name, files.table(name))
        return f'{found[1]}"{name}"' if found[4] else found[0]

    query = _TABLE.sub(replaced, query)
    files.check_options_were_used()
    known = {*checked, *engine.topics()}
    if guesses_types(_TABLE.sub(lambda found: "" if _name_of(found) in known else found[0], query)):
        _note("DuckDB guesses the types of this file, and may change long numbers and dates; for a local file, write from 'FILE'")
    return query


def _name_of(table: re.Match[str]) -> str:
    return table[2].replace("''", "'") if table[2] else table[3] or table[4]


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
