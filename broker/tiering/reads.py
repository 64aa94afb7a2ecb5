"""Serves fetches and seeks by time from the bucket. A failure is an error that clients retry, and never quarantines a replica."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from broker.errors import ErrorCode
from broker.io.tasks import Tasks
from broker.partition.lookup import Answer, Found, Newest, Wanted, search
from broker.partition.tier_state import Block, Span
from broker.records.reader import DEFAULT_MAX_DECOMPRESSED_BYTES
from broker.remote.bucket import BucketError
from broker.tiering.objects import BLOCK_BYTES, unpack_block
from broker.tiering.store import Store
from raft.api import Clock
from wal.troubles import Trouble, Troubles

UNREADABLE = Trouble("remote_unreadable", "check the bucket and run kraft-ctl remote verify (docs/guides/tiered-storage.md)")
PATIENCE_MS = 1_000
"""A fetch waits this long for a block, because its other partitions wait with it. The download goes on."""
SEARCH_TIMEOUT_S = 10
AHEAD_BLOCKS = 12


class Reads:
    """Implements `RemoteReads`. `_waiting` has the readers of each running read, or None once it is overdue."""

    def __init__(self, store: Store, clock: Clock, tasks: Tasks, troubles: Troubles) -> None:
        self._store, self._clock, self._tasks, self._troubles = store, clock, tasks, troubles
        self._waiting: dict[tuple[str, int], list[Callable[[Block | None], None]] | None] = {}
        self._active: dict[str, int] = {}  # the time of each partition's last read, oldest first

    def read(self, spans: Sequence[Span], offset: int, done: Callable[[Block | None], None]) -> None:
        key = spans[0].name.rpartition("/")[0], offset
        if key not in self._waiting:
            self._waiting[key] = [done]
            self._tasks.spawn(self._read(spans, key))
        elif (waiting := self._waiting[key]) is None:
            done(None)
        else:
            waiting.append(done)

    def _answer(self, key: tuple[str, int], block: Block | None) -> None:
        waiting, self._waiting[key] = self._waiting[key], None
        for done in waiting or ():
            self._clock.call_soon(partial(done, block))

    async def _read(self, spans: Sequence[Span], key: tuple[str, int]) -> None:
        timer = asyncio.get_running_loop().call_later(PATIENCE_MS / 1000, self._answer, key, None)
        block = None
        try:
            span = (await self._store.path(spans, key[1]))[-1]
            if key[1] == span.first_offset:  # a reader that only seeks rarely hits the start of a block
                self._tasks.spawn(self._read_ahead(spans, span.end_offset, self._share_bytes(key[0])))
            block = unpack_block(span, await self._store.load(span))
        except BucketError as error:
            self._troubles.report(UNREADABLE, str(error))
            self._answer(key, None)
            await asyncio.sleep(PATIENCE_MS / 1000)  # clients retry at once, and requests cost money
        finally:
            timer.cancel()
            self._answer(key, block)
            del self._waiting[key]

    def _share_bytes(self, folder: str) -> int:
        """The partitions that are being read share half of the cache, so that no block is dropped before it is used."""
        now_ms, active = self._clock.now_ms(), self._active
        active.pop(folder, None)
        active[folder] = now_ms
        while active[oldest := next(iter(active))] < now_ms - 10_000:
            del active[oldest]
        return min(AHEAD_BLOCKS * BLOCK_BYTES, self._store.cache_bytes // 2 // len(active))

    async def _read_ahead(self, spans: Sequence[Span], offset: int, left_bytes: int) -> None:
        def wanted(span: Span) -> bool:
            return span.end_offset > offset and left_bytes > 0

        with suppress(BucketError):
            async for span in self._store.blocks(spans, wanted):
                left_bytes -= max(span.length, BLOCK_BYTES)
                if left_bytes >= 0:
                    self._store.maybe_read_ahead(span)

    def search(self, spans: Sequence[Span], start: int, end: int, timestamp_ms: int, done: Answer) -> None:
        self._tasks.spawn(self._search(spans, Wanted(timestamp_ms, start, end, DEFAULT_MAX_DECOMPRESSED_BYTES), done))

    async def _search(self, spans: Sequence[Span], wanted: Wanted, done: Answer) -> None:
        code, found = ErrorCode.KAFKA_STORAGE_ERROR, None
        try:
            async with asyncio.timeout(SEARCH_TIMEOUT_S):
                if wanted.timestamp < 0:
                    wanted = wanted._replace(timestamp=max(0, await self._largest_timestamp(spans, wanted)))
                code, found = ErrorCode.NONE, await self._first(spans, wanted)
        except (BucketError, TimeoutError) as error:
            self._troubles.report(UNREADABLE, str(error) or f"a seek by time has taken more than {SEARCH_TIMEOUT_S} s")
        finally:
            done(code, *(found or Found(-1, -1, -1)))

    async def _first(self, spans: Sequence[Span], wanted: Wanted) -> Found | None:
        found = None

        def may_hold(span: Span) -> bool:
            return found is None and span.max_timestamp >= wanted.timestamp and _overlaps(span, wanted)

        async for span in self._store.blocks(spans, may_hold):
            entry = unpack_block(span, await self._store.load(span)).entry
            found = await self._store.on_thread(partial(search, (entry,), wanted))
        return found

    async def _largest_timestamp(self, spans: Sequence[Span], wanted: Wanted) -> int:
        """Records after the wanted end may count, because the search of the disk then finds them."""
        largest = -1
        for span in reversed(spans):
            if span.max_timestamp <= largest or not _overlaps(span, wanted):
                continue
            if span.first_offset >= wanted.start_offset:
                largest = span.max_timestamp
            elif span.level:
                largest = max(largest, await self._largest_timestamp(await self._store.children(span), wanted))
            else:
                newest, entry = Newest(), unpack_block(span, await self._store.load(span)).entry
                await self._store.on_thread(partial(newest.search, (entry,), wanted))
                # DeleteRecords may have cut the batch with that timestamp.
                if await self._first((span,), wanted._replace(timestamp=newest.timestamp)):
                    largest = max(largest, newest.timestamp)
        return largest


def _overlaps(span: Span, wanted: Wanted) -> bool:
    return span.end_offset > wanted.start_offset and span.first_offset < wanted.end_offset
