"""Shows in health that the log keeps getting errors. It covers retried work that reports no trouble of its own, and faults that nobody foresaw."""

from __future__ import annotations

import logging
from pathlib import PurePath
from typing import Protocol

from wal.troubles import Trouble

REPEATED = Trouble("repeated_errors", "read the errors in the log of that node", after_ms=30_000, expires_ms=90_000)
"""Periodic work that has failed is retried after a minute."""
IN_HEALTH = {"in_health": True}
"""This is the `extra` of an error that health shows already. It must not outlast its problem there."""


class Reports(Protocol):
    """The node's `Troubles`, or the way to them from the gateway process."""

    def report(self, kind: Trouble, reason: str, subject: str = "") -> None: ...


class ErrorWatch(logging.Handler):
    """Names the place and not the message, because more people may read health than the log."""

    def __init__(self, troubles: Reports) -> None:
        super().__init__(logging.ERROR)
        self._troubles = troubles

    def emit(self, record: logging.LogRecord) -> None:
        if (trouble := getattr(record, "trouble", None)) is not None:  # see `Trouble.logged`
            self._troubles.report(*trouble)
            return
        if getattr(record, "in_health", False):
            return
        place = "/".join(PurePath(record.pathname).parts[-2:])
        self._troubles.report(REPEATED, f"some work keeps failing: {record.name} logs errors again and again ({place})", f"{place}:{record.lineno}")
