"""Sends a node's requests to its bucket, on threads, and counts them. Loop thread only.

It does not know who owns the prefix. Tiering and backup therefore change the bucket only through `broker.remote.store`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache, partial
from typing import TypeVar

from broker.config import RemoteConfig
from broker.memory import MemoryBudget
from broker.remote.access import BucketAccess
from broker.remote.bucket import Bucket, BucketError, DamagedObject, MissingBucket, MissingObject, TransientError
from broker.remote.spans import Span, check_bytes
from wal.troubles import Trouble

FAILING = Trouble("remote_failing", "run chronik config check on each node; records stay on the disks meanwhile", expires_ms=120_000)
TRANSFERS = "remote transfers"
"""The memory account of the bytes that are on their way."""
DOWNLOADS_MAX = 32
_T = TypeVar("_T")


class Requests:
    """One per node. A bucket is opened at its first request. All failures are BucketErrors.

    `earlier_urls` returns the prefixes that the cluster was restored from or has written to, oldest first. They may hold tiered objects.
    """

    def __init__(self, config: RemoteConfig, access: BucketAccess, memory: MemoryBudget, earlier_urls: Callable[[], Sequence[str]] = tuple) -> None:
        self._earlier_urls = earlier_urls
        self.url = config.url.rstrip("/")
        self.limits = access.limits
        self.on_thread = access.on_thread
        self.memory = memory
        self.count = 0
        self.downloaded_bytes = 0
        self._bucket: Callable[[str], Bucket] = cache(lambda url: access.open(replace(config, url=url)))
        self._found_at: dict[str, str] = {}  # by the URL that a span names
        self._downloads = asyncio.Semaphore(DOWNLOADS_MAX)

    async def call(self, work: Callable[[Bucket], _T]) -> _T:
        """Run `work` with the bucket at `url`. It is counted as one request."""
        self.count += 1
        return await self.on_thread(lambda: work(self._bucket(self.url)))

    async def download(self, span: Span) -> bytes:
        """Return the checked bytes of `span`, from whichever prefix has them. MissingObject and DamagedObject mean that none does."""
        async with self._downloads:
            account = self.memory.account(TRANSFERS)
            account.add(span.length)
            self.count += 1
            try:
                self._found_at[span.url], data = await self.on_thread(partial(self._get, span, self._places(span)))
            finally:
                account.add(-span.length)
        self.downloaded_bytes += len(data)
        return data

    def other_urls(self) -> list[str]:
        """The earlier prefixes, oldest first."""
        return [url for url in self._earlier_urls() if url != self.url]

    def found_at(self, span: Span) -> str:
        """The URL at which the last download for `span.url` has found its object."""
        return self._found_at.get(span.url, span.url)

    def _places(self, span: Span) -> list[str]:
        """Names are never reused, and spans have checksums, so any prefix that has the object will do. Copies come before the original."""
        likely = self._found_at.get(span.url, self.url)
        return list(dict.fromkeys((*filter(None, (likely, self.url)), *reversed(self.other_urls()), span.url)))

    def _get(self, span: Span, places: Sequence[str]) -> tuple[str, bytes]:
        errors: list[BucketError] = []
        for url in places:
            try:
                return url, check_bytes(span, self._bucket(url).get(span.name, span.position, span.position + span.length), url)
            except BucketError as error:
                errors.append(error)
        raise _combined(errors)


def _combined(errors: Sequence[BucketError]) -> BucketError:
    """An object counts as lost only if every place has answered. The text says what each of them has."""
    if len(errors) == 1:
        return errors[0]
    text = "; ".join(map(str, errors))
    if any(isinstance(error, TransientError) for error in errors):
        return TransientError(text)
    if all(isinstance(error, MissingBucket) for error in errors):
        return MissingBucket(text)
    if all(isinstance(error, MissingBucket | MissingObject) for error in errors):
        return MissingObject(text)
    if all(isinstance(error, MissingBucket | MissingObject | DamagedObject) for error in errors):
        return DamagedObject(text)
    return BucketError(text)
