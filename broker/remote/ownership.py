"""Keeps the prefix for this cluster, also against copies of its own disks (docs/adr/0093). Loop thread only.

Each owner record has a new token, which is committed to `__meta` first. A node writes a record when it starts, before it uses the bucket, and after
it has stopped doing so. A copy that was taken before any of these does not know the newest token, and so changes nothing in the bucket.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from typing import Protocol

from broker.remote.bucket import BucketError, is_directory
from broker.remote.owner import Owner, read_owner, write_owner
from broker.remote.requests import Requests
from raft.api import Clock
from wal.troubles import UNTIL_CLEARED, Trouble, Troubles

RETRY_MS = 3_000


def _not_owner(action: str) -> Trouble:
    return Trouble("remote_not_owner", f"{action} (docs/operations/backup.md)", after_ms=5_000, expires_ms=UNTIL_CLEARED)


NOT_OWNER = _not_owner("give remote.url another prefix; or, if the other cluster is gone for good, run chronik remote take-over")
FOREIGN = _not_owner(
    "give remote.url another prefix; or, to replace that cluster by its backup, empty all data directories and run "
    "chronik start --restore-from URL --take-over"
)
UNMOUNTED = _not_owner("mount the directory again; or, if its files are gone for good, run chronik remote take-over")


class NotOwner(BucketError):
    """Another cluster may need the objects, or this is not the real prefix. `trouble` has the advice that fits."""

    def __init__(self, reason: str, trouble: Trouble = NOT_OWNER) -> None:
        super().__init__(reason)
        self.trouble = trouble


class Claims(Protocol):
    """The tokens that this cluster has committed to `__meta`."""

    def knows(self, owner: Owner) -> bool:
        """Whether this node's metadata, which may lag, has the token of `owner`."""

    async def successor(self, newest: Owner | None, force: bool) -> Owner:
        """Commit a new token, and return the record that is to follow `newest`. Raises NotOwner with the reason, or another BucketError."""


def needs_record(newest_token: str, *, known: bool, lease_over: bool, seen_token: str) -> bool:
    """Whether a node must write an owner record before it changes the bucket. If the record is refused, the node changes nothing.

    `known`: its metadata has `newest_token`. `seen_token`: the newest one at its last successful check, or "".
    """
    if not known:
        return True  # the leader of `__meta` decides whether a copy wrote it, or this node lags
    if not lease_over:
        return False
    # One record for each lease is enough, whichever node of the cluster writes it.
    checked_before = bool(seen_token)
    another_node_has_renewed = checked_before and newest_token != seen_token
    return not another_node_has_renewed


class Ownership:
    """One per node; implements `OwnerCheck`. `refusal`: why this cluster may not write, or "".

    `_owed`: this node has started or has used the bucket since its last record. It writes another at `_quiet_ms`.
    """

    def __init__(self, requests: Requests, claims: Claims, clock: Clock, troubles: Troubles) -> None:
        self._requests = requests
        self._claims = claims
        self._clock = clock
        self._troubles = troubles
        self._lease_ms = requests.limits.lease_ms
        self._lock = asyncio.Lock()
        self._seen_token = ""
        self._seen_number = 0
        self._trouble = NOT_OWNER
        self._lease_end_ms = 0
        self._owed = True
        self._quiet_ms = 0
        self.retry_ms = 0
        self.refusal = ""

    async def check(self, *, fresh: bool) -> None:
        """Raises BucketError unless this cluster owns the prefix. Makes no request during a lease, unless `fresh`."""
        if fresh or self._clock.now_ms() >= self._lease_end_ms:
            async with self._lock:
                await self._confirm(fresh)
        self._owed = True
        self._quiet_ms = self._clock.now_ms() + self._lease_ms

    async def _confirm(self, fresh: bool) -> None:
        now_ms = self._clock.now_ms()
        if self.refusal and now_ms < self.retry_ms:
            raise NotOwner(self.refusal, self._trouble)
        lease_over = now_ms >= self._lease_end_ms
        if not fresh and not lease_over:
            return  # another check has begun a lease while this one waited for the lock
        newest = await self.newest()
        if newest is None or needs_record(newest.token, known=self._claims.knows(newest), lease_over=lease_over, seen_token=self._seen_token):
            newest = await self._renew(newest)
        self._accept(newest, now_ms + self._lease_ms if lease_over else self._lease_end_ms)

    async def newest(self) -> Owner | None:
        """Read the newest record of the prefix, whoever wrote it."""
        newest = await self._requests.call(partial(read_owner, last_number=self._seen_number))
        self._seen_number = newest.number if newest else 0
        return newest

    def owes_record(self, now_ms: int) -> bool:
        return self._owed and now_ms >= self._quiet_ms

    async def settle(self) -> None:
        """Write a record although nothing waits for one. A failure is not reported: those who need the bucket do that."""
        async with self._lock:
            now_ms = self._clock.now_ms()
            self.retry_ms = now_ms + RETRY_MS
            with suppress(BucketError):
                await self._begin_lease(now_ms, force=False)
                self._owed = now_ms < self._quiet_ms

    async def take_over(self) -> None:
        """Become the owner although a copy of this cluster is. Raises BucketError."""
        async with self._lock:
            await self._begin_lease(self._clock.now_ms(), force=True)

    async def _begin_lease(self, now_ms: int, force: bool) -> None:
        newest = await self.newest()
        self._accept(await self._renew(newest, force), now_ms + self._lease_ms)

    async def _renew(self, newest: Owner | None, force: bool = False) -> Owner:
        """Return a record of this cluster that is newer than `newest`."""
        while True:
            begins_history = newest is None or not self._claims.knows(newest)
            try:
                own = await self._claims.successor(newest, force)
            except NotOwner as reason:
                if newest is None:
                    newest = await self.newest()
                    if newest is not None:
                        continue  # another node has written the first record meanwhile
                self._refuse(reason)
                raise NotOwner(self.refusal, self._trouble) from reason
            newest = await self._requests.call(partial(write_owner, owner=own))
            if begins_history and is_directory(self._requests.url):
                continue  # the second claim tells `__meta` that there is a record, so an empty directory is a lost mount from then on
            if self._claims.knows(newest):
                return newest

    def _accept(self, newest: Owner, lease_end_ms: int) -> None:
        self._seen_token = newest.token
        self._lease_end_ms = lease_end_ms
        self.refusal = ""
        self._troubles.clear(self._trouble)

    def _refuse(self, reason: NotOwner) -> None:
        if reason.trouble is not self._trouble:
            self._troubles.clear(self._trouble)
        self._trouble = reason.trouble
        self._seen_token = ""
        self._lease_end_ms = 0
        self.retry_ms = self._clock.now_ms() + RETRY_MS
        self.refusal = f"nothing is written to {self._requests.url}: {reason}"
        self._troubles.report(self._trouble, self.refusal)


class Deputy:
    """Implements `OwnerCheck` for uploads that the controller has ordered under its own lease. It reads the owner record, and writes none.

    Otherwise all nodes of a backup round would claim the prefix at once, and a node that sees an empty directory would begin a new history.
    """

    def __init__(self, requests: Requests, claims: Claims, clock: Clock, ownership: Ownership) -> None:
        self._requests = requests
        self._claims = claims
        self._clock = clock
        self._ownership = ownership
        self._lock = asyncio.Lock()
        self._valid_until_ms = 0

    async def check(self, *, fresh: bool) -> None:
        async with self._lock:
            now_ms = self._clock.now_ms()
            if not fresh and now_ms < self._valid_until_ms:
                return
            newest = await self._ownership.newest()
            if newest is None:
                raise BucketError(f"this node finds no owner record in {self._requests.url}; remote.url must be the same storage on all nodes")
            if not self._claims.knows(newest):
                await self._ownership.check(fresh=True)  # the leader of `__meta` decides whether a copy wrote it, or this node lags
            self._valid_until_ms = now_ms + self._requests.limits.lease_ms
