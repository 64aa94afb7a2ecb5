"""The prompt of `chronik sql`, with history and the completion of topics where Python has readline."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from pathlib import Path

from chronik._base.terminal import shown
from chronik._sql.engine import Engine
from chronik._sql.errors import SqlError
from chronik._sql.names import is_complete
from chronik._sql.window import Window
from cli.ctl.exits import CommandError
from cli.ctl.sql_running import run_statements

HISTORY_LINES_MAX = 1000
GREETING = "End a statement with a semicolon. `show tables;` lists the topics, `describe TOPIC;` its columns. Ctrl-D leaves."
_LEAVING = ("exit", "quit", ".exit", ".quit", "\\q")


def prompt(engine: Engine, output_format: str, window: Callable[[], Window]) -> None:
    """Returns when the user leaves. `window` is asked for each statement, so that --since 1h moves with the time."""
    print(GREETING, file=sys.stderr)
    with _history(engine):
        while True:
            try:
                text = _read_statement()
                if text is None:
                    return
                engine.window = window()
                run_statements(engine, text, output_format)
            except KeyboardInterrupt:
                engine.resume()
                print(file=sys.stderr)
            except CommandError as error:
                print(shown(f"error: {error}", sys.stderr), file=sys.stderr)


def _read_statement() -> str | None:
    """None when the user leaves."""
    text = ""
    while not is_complete(text):
        try:
            line = input(" ... " if text.strip() else "sql> ")
        except EOFError:
            print(file=sys.stderr)
            return None
        if not text.strip() and line.strip(" ;").lower() in _LEAVING:
            return None
        text += line.encode(errors="replace").decode() + "\n"
    return text


@contextmanager
def _history(engine: Engine) -> Iterator[None]:
    """Only its owner may read the file, because queries contain data."""
    try:
        readline = import_module("readline")
    except ImportError:  # the console of Windows has a history of its own
        yield
        return
    path = Path(os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state"), "chronik", "sql_history")
    with suppress(OSError):
        readline.read_history_file(path)
    readline.set_history_length(HISTORY_LINES_MAX)
    readline.set_completer_delims(" \t\n,()\"';")
    readline.set_completer(lambda start, index: _completion(engine, start, index))
    readline.parse_and_bind("bind ^I rl_complete" if "libedit" in (readline.__doc__ or "") else "tab: complete")
    try:
        yield
    finally:
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.touch(0o600)
            readline.write_history_file(path)
        except OSError as error:
            print(f"warning: the history is not saved in {path}: {error.strerror}", file=sys.stderr)


def _completion(engine: Engine, start: str, index: int) -> str | None:
    try:
        found = [topic for topic in engine.topics() if topic.startswith(start)]
    except SqlError:
        return None
    return found[index] if index < len(found) else None
