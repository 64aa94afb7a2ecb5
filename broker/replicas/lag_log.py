"""Log lines about followers that are far behind their leader, in entries or in time."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import NamedTuple

from raft.core.core import Role
from raft.core.replica_id import node_of
from raft.driver import Driver
from raft.group import RaftGroup
from wal.entry import GroupId

log = logging.getLogger("chronik_cluster")

LAG_WARNING_ENTRIES = 10_000


class LagWarnings:
    """Logs a warning, once, when a follower is LAG_WARNING_ENTRIES behind its leader."""

    __slots__ = ("_driver", "_warned")

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._warned: dict[GroupId, set[int]] = {}  # replicas that were logged

    def run(self, groups: Iterable[RaftGroup]) -> None:
        """Check those groups that this node leads."""
        if self._warned:
            self._warned = {group_id: replicas for group_id, replicas in self._warned.items() if group_id in self._driver.groups}
        for group in groups:
            before = self._warned.pop(group.group_id, set())
            if group.core.role != Role.LEADER:
                continue
            last, limit = group.log.last_index, LAG_WARNING_ENTRIES // 2 if before else LAG_WARNING_ENTRIES
            behind = [
                (replica, last - progress.match_index) for replica, progress in group.core.progress.items() if last - progress.match_index >= limit
            ]
            for replica, entries in behind:
                if entries >= LAG_WARNING_ENTRIES and replica not in before:
                    log.warning("Follower node %d is %d entries behind leader (%s)", node_of(replica), entries, group.name)
            warned = {replica for replica, entries in behind if entries >= LAG_WARNING_ENTRIES or replica in before}
            if warned:
                self._warned[group.group_id] = warned


class _Lack(NamedTuple):
    """A follower has lacked the entry `entry_index` at least since `since_ms`."""

    entry_index: int
    since_ms: int


class LagTimes:
    """Logs when a node begins to lack entries that are older than a threshold, and when that ends: once for the node, not for each partition.

    Learners do not count, because they begin with nothing. `_late`: by node, the groups in which it is beyond the threshold.
    """

    __slots__ = ("_driver", "_lacks", "_late")

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._lacks: dict[GroupId, dict[int, _Lack]] = {}  # by replica
        self._late: dict[int, set[GroupId]] = {}

    def run(self, groups: Iterable[RaftGroup], now_ms: int, threshold_ms: int) -> None:
        """Check those groups that this node leads."""
        for group in groups:
            for late in self._late.values():
                late.discard(group.group_id)
            for replica, lack in self._update(group, now_ms).items():
                if now_ms - lack.since_ms > threshold_ms:
                    self._note_late(node_of(replica), group, threshold_ms)
        for group_id in [one for one in self._lacks if one not in self._driver.groups]:
            del self._lacks[group_id]
            for late in self._late.values():
                late.discard(group_id)
        for node in [node for node, late in self._late.items() if not late]:
            del self._late[node]
            log.info("Node %d no longer lags in the groups that this node leads", node)

    def _update(self, group: RaftGroup, now_ms: int) -> dict[int, _Lack]:
        before, lacks = self._lacks.pop(group.group_id, {}), {}
        core, last = group.core, group.log.last_index
        for progress in core.peers if core.role == Role.LEADER else ():
            if progress.match_index < last and progress.replica in core.membership.voters:
                known = before.get(progress.replica)
                lacks[progress.replica] = known if known is not None and progress.match_index < known.entry_index else _Lack(last, now_ms)
        if lacks:
            self._lacks[group.group_id] = lacks
        return lacks

    def _note_late(self, node: int, group: RaftGroup, threshold_ms: int) -> None:
        if node not in self._late:
            text = "Replication lag exceeds threshold (%g seconds): node %d lacks older entries of %s; see chronik replication-status"
            log.warning(text, threshold_ms / 1000, node, group.name)
        self._late.setdefault(node, set()).add(group.group_id)
