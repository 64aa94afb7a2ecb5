"""Judges which partitions can be read and written, from the place of their replicas and the state of the nodes. Only for messages. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from typing import NamedTuple

from broker.metadata.image import MetadataImage
from broker.metadata.leaders import LeaderTable

MIN_INSYNC = "min.insync.replicas"


class Placement(NamedTuple):
    """All that decides whether a partition works. Many partitions share one."""

    replicas: frozenset[int]
    behind: frozenset[int]
    has_leader: bool
    min_insync: int


def placements_of(image: MetadataImage, leaders: LeaderTable, default_min_insync: int) -> Counter[Placement]:
    """Count the partitions of each placement. Lost partitions have a problem of their own."""
    seen: Counter[tuple[tuple[int, ...], tuple[int, ...], bool, int]] = Counter()
    for topic in image.topics.values():
        own = topic.configs.get(MIN_INSYNC, "")
        min_insync = int(own) if own.isdecimal() else default_min_insync
        for partition in topic.partitions:
            group = partition.group_id
            if group not in image.lost:
                has_leader = leaders.leader_of(group)[0] != -1
                seen[partition.replicas, tuple(leaders.isr_of(group)), has_leader, min_insync] += 1
    found: Counter[Placement] = Counter()
    for (replicas, isr, has_leader, min_insync), count in seen.items():
        behind = frozenset(replicas).difference(isr) if has_leader and isr else frozenset()
        found[Placement(frozenset(replicas), behind, has_leader, min(min_insync, len(replicas)))] += count
    return found


@dataclass(frozen=True, slots=True)
class Service:
    """The service that clients get now. `silent`: the brokers that do not respond. `full`: those that refuse records for lack of space.

    A write is one with acks=all, the default of most clients.
    """

    placements: Mapping[Placement, int]
    brokers: frozenset[int]
    silent: frozenset[int]
    full: frozenset[int]

    def is_readable(self, one: Placement) -> bool:
        return one.has_leader and len(one.replicas - self.silent) > len(one.replicas) // 2

    def is_writable(self, one: Placement) -> bool:
        return one.has_leader and self._spare_replicas(one) >= 0

    def _may_take_a_few(self, one: Placement) -> bool:
        """A full follower takes records until its journal is full, too. So writes go on for a while if the leader has space."""
        has_leader_with_space = bool(one.replicas - self.silent - self.full)
        return has_leader_with_space and replace(self, full=frozenset()).is_writable(one)

    def _spare_replicas(self, one: Placement) -> int:
        """Return how many more replicas may fail. It is negative if too many have."""
        working = one.replicas - self.silent - self.full
        beyond_majority = len(working) - (len(one.replicas) // 2 + 1)
        beyond_min_insync = len(working - one.behind) - one.min_insync
        return min(beyond_majority, beyond_min_insync)

    def _on(self, nodes: Collection[int]) -> dict[Placement, int]:
        """Return the partitions with a replica on these nodes, or all if no node is given."""
        return {one: count for one, count in self.placements.items() if not nodes or not one.replicas.isdisjoint(nodes)}

    def has_no_spare(self, nodes: Collection[int]) -> bool:
        """Return whether a partition on these nodes has lost replicas, and needs all that are left."""
        out = self.silent | self.full
        return any(self._spare_replicas(one) == 0 and (one.behind or one.replicas & out) for one in self._on(nodes))

    def outage(self, nodes: Collection[int] = ()) -> str:
        """Describe the partitions on these nodes that are out of use. Returns "" if all work."""
        total = sum(self.placements.values())
        if not total:
            return "The cluster takes no writes" if self.full and self.brokers <= self.full else ""
        affected = self._on(nodes)
        unreadable = sum(count for one, count in affected.items() if not self.is_readable(one))
        unwritable = sum(count for one, count in affected.items() if not self.is_writable(one))
        if unreadable == total:
            return "The cluster takes no reads or writes"
        is_gradual = any(self._may_take_a_few(one) for one in affected if not self.is_writable(one))
        writes = "few or no further writes" if is_gradual else "no writes"
        if unwritable == total:
            return f"The cluster takes {writes}" + (f", and {unreadable} of {total} partitions cannot be read" if unreadable else "")
        if unreadable:
            more = f", and {unwritable - unreadable} more take {writes}" if unwritable > unreadable else ""
            return f"{unreadable} of {total} partitions cannot be read or written{more}"
        return f"{unwritable} of {total} partitions take {writes}" if unwritable else ""
