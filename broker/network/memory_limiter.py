"""Limits the memory of client connections while the node's memory budget is short.

At once, connections that hold more than their share are not read (`Connection.update_memory`). After GRACE_TICKS, connections whose clients neither
read their responses nor complete a request are closed, the largest first, until the budget is no longer short. So are those that hold memory in or
behind a request that waits for long: clients choose that time. A connection is never closed because its Produce requests are not answered yet.
"""

from __future__ import annotations

import logging

from broker.memory import MemoryBudget
from broker.network import blocked_by
from broker.network.connection import Connection
from broker.network.request import PRODUCE_KEY
from raft.api import Clock

log = logging.getLogger("chronik_server")

TICK_MS = 1_000
RESUME_MS = 20
"""Interval in which incomplete requests look for room. They may keep the budget short themselves, so that no change wakes them."""
GRACE_TICKS = 3
SLOWEST_SHARE = 32
"""A client that reads or sends less than 1/32 of the held bytes per tick counts as stuck."""
WAITING_TICKS = 5
"""A connection that waits for a response counts as stuck only after so many ticks."""
SHARE_BYTES_MIN = 16 * 1024
MIB = 1024 * 1024


class MemoryLimiter:
    """Use: call `changed` when the budget becomes short or recovers. Invariant: one timer is set while `_watching`, one while `_resuming`."""

    __slots__ = ("_budget", "_clock", "_connections", "_moved", "_resuming", "_ticks", "_used_bytes", "_watching")

    def __init__(self, budget: MemoryBudget, connections: set[Connection], clock: Clock) -> None:
        self._budget = budget
        self._connections = connections
        self._clock = clock
        self._watching = self._resuming = False
        self._ticks = 0
        self._used_bytes = 0  # when incomplete requests last looked for room
        self._moved: dict[Connection, tuple[int, int, bool]] = {}  # at the last tick: position, ticks without progress, `queued`

    @property
    def share_bytes(self) -> int:
        """Memory that one connection may hold while the budget is short: an equal part of the last quarter of the budget."""
        return max((self._budget.limit_bytes - self._budget.short_bytes) // max(len(self._connections), 1), SHARE_BYTES_MIN)

    def changed(self, short: bool) -> None:
        """The budget became short or recovered."""
        if short and not self._resuming:
            self._resuming = True
            self._clock.call_later(RESUME_MS, self._resume_frames)
        if short and not self._watching:
            self._watching = True
            self._ticks = 0
            self._clock.call_later(TICK_MS, self._tick)
        elif not short:
            self._clock.call_soon(self._update_connections)

    def _update_connections(self) -> None:
        for connection in list(self._connections):
            connection.update_memory()

    def _resume_frames(self) -> None:
        self._resuming = self._budget.short
        if self._resuming:
            self._clock.call_later(RESUME_MS, self._resume_frames)
        if self._budget.used_bytes != self._used_bytes:
            self._used_bytes = self._budget.used_bytes
            for connection in [one for one in self._connections if one.blocked & blocked_by.MEMORY and one.partial_frame_bytes]:
                connection.update_memory()

    def _tick(self) -> None:
        budget = self._budget
        try:
            self._update_connections()
        finally:
            self._watching = budget.short
            if budget.short:
                self._clock.call_later(TICK_MS, self._tick)
        if not budget.short:
            self._moved.clear()
            if budget.lasting:
                budget.lasting = False
                log.info("memory budget: %d of %d MiB used; reading from all connections again", budget.used_bytes // MIB, budget.limit_bytes // MIB)
            return
        self._ticks += 1
        if not budget.lasting:
            budget.lasting = True
            by_account = ", ".join(f"{name} {account.used_bytes // MIB}" for name, account in budget.accounts.items())
            log.warning(
                "memory budget: %d of %d MiB used (%s); not reading from connections that hold more than %d KiB. "
                "If this lasts, give the node more memory (queued.max.request.bytes)",
                budget.used_bytes // MIB,
                budget.limit_bytes // MIB,
                by_account,
                self.share_bytes // 1024,
            )
        self._close_stuck()

    def _close_stuck(self) -> None:
        before, self._moved = self._moved, {}
        share = self.share_bytes
        stuck: list[tuple[int, Connection]] = []
        for connection in self._connections:
            unread, incomplete, sent, read = connection.waits_for_client()
            waits = connection.blocked & blocked_by.EXCLUSIVE
            delays = waits or _is_held_up_by_responses(connection, unread)
            held = _held_by_choice(connection) if delays else unread + incomplete
            if held <= share:
                if connection.waiting_bytes > share and connection in before:
                    self._moved[connection] = before[connection]  # this node holds it up now, which does not excuse the time before
                continue
            queued = bool(delays) and connection.waiting_bytes + incomplete > max(share, unread)
            position = sent if queued else sent + read  # responses release nothing of what waits behind them
            last, still, was_queued = before.get(connection, (position, -1, queued))
            still = still + 1 if queued == was_queued and abs(position - last) < held // SLOWEST_SHARE else 0
            self._moved[connection] = position, still, queued
            if not waits and connection.blocked & (blocked_by.PRESSURE | blocked_by.IN_FLIGHT | blocked_by.PIPELINED) and incomplete > unread:
                continue  # the client cannot send the rest now
            if still >= (WAITING_TICKS if delays and (queued or unread <= share) else 1):
                stuck.append((held, connection))
        if self._ticks <= GRACE_TICKS:
            return
        too_much = self._budget.used_bytes - self._budget.mark_bytes
        for held, connection in sorted(stuck, key=_size, reverse=True):
            if too_much <= 0:
                return
            too_much -= held
            why = "does not read its responses, does not complete its request, or has sent one that waits for long"
            connection.abort(f"the memory budget is short, and this client holds {held} bytes: it {why}")


def _is_held_up_by_responses(connection: Connection, unread: int) -> bool:
    """Whether the next request waits until the client has read its responses, or did so until this tick."""
    if not connection.blocked:
        return connection.waiting_bytes > 0
    return bool(unread and connection.blocked & (blocked_by.WRITE | blocked_by.MEMORY))


def _held_by_choice(connection: Connection) -> int:
    """All memory of the connection except its unanswered Produce requests, which wait for this node."""
    return connection.held_bytes - sum(request.size for request in connection.slots if request.route.key == PRODUCE_KEY and not request.done)


def _size(item: tuple[int, Connection]) -> int:
    return item[0]
