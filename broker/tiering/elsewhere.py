"""Finds the prefixes other than remote.url that a partition still needs: after a restore into another prefix, or a change of remote.url.

Without them, neither the cluster nor its backups have all tiered records. Requests are made only when somebody asks for the status, and only in a
cluster that has had another prefix. Loop thread only.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

from broker.io.tasks import OneAtATime, Tasks
from broker.partition.partition import Partition
from broker.remote.bucket import BucketError
from broker.remote.spans import Span
from broker.remote.store import Store
from broker.tiering.cache import SpanCache
from raft.api import Clock
from wal.entry import GroupId

PATIENCE_S = 1
"""The status waits this long for the search, which then goes on."""


@dataclass(frozen=True, slots=True)
class _Needs:
    """`samples`: for each URL that pointers name, one object that remote.url lacks. `urls`: where these are."""

    samples: Sequence[Span]
    urls: Sequence[str]
    checked_ms: int


class Elsewhere:
    """One per node. A partition that needs no other prefix never does again, because uploads go to remote.url."""

    def __init__(self, store: Store, cache: SpanCache, clock: Clock, tasks: Tasks) -> None:
        self._store = store
        self._cache = cache
        self._clock = clock
        self._searching = OneAtATime(tasks.spawn)
        self._idle = asyncio.Event()
        self._needs: dict[GroupId, _Needs] = {}

    def urls(self, partition: Partition) -> Sequence[str]:
        """Until the partition has been searched, these are all that it may need."""
        if partition.tier.end_offset <= partition.log_start_offset:
            return []
        needs = self._needs.get(partition.group_id)
        return self._cache.requests.other_urls() if needs is None else needs.urls

    async def refresh(self, partitions: Sequence[Partition]) -> None:
        """`partitions`: all that this node leads."""
        if not self._cache.requests.other_urls():
            return
        if self._searching.maybe_start(lambda: self._search_all(partitions)):
            self._idle.clear()
        with suppress(TimeoutError):
            await asyncio.wait_for(self._idle.wait(), PATIENCE_S)

    async def _search_all(self, partitions: Sequence[Partition]) -> None:
        self._needs = {one.group_id: self._needs[one.group_id] for one in partitions if one.group_id in self._needs}
        try:
            for partition in partitions:
                with suppress(BucketError):  # the last answer stays, and readers and `verify` report the failure
                    await self._update(partition)
        finally:
            self._idle.set()

    async def _update(self, partition: Partition) -> None:
        now_ms = self._clock.now_ms()
        before = self._needs.get(partition.group_id)
        if before is not None and now_ms < before.checked_ms + self._store.limits.tiering.elsewhere_fresh_ms:
            return
        if before is not None and await self._are_still_lacking(before.samples, partition.log_start_offset):
            samples = before.samples
        else:
            samples = await self._find_samples(partition)
        urls = set()
        for span in samples:
            await self._cache.requests.download(span)
            urls.add(self._cache.requests.found_at(span))
        self._needs[partition.group_id] = _Needs(samples, sorted(urls - {self._store.url}), now_ms)

    async def _are_still_lacking(self, samples: Sequence[Span], start: int) -> bool:
        for span in samples:
            if span.end_offset <= start or span.name in await self._own_names(_folder_of(span)):
                return False
        return True

    async def _find_samples(self, partition: Partition) -> list[Span]:
        samples: dict[str, Span] = {}
        folder = None
        names: set[str] = set()
        async for span in self._objects(partition.tier.spans, partition.log_start_offset):
            if span.url in samples:
                continue
            if _folder_of(span) != folder:
                folder = _folder_of(span)
                names = await self._own_names(folder)
            if span.name not in names:
                samples[span.url] = span
        return list(samples.values())

    async def _objects(self, spans: Sequence[Span], start: int) -> AsyncIterator[Span]:
        """Yield a span of each object that was uploaded elsewhere and has records from `start` on."""
        for span in spans:
            if span.end_offset <= start or not span.length:
                continue
            if span.url != self._store.url:
                yield span
            if span.level > 1:
                async for below in self._objects(await self._cache.children(span), start):
                    yield below

    async def _own_names(self, folder: str) -> set[str]:
        return set(await self._store.names(folder)) if self._store.url else set()


def _folder_of(span: Span) -> str:
    return span.name.rpartition("/")[0]
