"""Keeps the last log lines of this process in memory, for `chronik collect-diagnostics`."""

from __future__ import annotations

import logging
from collections import deque

LINES_MAX = 2_000


class RecentLog(logging.Handler):
    """Lines have the format of the log."""

    def __init__(self) -> None:
        super().__init__()
        self.lines: deque[str] = deque(maxlen=LINES_MAX)

    def emit(self, record: logging.LogRecord) -> None:
        self.lines.append(self.format(record))


def recent_lines() -> list[str]:
    """The lines of the handler that logging was configured with; none if there is no such handler."""
    return [line for handler in logging.getLogger().handlers if isinstance(handler, RecentLog) for line in handler.lines]
