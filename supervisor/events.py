"""Events in the life of the workers. Each is logged, and the newest are kept for `GET /events`."""

from __future__ import annotations

import logging
from collections import Counter, deque
from datetime import UTC, datetime
from typing import Any, Literal

log = logging.getLogger("chronik_server")

Kind = Literal["started", "ready", "exit", "error", "restart", "scaled"]
KEPT_MAX = 1000


def timestamp() -> str:
    return datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


class Events:
    def __init__(self) -> None:
        self.recent: deque[dict[str, Any]] = deque(maxlen=KEPT_MAX)
        self.counts: Counter[Kind] = Counter()
        self.last: dict[Kind, dict[str, Any]] = {}

    def add(self, kind: Kind, message: str, **details: object) -> None:
        log.log(logging.ERROR if kind == "error" else logging.INFO, "%s", message)
        self.counts[kind] += 1
        self.last[kind] = {"id": self.counts.total(), "time": timestamp(), "event": kind, "message": message, **details}
        self.recent.append(self.last[kind])
