"""Finds and reads the blocks of tiered objects. Downloads are shared and cached. Loop thread only."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from typing import Any, Generic, TypeVar

from broker.memory import MemoryBudget
from broker.remote.bucket import BucketError
from broker.remote.requests import Requests
from broker.remote.spans import Span, unpack_index

AHEAD_READS_MAX = 24
"""Reading ahead leaves the other requests to readers that wait."""
CACHE_BYTES = 64 << 20
SPAN_BYTES = 600
"""The memory of a span with its names. Slow partitions have blocks that are smaller than this."""
_T = TypeVar("_T")


class _Recent(Generic[_T]):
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


class SpanCache:
    """One per node. All failures are BucketErrors."""

    def __init__(self, requests: Requests) -> None:
        memory = requests.memory
        self.requests = requests
        self.cache_bytes = memory.part(CACHE_BYTES)
        self._blocks = _Recent[bytes](memory, "remote blocks", self.cache_bytes)
        self._indexes = _Recent[Sequence[Span]](memory, "remote indexes", self.cache_bytes // 8)
        self._loading: dict[Span, asyncio.Task[Any]] = {}

    async def _fill(self, span: Span) -> bytes | Sequence[Span]:
        try:
            data = await self.requests.download(span)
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
        if len(self._loading) >= AHEAD_READS_MAX or self.requests.memory.short:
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
        raise BucketError(f"no object in {self.requests.url} holds offset {offset}")

    async def blocks(self, spans: Sequence[Span], wanted: Callable[[Span], bool]) -> AsyncIterator[Span]:
        """Yield the wanted blocks in order, without looking below spans that are not wanted."""
        stack = list(reversed(spans))
        while stack:
            if wanted(span := stack.pop()):
                if span.level:
                    stack += reversed(await self.children(span))
                else:
                    yield span
