"""Transfers leaderships to nodes with free space while the disk of this node is full, so that producers need not wait for it.

This node remains a follower. Loop thread only; requests to other nodes are tasks.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from functools import partial

from broker.io.links import Links
from broker.io.tasks import OneAtATime, Tasks
from broker.metadata.leaders import LeaderTable
from broker.replicas.group_views import alive_nodes, view_of
from broker.replicas.leadership import Leadership, transfer_all
from raft.core.replica_id import node_of
from raft.driver import Driver
from raft.group import RaftGroup
from wal.api import WalStore
from wal.entry import META_GROUP

log = logging.getLogger("chronik_cluster")

METHOD_HAS_ROOM = "disk.has_room"
CALL_TIMEOUT_MS = 2_000
RETRY_MS = 5_000
_YES, _NO = b"1", b""


class FullDisk:
    """One per node. The leadership of `__meta` stays: its few entries always have room."""

    __slots__ = ("_driver", "_leaders", "_leadership", "_links", "_next_ms", "_store", "_transfer")

    def __init__(self, store: WalStore, driver: Driver, leaders: LeaderTable, leadership: Leadership, links: Links, tasks: Tasks) -> None:
        self._store = store
        self._driver = driver
        self._leaders = leaders
        self._leadership = leadership
        self._links = links
        self._transfer = OneAtATime(tasks.spawn)
        self._next_ms = 0

    async def serve_has_room(self, _sender: int, _payload: bytes) -> bytes:
        """Serves METHOD_HAS_ROOM: whether this node can accept records."""
        return _NO if self._store.disk_full else _YES

    def run(self, now_ms: int) -> None:
        """Called about twice a second."""
        if not self._store.disk_full or self._transfer.is_running() or now_ms < self._next_ms:
            return
        led = [group for group_id, group in self._driver.groups.items() if group_id != META_GROUP and group.serving]
        if led:
            self._next_ms = now_ms + RETRY_MS
            self._transfer.maybe_start(partial(self._hand_over, led))

    async def _hand_over(self, led: Sequence[RaftGroup]) -> None:
        others = sorted(alive_nodes(self._driver) - {self._driver.identity.node})
        answers = await asyncio.gather(*map(self._has_room, others))
        targets = {node for node, has_room in zip(others, answers, strict=True) if has_room}

        def with_room(group: RaftGroup) -> int | None:
            view = view_of(group)
            fit = sorted(targets & {node_of(replica) for replica in view.caught_up & view.voters})
            return fit[group.log.partition % len(fit)] if fit and self._store.disk_full else None

        moved = await transfer_all(led, with_room) if targets else []
        if moved:
            log.warning("the disk is full: transferring %d leaderships to nodes with free space", len(moved))
            await self._leadership.hold(moved, self._leaders.leader_of(META_GROUP)[0])

    async def _has_room(self, node: int) -> bool:
        try:
            return await self._links.call(node, METHOD_HAS_ROOM, b"", CALL_TIMEOUT_MS) == _YES
        except OSError as error:
            log.debug("node %d did not say whether it has free space: %s", node, error)
            return False
