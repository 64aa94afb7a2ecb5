"""A node's access to tiered objects. Requests run on threads; reads are checked, shared and cached. Loop thread only."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import replace
from functools import cache, partial
from typing import TypeVar

from broker.config import RemoteConfig
from broker.memory import MemoryBudget
from broker.partition.tier_state import Span
from broker.remote.bucket import Bucket, BucketError, open_bucket
from broker.remote.threads import on_thread
from broker.tiering.objects import check_bytes, unpack_index

READS_MAX = 16
CACHE_BYTES = 64 << 20
_T = TypeVar("_T")


class _Cache:
    """Drops what was used longest ago, but always keeps the newest item."""

    def __init__(self, memory: MemoryBudget, name: str, limit_bytes: int) -> None:
        self._memory, self._name, self._limit_bytes = memory, name, limit_bytes
        self._items: OrderedDict[Span, bytes] = OrderedDict()

    def get(self, span: Span) -> bytes | None:
        if span in self._items:
            self._items.move_to_end(span)
        return self._items.get(span)

    def put(self, span: Span, data: bytes) -> None:
        account = self._memory.account(self._name)
        while self._items and account.used_bytes + len(data) > self._limit_bytes:
            account.add(-len(self._items.popitem(last=False)[1]))
        self._items[span] = data
        account.add(len(data))


class Store:
    """All failures are BucketErrors."""

    def __init__(self, config: RemoteConfig, memory: MemoryBudget) -> None:
        self.url = config.url.rstrip("/")
        self.memory = memory
        self.cache_bytes = memory.part(CACHE_BYTES)
        self.read_bytes = self.written_bytes = 0
        self._bucket: Callable[[str], Bucket] = cache(lambda url: open_bucket(replace(config, url=url)))
        self._blocks = _Cache(memory, "remote blocks", self.cache_bytes)
        self._indexes = _Cache(memory, "remote indexes", self.cache_bytes // 8)
        self._loading: dict[Span, asyncio.Task[bytes]] = {}
        self._reads = asyncio.Semaphore(READS_MAX)

    async def on_thread(self, work: Callable[[], _T]) -> _T:
        return await on_thread(work)

    async def call(self, work: Callable[[Bucket], _T]) -> _T:
        """Run `work` with this cluster's bucket."""
        return await self.on_thread(lambda: work(self._bucket(self.url)))

    async def put(self, name: str, data: bytes) -> None:
        await self.call(lambda bucket: bucket.put(name, data))
        self.written_bytes += len(data)

    def _get(self, span: Span) -> bytes:
        """An object from an earlier remote.url may have been copied to the present one."""
        place = span.name, span.position, span.position + span.length
        if self.url and self.url != span.url:
            try:
                return check_bytes(span, self._bucket(self.url).get(*place))
            except BucketError:
                pass
        return check_bytes(span, self._bucket(span.url).get(*place))

    async def download(self, span: Span) -> bytes:
        """Read past the caches."""
        async with self._reads:
            account = self.memory.account("remote transfers")
            account.add(span.length)
            try:
                data = await self.on_thread(partial(self._get, span))
            finally:
                account.add(-span.length)
        self.read_bytes += len(data)
        return data

    def _cache(self, span: Span) -> _Cache:
        return self._indexes if span.level else self._blocks

    async def _fill(self, span: Span) -> bytes:
        try:
            data = await self.download(span)
            self._cache(span).put(span, data)
            return data
        finally:
            del self._loading[span]

    def _start(self, span: Span) -> asyncio.Task[bytes]:
        if span not in self._loading:
            task = self._loading[span] = asyncio.ensure_future(self._fill(span))
            task.add_done_callback(lambda done: done.cancelled() or done.exception())  # only readers that wait for it report a failure
        return self._loading[span]

    def maybe_read_ahead(self, span: Span) -> None:
        if len(self._loading) < READS_MAX and not self.memory.short and self._cache(span).get(span) is None:
            self._start(span)

    async def load(self, span: Span) -> bytes:
        data = self._cache(span).get(span) if span.length else b""
        return data if data is not None else await asyncio.shield(self._start(span))

    async def children(self, span: Span) -> Sequence[Span]:
        return unpack_index(await self.load(span))

    async def path(self, spans: Sequence[Span], offset: int) -> list[Span]:
        """Return the spans that contain `offset`, from the top to its block."""
        for span in spans:
            if span.first_offset <= offset < span.end_offset:
                return [span, *await self.path(await self.children(span), offset)] if span.level else [span]
        raise BucketError(f"no object in {self.url} holds offset {offset}")

    async def blocks(self, spans: Sequence[Span], wanted: Callable[[Span], bool]) -> AsyncIterator[Span]:
        """Yield the wanted blocks in order, without looking below spans that are not wanted."""
        stack = list(reversed(spans))
        while stack:
            if wanted(span := stack.pop()):
                if span.level:
                    stack += reversed(await self.children(span))
                else:
                    yield span
