"""`chronik sql --into`: writes the rows of a query to a topic."""

from __future__ import annotations

import signal
import sys
import tempfile
from collections.abc import Mapping, Sequence

from chronik._base.terminal import shown
from chronik._sql.engine import Engine
from chronik._sql.errors import SqlError, WriteError
from chronik._sql.kafka_source import KafkaSource
from chronik._sql.loading.files import Files
from chronik._sql.loading.load import NOTHING_STORED, RANGES_SHOWN, Load
from chronik._sql.loading.queries import Query
from cli.ctl.command import Answer
from cli.ctl.exits import CommandError
from cli.ctl.output import counted
from cli.ctl.sql_running import command_error
from cli.progress import progress_bar


def run_into(engine: Engine, source: KafkaSource, patience_s: float, query: str, topic: str, key: Sequence[str], csv: Mapping[str, str]) -> Answer:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with Load(source, topic, patience_s) as load:
            with progress_bar("reading", "rows") as show, Files(csv, _note, lambda rows: show(rows, 0), key) as files, engine.running():
                rows = Query(engine, files).rows(query, key, may_copy=load.takes_json)
                load.encode(rows, key, _note, show)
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
    is_verbatim = load.subject is None and "_value" in rows.schema.names and not rows.is_copy
    return Answer({"topic": topic, "records": load.rows, "created": load.has_created_topic}, [text if is_verbatim else f"{text}, {form}"])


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
