"""Logs why the offset commits of consumer groups fail."""

from __future__ import annotations

import logging

from broker.network.request import Request
from chronik._base.correlation import correlated
from chronik._kafka.errors import ErrorCode

log = logging.getLogger("chronik_server")

QUIET_MS = 600_000
"""A group that has not had an error for so long is logged again when it returns."""
KNOWN_MAX = 100
NAME_CHARACTERS_MAX = 200

_REBALANCED = "the member has missed a rebalance, and must join again"
_WHY = {
    ErrorCode.NOT_COORDINATOR: "another broker coordinates the group",
    ErrorCode.COORDINATOR_NOT_AVAILABLE: "Consumer group coordinator not found",
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS: "the coordinator is changing",
    ErrorCode.REBALANCE_IN_PROGRESS: "the group is rebalancing",
    ErrorCode.ILLEGAL_GENERATION: _REBALANCED,
    ErrorCode.UNKNOWN_MEMBER_ID: _REBALANCED,
}


class CommitFailures:
    """Writes one line when a group begins to get an error, however often its members repeat their commits.

    `_last_ms`: when each group last got each error, the oldest first. While KNOWN_MAX of them go on, further ones are not logged.
    """

    def __init__(self) -> None:
        self._last_ms: dict[tuple[str, ErrorCode], int] = {}

    def note(self, now_ms: int, request: Request, group_id: str, code: ErrorCode) -> None:
        self._forget_before(now_ms - QUIET_MS)
        name = group_id[:NAME_CHARACTERS_MAX]
        is_new = self._last_ms.pop((name, code), None) is None
        if len(self._last_ms) >= KNOWN_MAX:
            return
        self._last_ms[name, code] = now_ms
        if not is_new:
            return
        why = f" ({_WHY[code]})" if code in _WHY else ""
        with correlated(request.log_id()):
            log.warning("OffsetCommit failed: %s for group %r%s; if it lasts, see docs/operations/offset-commits.md", code.name, name, why)
        if len(self._last_ms) == KNOWN_MAX:
            log.warning("Commits fail for %d groups or reasons; further ones are not logged while that lasts", KNOWN_MAX)

    def _forget_before(self, oldest_ms: int) -> None:
        while self._last_ms:
            first = next(iter(self._last_ms))
            if self._last_ms[first] > oldest_ms:
                return
            del self._last_ms[first]
