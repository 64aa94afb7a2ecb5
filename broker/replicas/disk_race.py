"""Compares the disk of this node with those of its followers: appends an empty entry, and sees who stores it first.

Followers need nothing but Raft for this. Their times include the network and both event loops, so every doubt counts in favour of this node.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from broker.replicas.limping import FACTOR, successors
from raft.core.leader import new_entry
from raft.core.replica_id import node_of
from raft.driver import Driver
from raft.group import RaftGroup
from wal.entry import EntryKind

SLOW_MS = 50
"""A disk that stores an entry sooner is never slow."""
RACE_MS_MIN, RACE_MS_MAX = 100, 4_000
POLL_S = 0.005


class Result(NamedTuple):
    """`own_ms`: this node has needed at least so long. `winners`: the times of the much faster nodes; empty unless they are a majority of a group."""

    own_ms: int
    winners: dict[int, int]


def choose_groups(groups: Iterable[RaftGroup], peers: Collection[int]) -> list[RaftGroup]:
    """Return a few groups that together reach every peer that could take over any group."""
    chosen: list[RaftGroup] = []
    missing = set(peers)
    for group in groups:
        if not missing:
            break
        if group.serving and (reached := missing.intersection(successors(group, peers))):
            chosen.append(group)
            missing -= reached
    return chosen


async def race(groups: Sequence[RaftGroup], driver: Driver) -> Result:
    """Run one race in `groups`, which this node leads."""
    clock, entries = driver.clock, []
    for group in groups:
        if group.core.propose((new_entry(EntryKind.NOOP, b"", 0),)):
            entries.append((group, group.term, group.log.last_index))
            group.touch()
    start_ms, own_ms = clock.now_ms(), 0
    stored_ms: dict[int, int] = {}
    while True:
        await asyncio.sleep(POLL_S)
        elapsed_ms = clock.now_ms() - start_ms
        entries = [(group, term, index) for group, term, index in entries if group.serving and group.term == term]
        for group, _, index in entries:
            for progress in group.core.peers:
                if progress.match_index >= index:
                    stored_ms.setdefault(node_of(progress.replica), elapsed_ms)
        waiting = any(group.log.flushed_index < index for group, _, index in entries)
        if waiting:
            own_ms = elapsed_ms
        if elapsed_ms < RACE_MS_MIN:
            continue
        slowest_ms = max(own_ms, driver.flushing.running_ms) if waiting else own_ms
        winners = {node: ms for node, ms in stored_ms.items() if slowest_ms >= max(SLOW_MS, FACTOR * ms)}
        if any(successors(group, winners) for group, _, _ in entries):
            return Result(own_ms, winners)
        if not waiting or elapsed_ms >= RACE_MS_MAX:
            return Result(own_ms, {})
