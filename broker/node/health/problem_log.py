"""Logs the problems that `/health` shows, once each, and when all of them are over."""

from __future__ import annotations

import logging
from collections.abc import Iterable

from broker.node.health.error_watch import IN_HEALTH
from broker.node.health.problems import UNHEALTHY, Problem

log = logging.getLogger("chronik_server")

LASTING_MS = 2_000
"""Elections take less; they have log lines of their own."""
AT_ONCE = frozenset({"disk_full"})
LOGGED_ELSEWHERE = frozenset(
    {"joining", "catching_up", "stopping", "failed", "quarantined", "loop_stalled", "memory_short", "node_unreachable", "port_closed"}
)


class ProblemLog:
    """One per node. Problems that other nodes report about themselves are in their logs."""

    def __init__(self, node_id: int) -> None:
        self._node_id = node_id
        self._since_ms: dict[str, int] = {}
        self._logged: set[str] = set()

    def note(self, now_ms: int, problems: Iterable[Problem]) -> None:
        """Called about twice a second with all problems."""
        found = {one.code: one for one in problems if one.node_id in (None, self._node_id) and one.code not in LOGGED_ELSEWHERE}
        self._since_ms = {code: self._since_ms.get(code, now_ms) for code in found}
        for code, problem in found.items():
            if code not in self._logged and (code in AT_ONCE or now_ms - self._since_ms[code] >= LASTING_MS):
                self._logged.add(code)
                level = logging.ERROR if problem.severity == UNHEALTHY else logging.WARNING
                log.log(level, "%s; %s", problem.reason, problem.action, extra=IN_HEALTH)
        over, self._logged = self._logged - found.keys(), self._logged & found.keys()
        if over and not found:  # one problem may end because a worse one replaces it
            log.info("healthy again: %s", ", ".join(sorted(over)).replace("_", " "))
