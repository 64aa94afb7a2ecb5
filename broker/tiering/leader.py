"""The steps by which the leader of a partition changes its tiers. Objects come first and the command last, so any step may be interrupted."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

from msgspec.structs import replace

from broker.io.ages import Ages
from broker.partition.api import CommandResult
from broker.partition.partition import Partition
from broker.partition.state import encode_command
from broker.partition.tier_state import TierState
from broker.remote.requests import TRANSFERS
from broker.remote.spans import Span, generation_of, thinned_name, thinning_of
from broker.remote.store import Store
from broker.tiering.cache import SpanCache
from broker.tiering.expiry import expired_offset, live_bytes, orphans
from broker.tiering.objects import object_name, pack_index, pack_records, parse_name
from broker.tiering.thinning import TreeThinner, replaced
from chronik._base.errors import check
from wal.entry import Entry

ENTRY_BYTES = 400
"""The memory of an entry without its payload."""
COMMIT_TIMEOUT_S = 5


class Interrupted(Exception):
    """The leadership or the log has changed. The next round starts from the committed state."""


class TierLeader:
    """One per partition and term. `may_have_orphans`: an upload of this or an earlier leader may have failed."""

    def __init__(self, partition: Partition, store: Store, cache: SpanCache, folder: str, new_id: Callable[[], bytes]) -> None:
        self.partition, self.term = partition, partition.leader_epoch
        self._store, self._folder, self._new_id = store, folder, new_id
        self._cache = cache
        self._limits = store.limits.tiering
        self._committing = asyncio.Lock()  # a release does not wait for the requests of an upload
        self._proposed = partition.tier
        self._oldest_folders: dict[str, str] = {}  # by the partition's folder; a directory keeps the empty ones before it
        self.may_have_orphans = True
        self.checked_folder = self.folder_number
        self.backlog: tuple[int, int] | None = None  # a time, and the offset up to which records were waiting then
        self.retry_ms = 0
        self.deletion_retry_ms = 0
        self.next_expiry: tuple[int, object] = 0, None  # the time, unless these settings change before it
        self._expiry: tuple[object, int, int] = None, 0, 0
        self.next_sweep: tuple[int, int] | None = None  # the time, and the log start when it was planned
        self.next_collection: tuple[int, Sequence[Span]] | None = None  # the time, and the spans when it was planned
        self.collected_generation = 0
        self._thinned: object = None  # `_thinning_inputs` when nothing was due
        self._expired_bytes: tuple[object, int] = None, 0

    def inherit_plans(self, former: TierLeader) -> None:
        """Go on with the deletions that this replica planned in an earlier term. Otherwise frequent elections would prevent them."""
        if former.next_sweep is not None and former.next_sweep[1] > self.partition.tier.swept_offset:
            self.next_sweep = former.next_sweep
        self.next_collection = former.next_collection

    @property
    def leads(self) -> bool:
        return self.partition.leader_epoch == self.term and self.partition.group.serving

    @property
    def folder_number(self) -> int:
        return self.partition.tier.version // self._limits.versions_per_folder

    def _folder_at(self, number: int) -> str:
        return f"{self._folder}/{number:08}"

    async def _commit_spans(self, before: TierState, spans: Sequence[Span], **changes: Any) -> None:
        """`spans` were derived from `before`. A command that we have given up on may have acted since."""
        async with self._committing:
            if self.partition.tier.spans != before.spans:
                raise Interrupted("the objects have changed meanwhile")
            await self._commit(spans=tuple(spans), **changes)

    async def _commit(self, **changes: Any) -> None:
        """The state decides, not the result: an equal command that has timed out may act in place of this one."""
        partition = self.partition
        self._proposed = replace(partition.tier, version=partition.tier.version + 1, **changes)
        if self.leads:
            result: asyncio.Future[CommandResult] = asyncio.get_running_loop().create_future()
            partition.propose(self._make_command, result.set_result)
            await asyncio.wait([result], timeout=COMMIT_TIMEOUT_S)
        if partition.tier != self._proposed:
            raise Interrupted("the replicas have not confirmed the upload")

    def _make_command(self) -> bytes:
        """Called just before the append, so a command that has timed out while it waited is replaced by the next one."""
        return encode_command(self._proposed)

    async def _read(self, offset: int, end: int, left_bytes: int) -> tuple[list[Entry], int]:
        group = self.partition.group
        entries: list[Entry] = []
        while offset < end and left_bytes > 0:
            if not self.leads:
                raise Interrupted("the leader has changed")
            job = group.log.read_job_at_offset(offset, min(left_bytes, 4 * self._limits.block_bytes))
            done: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()
            group.read(job, done.set_result)
            error = await asyncio.shield(done)
            if error or not job.entries or (reached := job.entries[-1].base_offset + job.entries[-1].record_count) <= offset:
                raise Interrupted(f"offset {offset} cannot be read from the disk: {error or 'it is gone'}")
            entries += job.entries
            offset, left_bytes = reached, left_bytes - sum(entry.size + ENTRY_BYTES for entry in job.entries)
        return entries, min(offset, end)

    @contextmanager
    def _object_memory(self) -> Iterator[int]:
        """Yields the size that an object may have."""
        size_bytes = min(self._limits.object_bytes, self._store.memory.limit_bytes // 64)
        account = self._store.memory.account(TRANSFERS)
        account.add(2 * size_bytes)
        try:
            yield size_bytes
        finally:
            account.add(-2 * size_bytes)

    async def upload(self, end: int, now_ms: int, ages: Ages) -> None:
        """Add one object with the next records before `end`."""
        with self._object_memory() as size_bytes:
            await self._upload(end, size_bytes, now_ms, ages)

    async def _upload(self, end: int, size_bytes: int, now_ms: int, ages: Ages) -> None:
        partition, store, before = self.partition, self._store, self.partition.tier
        start, count = max(before.end_offset, partition.log_start_offset), partition.compactions
        entries, end = await self._read(start, end, size_bytes)
        if not entries or not self.leads or partition.compactions != count:
            raise Interrupted("the log has changed while it was read")
        aborted = partition.producers.transactions.aborted.part(start, end)
        folder = self._folder_at(self.folder_number)
        name = object_name(folder, start, end, 1, self._new_id())
        pack = partial(pack_records, entries, start, end, aborted, store.url, name, now_ms, self._limits.block_bytes, ages)
        span, data = await store.on_thread(pack)
        await store.put(name, data)
        spans = [*(one for one in before.spans if one.end_offset > partition.log_start_offset), span]
        fanout = self._limits.fanout
        while len(spans) >= fanout and spans[-fanout].level == span.level:
            name = object_name(folder, spans[-fanout].first_offset, end, span.level + 1, self._new_id())
            name = thinned_name(name, generation_of(spans[-fanout:]), 0)
            span, data = pack_index(spans[-fanout:], store.url, name)
            await store.put(name, data)
            spans[-fanout:] = [span]
        await self._commit_spans(before, spans, end_offset=end)

    def _thinning_inputs(self) -> tuple[int, int]:
        kept = self.partition.kept
        return kept.version, min(kept.end_offset, self.partition.tier.end_offset)

    @property
    def may_need_thinning(self) -> bool:
        return self.partition.kept.end_offset > self.partition.log_start_offset and self._thinned != self._thinning_inputs()

    async def thin(self) -> None:
        """Replace some objects by one without the batches that the partition no longer keeps."""
        partition = self.partition
        before = partition.tier
        inputs = self._thinning_inputs()
        thinner = TreeThinner(self._store, self._cache, self._folder, self._new_id, partition.kept, before.version + 1)
        with self._object_memory() as size_bytes:
            spans = await thinner.thin(before.spans, partition.log_start_offset, size_bytes)
        if spans is None:
            self._thinned = inputs
        else:
            await self._commit_spans(before, spans)

    async def collect(self, tree: Sequence[Span]) -> None:
        """Delete the objects that thinning had replaced when the partition had the spans `tree`."""
        store = self._store
        expired = range(self.partition.log_start_offset, self.partition.kept.end_offset)
        for partition_folder in await self._partition_folders():
            for folder in await store.folders(partition_folder):
                await store.delete(await replaced(self._cache, await store.names(folder), tree, expired))
        self.collected_generation = generation_of(tree)

    async def bytes_below(self, offset: int) -> int:
        """The size of the records below `offset` that have left the disks. It is remembered, as in `expired_offset`."""
        spans = self.partition.tier.spans
        start = self.partition.log_start_offset
        end = min(offset, self.partition.local_start_offset)
        if end <= start:
            return 0
        if self._expired_bytes[0] != (spans, start, end):
            self._expired_bytes = (spans, start, end), await live_bytes(self._cache, spans, start) - await live_bytes(self._cache, spans, end)
        return self._expired_bytes[1]

    async def release(self, offset: int) -> None:
        """Let all replicas delete their files below `offset`."""
        partition = self.partition
        async with self._committing:
            if offset > partition.local_start_offset:
                check(offset <= partition.tier.end_offset, "records must be uploaded before they leave the disks")
                epochs = [one for one in partition.epochs() if one[1] <= offset]
                deleted = sum(first <= partition.log_start_offset for _, first in epochs[1:])
                await self._commit(local_start_offset=offset, epochs=tuple(epochs[deleted:]))

    async def expired_offset(self, ages: Ages) -> int:
        """The result is remembered, so that an idle partition causes no requests after its indexes have left the cache."""
        partition = self.partition
        stretches = [one.first_ms for one in ages.stretches]
        inputs = partition.config, partition.log_start_offset, partition.tier.end_offset, partition.high_watermark, stretches
        if inputs != self._expiry[0] or ages.passed_ms > self._expiry[2]:
            offset, until_ms = await expired_offset(self._cache, partition, ages)
            self._expiry = inputs, offset, until_ms
        return self._expiry[1]

    async def delete_orphans(self) -> None:
        """Only the last two folders can have any, because this also runs when a folder is full."""
        store, tier, start, last = self._store, self.partition.tier, self.partition.log_start_offset, self.folder_number
        names = [name for number in range(max(last - 1, 0), last + 1) for name in await store.names(self._folder_at(number))]
        found = await orphans(self._cache, names, tier, start)
        await store.delete([name for name in found if not self._is_left_to_collect(name)])
        self.may_have_orphans, self.checked_folder = False, last

    def _is_left_to_collect(self, name: str) -> bool:
        """Thinning also makes objects overlap. A backup may need the older one, and a later leader the newer one."""
        _, first_offset, _ = parse_name(name) or (0, 0, 0)
        return first_offset < self.partition.kept.end_offset or thinning_of(name).generation > 0

    async def sweep(self, offset: int) -> bool:
        """Delete some objects below `offset`, which is not above the log start. Return whether none is left."""
        tier = self.partition.tier
        for folder in await self._partition_folders():
            if not await self._sweep_folder(folder, offset):
                return False
        if offset > tier.swept_offset:
            await self._commit_spans(tier, [one for one in tier.spans if one.end_offset > offset], swept_offset=offset)
        return True

    async def _partition_folders(self) -> list[str]:
        """Objects that were copied here from the prefix of an earlier cluster lie below that cluster's id."""
        if not self._cache.requests.other_urls():
            return [self._folder]
        topics, _, partition = self._folder.split("/", 2)
        return [f"{root}/{partition}" for root in await self._store.folders(topics)]

    async def _sweep_folder(self, partition_folder: str, offset: int) -> bool:
        store = self._store
        oldest = self._oldest_folders.get(partition_folder, "")
        all_gone = True
        for folder in [one for one in await store.folders(partition_folder) if one >= oldest]:
            if all_gone:
                self._oldest_folders[partition_folder] = folder
            ends = {name: parsed[2] for name in await store.names(folder) if (parsed := parse_name(name))}
            old = [name for name, end in ends.items() if end <= offset]
            await store.delete(old[: self._limits.deletes_per_step])
            if len(old) > self._limits.deletes_per_step:
                return False
            if ends and not old:
                break
            all_gone &= len(old) == len(ends)
        return True
