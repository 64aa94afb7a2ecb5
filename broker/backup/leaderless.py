"""Measures how long backups have missed the leaders of partitions. Pure."""

from __future__ import annotations

from collections.abc import Callable, Set


class LeaderlessTimes:
    """The times outlast this node's terms as the controller, so that elections cannot make backups wait for ever."""

    def __init__(self) -> None:
        self._since_ms: dict[bytes, int] = {}

    def note_cut(self, missing: Set[bytes], now_ms: int) -> dict[bytes, int]:
        """Return for how long each of the partitions that a cut lacks has had no leader."""
        self._since_ms = {group: self._since_ms.get(group, now_ms) for group in missing}
        return {group: now_ms - since_ms for group, since_ms in self._since_ms.items()}

    def keep_only(self, is_leaderless: Callable[[bytes], bool]) -> None:
        """Forget the partitions that have a leader again. A node that makes no cuts must call this."""
        self._since_ms = {group: since_ms for group, since_ms in self._since_ms.items() if is_leaderless(group)}
