"""Replaces tiered objects by thinner ones, and finds those that were replaced (docs/adr/0138). Loop thread only.

A new object, and a copy of each index above it, has a *generation* in its name: one more than the version of the state that it was made from.
It is committed only while that state's spans are unchanged. So an object that a tree of its generation or a later one lacks is in no later tree.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from broker.partition.cleaning.thinning import File, Thinning, next_rewrite
from broker.partition.kept import Kept
from broker.partition.transactions import AbortedIndex
from broker.remote.bucket import DamagedObject
from broker.remote.spans import Span, generation_of, thinned_name, thinning_of
from broker.remote.store import Store
from broker.tiering.cache import SpanCache
from broker.tiering.objects import object_name, pack_index, pack_records, parse_name, unpack_block


class TreeThinner:
    """One replacement in the tree of a partition, whose objects are in `folder`. Methods raise BucketError."""

    def __init__(self, store: Store, cache: SpanCache, folder: str, new_id: Callable[[], bytes], kept: Kept, generation: int) -> None:
        self._store = store
        self._cache = cache
        self._folder = folder
        self._new_id = new_id
        self._kept = kept
        self._generation = generation

    async def thin(self, spans: Sequence[Span], start: int, bytes_max: int) -> list[Span] | None:
        """Upload the next replacement, and return the top of the new tree. None if nothing is due. `start`: the log start."""
        rows: list[list[Span]] = []
        await self._find_objects(spans, start, rows)
        for row in rows:
            files = [File(one.first_offset, one.end_offset, one.size_bytes, thinning_of(one.name).kept_offsets) for one in row]
            if chosen := next_rewrite(files, self._kept, bytes_max):
                return await self._spliced(spans, await self._rewrite(row[chosen.start : chosen.stop]))
        return None

    async def _find_objects(self, spans: Sequence[Span], start: int, rows: list[list[Span]]) -> None:
        """Add the expired objects to `rows`. Offsets that a restore has lost end a row."""
        for span in spans:
            if span.end_offset <= start or span.first_offset >= self._kept.end_offset:
                continue
            if span.level > 1:
                await self._find_objects(await self._cache.children(span), start, rows)
            elif span.level and span.end_offset <= self._kept.end_offset:
                if not rows or rows[-1][-1].end_offset != span.first_offset:
                    rows.append([])
                rows[-1].append(span)

    def _name(self, replaced: Span, first: int, end: int) -> str:
        """In the folder of the replaced object, because a sweep expects the folders in the order of their offsets."""
        folder = f"{self._folder}/{replaced.name.split('/')[-2]}"
        return thinned_name(object_name(folder, first, end, replaced.level, self._new_id()), self._generation, self._kept.count(first, end))

    async def _rewrite(self, objects: Sequence[Span]) -> Span:
        blocks = [(block, await self._cache.requests.download(block)) for one in objects for block in await self._cache.children(one)]
        name = self._name(objects[-1], objects[0].first_offset, objects[-1].end_offset)
        span, data = await self._store.on_thread(partial(self._pack, blocks, name))
        await self._store.put(name, data)
        return span

    def _pack(self, downloaded: Sequence[tuple[Span, bytes]], name: str) -> tuple[Span, bytes]:
        """Runs on a thread."""
        spans = [span for span, _ in downloaded]
        blocks = [unpack_block(span, data) for span, data in downloaded]
        entries = [block.entry for block in blocks]
        thinning = Thinning(self._kept, {})
        try:
            for entry in entries:
                thinning.collect(entry.chunks[0])
        except ValueError as error:
            raise DamagedObject(f"the tiered records from offset {spans[0].first_offset} on cannot be thinned: {error}") from error
        for entry in entries:
            left = thinning.clean(entry.chunks[0])
            entry.chunks = (left,) if left else ()
            entry.size = len(left)
        aborted = AbortedIndex.union(block.aborted for block in blocks)
        newest_ms = max(span.newest_ms for span in spans)
        block_bytes = self._store.limits.tiering.block_bytes
        return pack_records(entries, spans[0].first_offset, spans[-1].end_offset, aborted, self._store.url, name, newest_ms, block_bytes)

    async def _spliced(self, spans: Sequence[Span], new: Span) -> list[Span]:
        """`new` takes the place of the last object that it replaces."""
        found = []
        for span in spans:
            if span.end_offset <= new.first_offset or span.first_offset >= new.end_offset:
                found.append(span)
            elif span.level == 1:
                if span.end_offset == new.end_offset:
                    found.append(new)
            elif children := await self._spliced(await self._cache.children(span), new):
                index, data = pack_index(children, self._store.url, self._name(span, children[0].first_offset, children[-1].end_offset))
                await self._store.put(index.name, data)
                found.append(index)
        return found


async def replaced(cache: SpanCache, names: Sequence[str], tree: Sequence[Span], expired: range) -> list[str]:
    """Those of the objects with `expired` offsets that neither `tree` nor any later one points to. These offsets begin at the log start."""
    generation = generation_of(tree)
    found = []
    for name in names:
        parsed = parse_name(name)
        if parsed is None or thinning_of(name).generation > generation:
            continue
        _, first, end = parsed
        is_covered = max(expired.start, tree[0].first_offset) < end <= tree[-1].end_offset
        if is_covered and first < expired.stop and all(span.name != name for span in await cache.path(tree, end - 1)):
            found.append(name)
    return found
