"""Finds out which brokers run right now, before the controller places replicas on them.

A machine that has lost its power closes no connection, so it passes for alive for an election timeout. A partition that needs it for its first
majority would get no leader until it returns, and only a leader can change the members of a group.
"""

from __future__ import annotations

from broker.metadata.operations.controller import sleep
from broker.replicas.group_views import alive_nodes
from raft.driver import Driver

PAUSE_MS_MAX = 20


async def roll_call(driver: Driver, limit_ms: int) -> None:
    """Send heartbeats, and wait until each peer has responded or counts as dead. That usually takes one round trip."""
    clock, asked_ms = driver.clock, driver.clock.now_ms()
    missing = alive_nodes(driver) & driver.peers.keys()
    driver.context.beats_wanted.update(dict.fromkeys(sorted(missing)))
    driver.schedule_turn()
    pause_ms = 1
    while missing and clock.now_ms() < asked_ms + limit_ms:
        await sleep(clock, pause_ms)
        pause_ms = min(2 * pause_ms, PAUSE_MS_MAX)
        missing = frozenset(node for node in missing & alive_nodes(driver) if driver.peers[node].acked_ms < asked_ms)
