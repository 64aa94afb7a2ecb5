"""Shows in the log and in health that an HTTP service answers 503. For the node and for its gateway process."""

from __future__ import annotations

import asyncio
import logging
from functools import lru_cache

from wal.troubles import Trouble

log = logging.getLogger("chronik_server")

LOG_SECONDS = 10
REFUSING = Trouble("http_refused", "find the clients that send so many requests, or read the log of that node", after_ms=5_000)


def report_refusal(service: str, why: str) -> None:
    """The two make a sentence: "the console", "is busy"."""
    _report(service, why, asyncio.get_running_loop().time() // LOG_SECONDS)


@lru_cache(maxsize=16)
def _report(service: str, why: str, _period: float) -> None:
    """The cache makes it one report per period."""
    text = f"{service} {why}, and refuses requests with 503"
    log.error("%s", text, extra=REFUSING.logged(text, service))
