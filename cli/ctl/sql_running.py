"""Runs the statements of `chronik sql` on a second thread, so that the first can show progress and take Ctrl-C."""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack
from time import monotonic
from typing import TextIO

import duckdb

from chronik._base.terminal import shown
from chronik._sql.engine import Engine
from chronik._sql.errors import SqlError
from chronik._sql.names import split_statements
from cli.ctl.exits import CommandError, Exit, usage
from cli.ctl.sql_output import plan_text, result_text
from cli.progress import progress_bar

TICK_S = 0.1
BAR_AFTER_S = 0.5
_EXITS = {"query": Exit.USAGE, "not_found": Exit.NOT_FOUND, "denied": Exit.DENIED, "unreachable": Exit.UNREACHABLE}


def run_statements(engine: Engine, text: str, output_format: str) -> Exit:
    """Print the result of each. FAILED if one lacks records without showing it. Raises CommandError at the first error, and KeyboardInterrupt."""
    try:
        statements = split_statements(text)
    except UnicodeError:
        raise usage("the query is not UTF-8 text") from None
    if not statements:
        raise usage("the query is empty; write one, such as: from orders limit 10")
    engine.skip_damaged_batches()
    code = Exit.OK
    for statement in statements:
        try:
            _print(engine, _output(engine, statement, output_format, sys.stdout), sys.stdout)
        except SqlError as error:
            raise command_error(error) from None
        for warning in engine.warnings():
            print(shown(f"warning: {warning}", sys.stderr), file=sys.stderr)
        if engine.has_hidden_misfits():
            code = Exit.FAILED
    return code


def command_error(error: SqlError) -> CommandError:
    return CommandError(_EXITS.get(error.kind, Exit.FAILED), str(error))


def _output(engine: Engine, statement: str, output_format: str, stream: TextIO) -> Generator[str]:
    with engine.running():
        prepared = engine.prepare(statement)
        parsed = engine.connection.extract_statements(prepared)[-1]
        relation = engine.connection.sql(prepared)
        if parsed.type == duckdb.StatementType.EXPLAIN:
            yield plan_text(relation, stream)
        elif relation is not None:
            yield from result_text(relation, output_format, stream, has_heading=parsed.type == duckdb.StatementType.SELECT)


def _print(engine: Engine, output: Generator[str], stream: TextIO) -> None:
    """`stream` is passed in, because the bar replaces `sys.stdout`."""
    bar = _Bar(engine)
    with ThreadPoolExecutor(1, "sql") as pool, bar.stack:
        try:
            while True:
                text = _result(pool.submit(next, output, None), bar)
                if text is None:
                    return
                if stream.isatty():
                    bar.end()
                stream.write(text)
                stream.flush()
        except KeyboardInterrupt, OSError:
            engine.stop()
            raise
        finally:
            pool.submit(output.close)


class _Bar:
    """Appears once a query has taken a while."""

    def __init__(self, engine: Engine) -> None:
        self.stack = ExitStack()
        self._engine = engine
        self._due_s = monotonic() + BAR_AFTER_S
        self._update: Callable[[int, int], None] | None = None

    def tick(self) -> None:
        done, total = self._engine.progress()
        if not total or monotonic() < self._due_s:
            return
        if self._update is None:
            self._update = self.stack.enter_context(progress_bar("reading", "offsets"))
        self._update(done, total)

    def end(self) -> None:
        self._due_s = float("inf")
        self.stack.close()


def _result(step: Future[str | None], bar: _Bar) -> str | None:
    while not step.done():
        wait([step], TICK_S)
        bar.tick()
    return step.result()
