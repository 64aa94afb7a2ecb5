"""Tells tiering which of its objects the newest backup points to, however old that backup is. Later backups need only fewer of them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from broker.backup.archive import Archive, BackupError
from broker.remote.bucket import Bucket, BucketError
from broker.tiering.store import Store
from raft.api import Clock

FRESH_MS = 60_000


class Needs:
    """Implements `broker.tiering.service.BackupNeeds`. The methods raise BucketError."""

    def __init__(self, store: Store, clock: Clock, holds: Callable[[], bool]) -> None:
        self._store, self._clock = store, clock
        self.holds = holds
        self._lock = asyncio.Lock()
        self._starts: dict[bytes, int] = {}
        self._fresh_until_ms = 0

    async def _load(self) -> dict[bytes, int]:
        async with self._lock:
            if (now_ms := self._clock.now_ms()) >= self._fresh_until_ms:
                self._starts, self._fresh_until_ms = await self._store.call(_read_starts), now_ms + FRESH_MS
        return self._starts

    async def start_offset(self, group: bytes) -> int:
        """A partition that is in no backup yet may be in one that is being uploaded."""
        return (await self._load()).get(group, 0)

    async def topics(self) -> set[bytes]:
        return {group[:16] for group in await self._load()}


def _read_starts(bucket: Bucket) -> dict[bytes, int]:
    try:
        manifest = Archive(bucket).newest()
    except BackupError as error:
        raise BucketError(f"no tiered object is deleted, because {error}") from error
    return {group: chain.log_start_offset for group, chain in manifest.chains.items()} if manifest is not None else {}
