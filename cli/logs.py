"""Logging to stderr: text lines `TIME [LEVEL] text`, or JSON. Under journald, priorities replace the time.

Control characters in a message are escaped and long messages are cut, so that a client's text can neither forge a line, nor command a terminal, nor
fill the disk.
"""

from __future__ import annotations

import json
import logging
import os
import sys
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import TextIO

from broker.io.log_levels import CLUSTER, RAFT, SERVER, TARGETS, TRACE, parse_levels, set_levels
from broker.io.recent_log import RecentLog
from chronik._base.correlation import current_id
from chronik._base.terminal import JSON, LINES, ONE_LINE

__all__ = ["CLUSTER", "RAFT", "SERVER", "TARGETS", "TRACE", "configure", "logger", "parse_levels"]

_NAMES = {TRACE: "TRACE", logging.DEBUG: "DEBUG", logging.INFO: "INFO", logging.WARNING: "WARN", logging.ERROR: "ERROR", logging.CRITICAL: "ERROR"}
_PRIORITIES = {TRACE: 7, logging.DEBUG: 7, logging.INFO: 6, logging.WARNING: 4, logging.ERROR: 3, logging.CRITICAL: 2}
_LIBRARY_LEVEL = logging.WARNING
_CHARACTERS_MAX = 4_000


def _message(record: logging.LogRecord) -> str:
    """The message, cut when it is long."""
    text = record.getMessage()
    return text if len(text) <= _CHARACTERS_MAX else f"{text[:_CHARACTERS_MAX]}… ({len(text)} characters)"


class _Formatter(logging.Formatter):
    """One line per record, followed by the traceback, if any."""

    def __init__(self, timestamps: bool, journal: bool, worker: str = "") -> None:
        super().__init__()
        self._worker = worker
        self._timestamps = timestamps
        self._journal = journal

    def format(self, record: logging.LogRecord) -> str:
        message = _message(record).translate(ONE_LINE)
        line = f"[{_NAMES.get(record.levelno, 'INFO')}] {self._worker}{message}"
        if id_ := current_id():
            line = f"{line} [correlation_id={id_}]"
        if self._journal:  # journald adds the time
            line = f"<{_PRIORITIES.get(record.levelno, 6)}>{line}"
        elif self._timestamps:
            line = f"{_utc(record)} {line}"
        return f"{line}\n{self.formatException(record.exc_info).translate(LINES)}" if record.exc_info else line


class _JsonFormatter(logging.Formatter):
    """One JSON object per line: time, level, target, message and, if any, worker, correlation_id and exception."""

    def __init__(self, worker: int) -> None:
        super().__init__()
        self._worker = worker

    def format(self, record: logging.LogRecord) -> str:
        level = _NAMES.get(record.levelno, "INFO")
        content: dict[str, str | int] = {"time": _utc(record), "level": level, "target": record.name, "message": _message(record)}
        if self._worker >= 0:
            content["worker"] = self._worker
        if id_ := current_id():
            content["correlation_id"] = id_
        if record.exc_info:
            content["exception"] = self.formatException(record.exc_info)
        return json.dumps(content, ensure_ascii=False).translate(JSON)


def _utc(record: logging.LogRecord) -> str:
    return datetime.fromtimestamp(record.created, UTC).strftime("%Y-%m-%dT%H:%M:%S.") + f"{int(record.msecs):03d}Z"


def writes_to_journal(stream: TextIO, env: Mapping[str, str]) -> bool:
    """Whether `stream` is connected to journald. JOURNAL_STREAM alone does not prove it: child processes with other output inherit the variable."""
    device, _, inode = env.get("JOURNAL_STREAM", "").partition(":")
    try:
        found = os.fstat(stream.fileno())
    except OSError, ValueError:
        return False
    return (device, inode) == (str(found.st_dev), str(found.st_ino))


def configure(
    levels: str, style: str = "text", timestamps: bool = True, stream: TextIO | None = None, env: Mapping[str, str] = os.environ, worker: int = -1
) -> None:
    """Configure logging for the process. `levels`: see `parse_levels`; `style`: text or json; `worker`: its number, if it is one of several that
    write to the same log. Raises ValueError for wrong `levels`."""
    parsed = parse_levels(levels)
    stream = stream or sys.stderr
    handler = logging.StreamHandler(stream)
    label = f"worker {worker}: " if worker >= 0 else ""
    handler.setFormatter(_JsonFormatter(worker) if style == "json" else _Formatter(timestamps, writes_to_journal(stream, env), label))
    for number, name in _NAMES.items():
        logging.addLevelName(number, name)
    logging.raiseExceptions = False  # a closed stderr must not stop the node
    root = logging.getLogger()
    recent = RecentLog()
    recent.setFormatter(_Formatter(timestamps=True, journal=False))
    root.handlers[:] = [handler, recent]
    parsed.setdefault("", logging.INFO)
    root.setLevel(max(parsed[""], _LIBRARY_LEVEL))
    set_levels(parsed)


def logger(target: str) -> logging.Logger:
    """The logger of one of the targets."""
    return logging.getLogger(target)
