"""Keeps remote.url for this cluster, also against copies of its own disks (docs/adr/0093). Loop thread only.

Each owner record has a new token, which is committed to `__meta` first. A node writes a record when it starts, before it uses the bucket, and after
it has stopped doing so. A copy that was taken before any of these does not know the newest token, and so changes nothing in the bucket.
"""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress
from functools import partial
from pathlib import Path

from broker.metadata.levels import RELEASE_0_3, is_finalized
from broker.metadata.operations.controller import INTERNAL_TIMEOUT_MS
from broker.metadata.operations.prefixes import ClaimPrefix, origin_of, places_of
from broker.node.parts.base import NodeBase
from broker.remote.bucket import BucketError
from broker.remote.owner import Owner, read_owner, write_owner
from broker.tiering.store import Store
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.core.cluster_id import is_recovery_of
from wal.troubles import UNTIL_CLEARED, Trouble

NOT_OWNER = Trouble(
    "remote_not_owner",
    "give remote.url another prefix; or, if the other cluster is gone for good, run kraft-ctl remote take-over (docs/operations/backup.md)",
    after_ms=5_000,
    expires_ms=UNTIL_CLEARED,
)
LEASE_MS = 30_000
RETRY_MS = 3_000


class NotOwner(BucketError):
    """Another cluster may need the objects."""


def identity_of(directory: str) -> str:
    """The same in every container that mounts the directory, or "" if unknown. A disk's image keeps the inodes, so the boot counts too."""
    try:
        found = os.stat(directory)
        return f"{Path('/proc/sys/kernel/random/boot_id').read_text().strip()} {found.st_dev} {found.st_ino}"
    except OSError:
        return ""


class Prefix:
    """`_owed`: this node has started or has used the bucket since its last record. It writes another at `_quiet_ms`."""

    def __init__(self, base: NodeBase, store: Store) -> None:
        self._base, self._store = base, store
        self._directory = identity_of(base.directory)
        self._lock = asyncio.Lock()
        self._seen = ""
        self._valid_until_ms = self._retry_ms = self._quiet_ms = 0
        self._refusal = ""
        self._owed = True
        self._busy = False
        self._accepted: tuple[object, object] = None, None

    async def check(self, fresh: bool) -> None:
        """Call this before a write, and with `fresh` before a deletion. Raises BucketError unless this cluster owns the prefix."""
        if fresh or self._base.clock.now_ms() >= self._valid_until_ms:
            async with self._lock:
                await self._confirm(fresh, self._base.clock.now_ms())
        self._owed, self._quiet_ms = True, self._base.clock.now_ms() + LEASE_MS

    async def _confirm(self, fresh: bool, now_ms: int) -> None:
        """One record for each lease is enough, whichever node of the cluster writes it."""
        if self._refusal and now_ms < self._retry_ms:
            raise NotOwner(self._refusal)
        due = now_ms >= self._valid_until_ms
        if fresh or due:
            owner = await self._store.call(read_owner)
            if owner is None or not self._knows(owner) or (due and self._seen in ("", owner.token)):
                owner = await self._renew(owner)
            self._accept(owner, now_ms if due else self._valid_until_ms - LEASE_MS)

    async def take_over(self) -> None:
        """Become the owner although a copy of this cluster is. Raises BucketError."""
        async with self._lock:
            now_ms = self._base.clock.now_ms()
            self._accept(await self._renew(await self._store.call(read_owner), force=True), now_ms)

    def run(self, now_ms: int) -> None:
        """Called about twice a second. A cluster that has never written to the prefix makes no request."""
        if self._busy or now_ms < self._retry_ms or not (self._refusal or self._store.url in self._base.image().prefixes):
            return
        if self._refusal or (self._owed and now_ms >= self._quiet_ms) or self._others_moved():
            self._busy = True
            self._base.tasks.spawn(self._settle())

    def _others_moved(self) -> bool:
        image = self._base.image()
        claim = image.prefixes[self._store.url]
        if image.brokers is self._accepted[0] and claim is self._accepted[1]:
            return False
        if claim.places != places_of(image):
            return True
        self._accepted = image.brokers, claim
        return False

    async def _settle(self) -> None:
        try:
            async with self._lock:
                now_ms = self._base.clock.now_ms()
                self._retry_ms = now_ms + RETRY_MS
                with suppress(BucketError):  # those who need the bucket report its failures
                    self._accept(await self._renew(await self._store.call(read_owner)), now_ms)
                    self._owed = now_ms < self._quiet_ms
        finally:
            self._busy = False

    def _knows(self, owner: Owner) -> bool:
        return any(owner.token in claim.tokens for claim in self._base.image().prefixes.values())

    def _accept(self, owner: Owner, checked_ms: int) -> None:
        self._seen, self._valid_until_ms, self._refusal = owner.token, checked_ms + LEASE_MS, ""
        self._base.troubles.clear(NOT_OWNER)

    def _refuse(self, reason: str) -> NotOwner:
        self._refusal = f"nothing is written to {self._store.url}: {reason}"
        self._seen, self._valid_until_ms, self._retry_ms = "", 0, self._base.clock.now_ms() + RETRY_MS
        self._base.troubles.report(NOT_OWNER, self._refusal)
        return NotOwner(self._refusal)

    async def _renew(self, owner: Owner | None, force: bool = False) -> Owner:
        """Return a record of this cluster that is newer than `owner`. The leader of `__meta` judges tokens, because this node's image may lag."""
        base = self._base
        if not is_finalized(base.image(), RELEASE_0_3):
            raise BucketError("the bucket is used after kraft-ctl upgrade finalize")
        while True:
            token = base.random_id()[:8].hex()
            if owner is not None and owner.origin != origin_of(base.image()):
                raise self._refuse(f"it belongs to cluster {owner.cluster_id}")
            try:
                await base.controller.submit(
                    ClaimPrefix(self._store.url, base.node_id, owner.token if owner else "", token, force, self._directory), INTERNAL_TIMEOUT_MS
                )
            except KafkaError as error:
                if error.code != ErrorCode.FENCED_INSTANCE_ID or owner is None:
                    raise BucketError(f"the cluster cannot confirm that it owns {self._store.url}: {error.message}") from error
                own_id, other_id = bytes.fromhex(base.image().cluster_id), bytes.fromhex(owner.cluster_id)
                restored = own_id != other_id and not is_recovery_of(own_id, other_id) and not self._knows(owner)
                reason = f"cluster {owner.cluster_id} has taken it over" if restored else error.message
                raise self._refuse(f"{reason} (last from {owner.address})") from error
            image = base.image()
            own = Owner(owner.number + 1 if owner else 1, token, image.cluster_id, origin_of(image), base.links.own_address)
            owner = await self._store.call(partial(write_owner, owner=own))
            if self._knows(owner):
                return owner
