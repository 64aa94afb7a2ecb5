"""A node's access to tiered objects. Requests run on threads; reads are checked, shared and cached. Loop thread only."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from operator import methodcaller
from typing import Any, Generic, TypeVar

from broker.config import RemoteConfig
from broker.memory import MemoryBudget
from broker.partition.tier_state import Span
from broker.remote.bucket import Bucket, BucketError, open_bucket
from broker.remote.threads import on_thread
from broker.tiering.objects import check_bytes, unpack_index
from wal.troubles import Trouble

FAILING = Trouble("remote_failing", "run chronik-server config check on each node; records stay on the disks meanwhile", expires_ms=120_000)
READS_MAX = 32
AHEAD_READS_MAX = 24
"""Reading ahead leaves the other requests to readers that wait."""
DELETES_PER_CHECK = 100
CACHE_BYTES = 64 << 20
SPAN_BYTES = 600
"""The memory of a span with its names. Slow partitions have blocks that are smaller than this."""
_T = TypeVar("_T")


class _Cache(Generic[_T]):
    """Drops what was used longest ago, but always keeps the newest item."""

    def __init__(self, memory: MemoryBudget, name: str, limit_bytes: int) -> None:
        self._memory, self._name, self._limit_bytes = memory, name, limit_bytes
        self._items: OrderedDict[Span, tuple[_T, int]] = OrderedDict()

    def get(self, span: Span) -> _T | None:
        if (found := self._items.get(span)) is None:
            return None
        self._items.move_to_end(span)
        return found[0]

    def put(self, span: Span, item: _T, size_bytes: int) -> _T:
        account, size_bytes = self._memory.account(self._name), size_bytes + SPAN_BYTES
        while self._items and account.used_bytes + size_bytes > self._limit_bytes:
            account.add(-self._items.popitem(last=False)[1][1])
        self._items[span] = item, size_bytes
        account.add(size_bytes)
        return item


async def _read_only(_fresh: bool) -> None:
    raise BucketError("only a member of the cluster writes to the bucket")


class Store:
    """All failures are BucketErrors. `check_owner(fresh)` raises one unless this cluster may write to `url`."""

    def __init__(self, config: RemoteConfig, memory: MemoryBudget) -> None:
        self.url = config.url.rstrip("/")
        self.memory = memory
        self.cache_bytes = memory.part(CACHE_BYTES)
        self.read_bytes = self.written_bytes = self.requests = 0
        self._bucket: Callable[[str], Bucket] = cache(lambda url: open_bucket(replace(config, url=url)))
        self._blocks = _Cache[bytes](memory, "remote blocks", self.cache_bytes)
        self._indexes = _Cache[Sequence[Span]](memory, "remote indexes", self.cache_bytes // 8)
        self._loading: dict[Span, asyncio.Task[Any]] = {}
        self._not_copied: set[str] = set()  # earlier URLs whose last object was not found at the present one
        self._reads = asyncio.Semaphore(READS_MAX)
        self.check_owner: Callable[[bool], Awaitable[None]] = _read_only

    async def on_thread(self, work: Callable[[], _T]) -> _T:
        return await on_thread(work)

    async def call(self, work: Callable[[Bucket], _T]) -> _T:
        """Run `work` with this cluster's bucket."""
        self.requests += 1
        return await self.on_thread(lambda: work(self._bucket(self.url)))

    async def names(self, folder: str) -> list[str]:
        return await self.call(lambda bucket: [one.name for one in bucket.list(folder)])

    async def folders(self, folder: str) -> list[str]:
        return [f"{folder}/{name}" for name in await self.call(lambda bucket: bucket.folders(folder))]

    async def delete(self, names: Sequence[str]) -> None:
        for at in range(0, len(names), DELETES_PER_CHECK):
            some = names[at : at + DELETES_PER_CHECK]
            await self.check_owner(True)
            self.requests += len(some) - 1
            await self.call(methodcaller("delete", some))

    async def put(self, name: str, data: bytes) -> None:
        await self.check_owner(False)
        await self.call(lambda bucket: bucket.put(name, data))
        self.written_bytes += len(data)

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

    async def download(self, span: Span) -> bytes:
        """Read past the caches."""
        async with self._reads:
            account = self.memory.account("remote transfers")
            account.add(span.length)
            self.requests += 1
            try:
                data = await self.on_thread(partial(self._get, span))
            finally:
                account.add(-span.length)
        self.read_bytes += len(data)
        return data

    async def _fill(self, span: Span) -> bytes | Sequence[Span]:
        try:
            data = await self.download(span)
            if not span.level:
                return self._blocks.put(span, data, len(data))
            children = unpack_index(data)
            return self._indexes.put(span, children, SPAN_BYTES * len(children))
        finally:
            del self._loading[span]

    def _start(self, span: Span) -> asyncio.Task[Any]:
        if span not in self._loading:
            task = self._loading[span] = asyncio.ensure_future(self._fill(span))
            task.add_done_callback(lambda done: done.cancelled() or done.exception())  # only readers that wait for it report a failure
        return self._loading[span]

    def maybe_read_ahead(self, span: Span) -> bool:
        """Return whether there is room for further requests."""
        if len(self._loading) >= AHEAD_READS_MAX or self.memory.short:
            return False
        if span.level or self.cached(span) is None:
            self._start(span)
        return True

    def cached(self, block: Span) -> bytes | None:
        return self._blocks.get(block) if block.length else b""

    def walk(self, spans: Sequence[Span], offset: int) -> Iterator[Span]:
        """Yield the blocks from `offset` on, without a request. An index that is not cached takes the place of its blocks."""
        for span in spans:
            if span.end_offset > offset:
                if span.level and (children := self._indexes.get(span)) is not None:
                    yield from self.walk(children, offset)
                else:
                    yield span

    async def load(self, block: Span) -> bytes:
        data = self.cached(block)
        return data if data is not None else await asyncio.shield(self._start(block))

    async def children(self, index: Span) -> Sequence[Span]:
        found = self._indexes.get(index)
        return found if found is not None else await asyncio.shield(self._start(index))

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
