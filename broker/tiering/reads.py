"""Serves fetches and seeks by time from the bucket. A failure is an error that clients retry, and never quarantines a replica."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice

from broker.io.tasks import Tasks
from broker.partition.api import SLOW
from broker.partition.lookup import Answer, Found, Newest, Wanted, search
from broker.partition.tier_state import Block, Blocks, TierState
from broker.remote.bucket import BucketError
from broker.remote.spans import Span
from broker.tiering.cache import SpanCache
from broker.tiering.objects import unpack_block
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.reader import DEFAULT_MAX_DECOMPRESSED_BYTES
from raft.api import Clock
from wal.troubles import Trouble, Troubles

UNREADABLE = Trouble("remote_unreadable", "check the bucket and run chronik remote verify (docs/guides/tiered-storage.md)")
PATIENCE_MS = 500
"""A fetch waits this long for a block, because its other partitions wait with it. The download goes on."""
RETRY_MS = 1_000
SEARCH_TIMEOUT_S = 20
AHEAD_BYTES = 24 << 20
BLOCKS_MAX = 256
"""Of one result, and of those that are read ahead."""
ACTIVE_MS = 10_000
_Key = tuple[str, int]


class Reads:
    """Implements `RemoteReads`. `_waiting` has the readers of each running read, or their answer once it is overdue or has failed.

    `_stalled`: a read is overdue, and none has ended since. No reader waits then, because a fetch would wait again for each of its partitions.
    """

    def __init__(self, cache: SpanCache, clock: Clock, tasks: Tasks, troubles: Troubles) -> None:
        self._cache, self._clock, self._tasks, self._troubles = cache, clock, tasks, troubles
        self._waiting: dict[_Key, list[tuple[int, Blocks]] | ErrorCode] = {}
        self._active: dict[str, int] = {}  # the time of each partition's last read, oldest first
        self._stalled = False
        self._unreadable: _Key | None = None  # of the last read that has failed

    def read(self, tier: TierState, offset: int, max_bytes: int, done: Blocks) -> None:
        key = tier.spans[0].name, offset
        blocks = self._cached(tier, offset, max_bytes)
        if not blocks and key not in self._waiting:
            self._waiting[key] = SLOW if self._stalled else []
            self._tasks.spawn(self._read(tier, key))
        if blocks:
            self._succeeded(key)
            self._read_ahead(tier, offset, max_bytes)
            done(blocks)
        elif isinstance(waiting := self._waiting[key], ErrorCode):
            done(waiting)
        else:
            self._read_ahead(tier, offset, max_bytes)
            waiting.append((max_bytes, done))

    def _cached(self, tier: TierState, offset: int, max_bytes: int) -> list[Block]:
        """The blocks from `offset` on that are at hand. One that begins before it does not count, because little of it may be left."""
        found: list[Block] = []
        for span in islice(self._cache.walk(tier.spans, offset), BLOCKS_MAX):
            if max_bytes <= 0 or span.level or span.first_offset > offset or (data := self._cache.cached(span)) is None:
                break
            if found and not span.length:
                break  # a restore may have lost the marker of an abort here, and clients keep aborts until the end of a response
            found.append(unpack_block(span, data))
            max_bytes -= span.size_bytes if span.first_offset == offset else 1
            offset = span.end_offset
        return found

    def _answer(self, key: _Key, later: ErrorCode, found: Callable[[int], Sequence[Block]] | None = None) -> None:
        waiting, self._waiting[key] = self._waiting[key], later
        for max_bytes, done in waiting if isinstance(waiting, list) else ():
            self._clock.call_soon(partial(done, found(max_bytes) if found else later))

    def _succeeded(self, key: _Key) -> None:
        """Other reads that still fail report the problem again at their next attempt."""
        if key == self._unreadable:
            self._unreadable = None
            self._troubles.clear(UNREADABLE)

    def _give_up(self, key: _Key) -> None:
        self._stalled = True
        self._answer(key, SLOW)

    async def _read(self, tier: TierState, key: _Key) -> None:
        timer = asyncio.get_running_loop().call_later(PATIENCE_MS / 1000, self._give_up, key)
        try:
            try:
                span = (await self._cache.path(tier.spans, key[1]))[-1]
                block = unpack_block(span, await self._cache.load(span))
            finally:
                timer.cancel()
            self._stalled = False
            self._succeeded(key)
            self._answer(key, SLOW, lambda max_bytes: self._cached(tier, key[1], max_bytes) or [block])
        except BucketError as error:
            self._unreadable = key
            self._troubles.report(UNREADABLE, str(error))
            self._answer(key, ErrorCode.KAFKA_STORAGE_ERROR)
            await asyncio.sleep(RETRY_MS / 1000)  # clients retry at once, and requests cost money
        finally:
            self._answer(key, ErrorCode.KAFKA_STORAGE_ERROR)
            del self._waiting[key]

    def _share_bytes(self, partition: str) -> int:
        """The partitions that are being read share half of the cache, so that no block is dropped before it is used. A single read gets nothing."""
        now_ms, active = self._clock.now_ms(), self._active
        last_ms = active.pop(partition, None)
        active[partition] = now_ms
        while active[oldest := next(iter(active))] < now_ms - ACTIVE_MS:
            del active[oldest]
        return 0 if last_ms is None or last_ms < now_ms - ACTIVE_MS else min(AHEAD_BYTES, self._cache.cache_bytes // 2 // len(active))

    def _read_ahead(self, tier: TierState, offset: int, max_bytes: int) -> None:
        """Indexes are read twice as far ahead as blocks, because their blocks can only be requested after them."""
        if max_bytes <= 1:
            return  # consumer lag only wants a timestamp
        left_bytes = share_bytes = self._share_bytes(tier.spans[0].name)
        for span in islice(self._cache.walk(tier.spans, offset), BLOCKS_MAX):
            if left_bytes <= -share_bytes or span.first_offset >= tier.local_start_offset:
                break
            left_bytes -= span.size_bytes
            if (span.level or left_bytes >= 0) and not self._cache.maybe_read_ahead(span):
                break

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

        async for span in self._cache.blocks(spans, may_hold):
            entry = unpack_block(span, await self._cache.load(span)).entry
            found = await self._cache.requests.on_thread(partial(search, (entry,), wanted))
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
                largest = max(largest, await self._largest_timestamp(await self._cache.children(span), wanted))
            else:
                newest, entry = Newest(), unpack_block(span, await self._cache.load(span)).entry
                await self._cache.requests.on_thread(partial(newest.search, (entry,), wanted))
                # DeleteRecords may have cut the batch with that timestamp.
                if await self._first((span,), wanted._replace(timestamp=newest.timestamp)):
                    largest = max(largest, newest.timestamp)
        return largest


def _overlaps(span: Span, wanted: Wanted) -> bool:
    return span.end_offset > wanted.start_offset and span.first_offset < wanted.end_offset
