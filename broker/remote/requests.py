"""Sends a node's requests to its bucket, on threads, and counts them. Loop thread only.

It does not know who owns the prefix. Tiering and backup therefore change the bucket only through `broker.remote.store`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from typing import TypeVar

from broker.config import RemoteConfig
from broker.memory import MemoryBudget
from broker.remote.access import BucketAccess
from broker.remote.bucket import Bucket, BucketError
from broker.remote.spans import Span, check_bytes
from wal.troubles import Trouble

FAILING = Trouble("remote_failing", "run chronik-server config check on each node; records stay on the disks meanwhile", expires_ms=120_000)
TRANSFERS = "remote transfers"
"""The memory account of the bytes that are on their way."""
DOWNLOADS_MAX = 32
_T = TypeVar("_T")


class Requests:
    """One per node. A bucket is opened at its first request. All failures are BucketErrors."""

    def __init__(self, config: RemoteConfig, access: BucketAccess, memory: MemoryBudget) -> None:
        self.url = config.url.rstrip("/")
        self.limits = access.limits
        self.on_thread = access.on_thread
        self.memory = memory
        self.count = 0
        self.downloaded_bytes = 0
        self._bucket: Callable[[str], Bucket] = cache(lambda url: access.open(replace(config, url=url)))
        self._not_copied: set[str] = set()  # earlier URLs whose last object was not found at the present one
        self._downloads = asyncio.Semaphore(DOWNLOADS_MAX)

    async def call(self, work: Callable[[Bucket], _T], count: int = 1) -> _T:
        """Run `work` with the bucket at `url`. It is counted as `count` requests."""
        self.count += count
        return await self.on_thread(lambda: work(self._bucket(self.url)))

    async def download(self, span: Span) -> bytes:
        """Return the checked bytes of `span`, which may be at an earlier remote.url."""
        async with self._downloads:
            account = self.memory.account(TRANSFERS)
            account.add(span.length)
            self.count += 1
            try:
                data = await self.on_thread(partial(self._get, span))
            finally:
                account.add(-span.length)
        self.downloaded_bytes += len(data)
        return data

    def _get(self, span: Span) -> bytes:
        """An object from an earlier remote.url may have been copied to the present one."""

        def get(url: str) -> bytes:
            return check_bytes(span, self._bucket(url).get(span.name, span.position, span.position + span.length))

        if self.url in ("", span.url):
            return get(span.url)
        if span.url not in self._not_copied:
            with suppress(BucketError):
                return get(self.url)
            self._not_copied.add(span.url)
        try:
            return get(span.url)
        except BucketError:
            with suppress(BucketError):
                data = get(self.url)
                self._not_copied.discard(span.url)
                return data
            raise
