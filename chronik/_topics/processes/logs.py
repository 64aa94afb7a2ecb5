"""Sets up the log of `chronik run`. Values and exceptions come from users, so their control characters are shown as text."""

from __future__ import annotations

import logging

from chronik._base.terminal import LINES

FORMAT = "%(asctime)s %(levelname)s %(name)s: %(message)s"

log = logging.getLogger("chronik")


class _EscapingFormatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        return super().format(record).translate(LINES)


def set_up_log(level: str | int) -> None:
    """Log to standard error, unless the application has set up the root logger."""
    if log.hasHandlers():
        log.addFilter(_escape)
    handler = logging.StreamHandler()
    handler.setFormatter(_EscapingFormatter(FORMAT))
    logging.basicConfig(level=level, handlers=[handler])


def _escape(record: logging.LogRecord) -> bool:
    """Prepare a record for the application's handlers. One without control characters stays as it is."""
    message = record.getMessage()
    shown = message.translate(LINES)
    if shown != message:
        record.msg = shown
        record.args = ()
    if record.exc_info:
        trace = logging.Formatter().formatException(record.exc_info)
        shown = trace.translate(LINES)
        if shown != trace:
            record.exc_text = shown
    return True
