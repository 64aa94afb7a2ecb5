"""In-sync replicas: the leader, and voters that respond and had everything of its log within replica.lag.time.max.ms."""

from __future__ import annotations

from typing import Final

from raft.api import Group, ReplicaStatus

_KEEP_MS: Final = 100


class InSyncReplicas:
    """Number of in-sync replicas. Counted at most every 100 ms, unless there were too few and a replica has made progress."""

    __slots__ = ("_count", "_counted_at_ms", "_lag_time_max_ms", "_progressed")

    def __init__(self) -> None:
        self._count = 0
        self._counted_at_ms = -1
        self._lag_time_max_ms = -1
        self._progressed = False

    def invalidate(self) -> None:
        self._counted_at_ms = -1

    def note_progress(self) -> None:
        self._progressed = True

    def count(self, group: Group, now_ms: int, lag_time_max_ms: int, wanted: int) -> int:
        is_old = self._counted_at_ms < 0 or now_ms - self._counted_at_ms > _KEEP_MS or lag_time_max_ms != self._lag_time_max_ms
        may_be_enough_now = self._progressed and self._count < wanted
        if is_old or may_be_enough_now:
            self._count = len(members(group, now_ms, lag_time_max_ms))
            self._counted_at_ms = now_ms
            self._lag_time_max_ms = lag_time_max_ms
            self._progressed = False
        return self._count


def members(group: Group, now_ms: int, lag_time_max_ms: int) -> list[int]:
    """Return the in-sync broker ids, leader first. A leader that is being removed, and is no longer a voter, is not included."""
    replicas = group.replicas()
    end = group.log.last_index
    found = [group.leader] if _leader_votes(group, replicas) else []
    for replica in replicas:
        caught_up = replica.match_index >= end or (replica.at_end_ms >= 0 and now_ms - replica.at_end_ms <= lag_time_max_ms)
        if replica.voter and replica.node != group.leader and caught_up and replica.responds:
            found.append(replica.node)
    return found


def stored_on(group: Group, index: int) -> int:
    """Return how many voters have flushed the entry `index`."""
    replicas = group.replicas()
    count = 1 if _leader_votes(group, replicas) and group.log.flushed_index >= index else 0
    return count + sum(1 for replica in replicas if replica.voter and replica.node != group.leader and replica.match_index >= index)


def _leader_votes(group: Group, replicas: list[ReplicaStatus]) -> bool:
    for replica in replicas:
        if replica.node == group.leader:
            return replica.voter
    return True
