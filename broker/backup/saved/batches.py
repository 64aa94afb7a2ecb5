"""Reads the batches of one partition from a backup, from any offset on: first the tiered ones, then those of its chain. Loop thread only.

Commands in the chain are not passed on. They belong to the original: its log start, and its objects in the bucket. `positions.py`
reads those of its queues.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing
from functools import partial
from typing import NamedTuple

import msgspec

from broker.backup.archive import Archive, Chain, Damaged, Piece, Start, read_entries
from broker.backup.restore.window import Window
from broker.backup.saved.allowance import Allowance
from broker.partition.observer import split_state
from broker.partition.state import decode_command, decode_state
from broker.partition.tier_state import TierState
from broker.remote.bucket import DamagedObject, MissingObject, Readable
from broker.remote.requests import Requests
from broker.remote.spans import Span, unpack_index
from chronik._kafka.records.batch import LOG_OVERHEAD_BYTES, stored_batches
from chronik._kafka.records.reader import Record, RecordError, read_batches
from wal.entry import Entry, EntryKind

AHEAD_BYTES = 8 << 20
AHEAD_REQUESTS = 4


class Stretch(NamedTuple):
    """Whole batches, and the offset up to which there are no others. `lost`: an earlier, partial restore has lost these offsets."""

    batches: memoryview
    end_offset: int
    lost: bool = False


class Head(NamedTuple):
    """The beginning of a saved partition. Its records below `tiered_end` are in `spans`."""

    start_offset: int
    tiered_end: int = 0
    spans: Sequence[Span] = ()


class _Download(NamedTuple):
    size_bytes: int
    run: Callable[[], Awaitable[Stretch]]


class ChainReader:
    """Reads one saved partition. Its methods raise Damaged if an object is lost, and BackupError or BucketError if the bucket is away."""

    def __init__(self, requests: Requests, chain: Chain, allowance: Allowance) -> None:
        self._requests = requests
        self._allowance = allowance
        self._chain = chain

    async def head(self) -> Head:
        chain = self._chain
        if chain.start is None or chain.start.end_offset <= chain.log_start_offset:
            return Head(chain.log_start_offset)
        first_offset = chain.start.end_offset
        spans = await self._find_spans(chain.start) if chain.spans is None else chain.spans
        if not spans or spans[-1].end_offset < first_offset:
            return Head(first_offset)  # the records before it were deleted while the backup was made
        return Head(max(chain.log_start_offset, spans[0].first_offset), first_offset, spans)

    async def _find_spans(self, piece: Piece) -> Sequence[Span]:
        """A chain of 0.3.0 does not list them. Its start is older than the upload of the records before it, so later commands may have them."""
        own, _ = split_state(await self._requests.call(partial(start_state, self._chain)))
        tier = decode_state(own).tier
        for link in links_of(self._chain):
            if tier.end_offset >= piece.end_offset:
                break
            tier = await self._requests.call(partial(_tier_after, tier, link))
        return tier.spans

    async def stretches(self, head: Head, offset: int) -> AsyncGenerator[Stretch]:
        """All from `offset` on. They may overlap, and begin below it. A few are downloaded ahead.

        The memory of one counts as free when the next is asked for, so the caller must not keep it.
        """
        memory = self._requests.memory
        allowance = self._allowance
        running: deque[tuple[int, asyncio.Future[Stretch]]] = deque()

        def is_full() -> bool:
            ahead_bytes = sum(size_bytes for size_bytes, _ in running)
            return len(running) >= AHEAD_REQUESTS or ahead_bytes >= memory.part(AHEAD_BYTES) or memory.short

        try:
            async with aclosing(self._downloads(head, offset)) as downloads:
                async for download in downloads:
                    while running and not allowance.fits(download.size_bytes):
                        yield await running[0][1]
                        allowance.give_back(running.popleft()[0])
                    await allowance.take(download.size_bytes)
                    running.append((download.size_bytes, _start(download, allowance.window)))
                    while running and is_full():
                        yield await running[0][1]
                        allowance.give_back(running.popleft()[0])
            while running:
                yield await running[0][1]
                allowance.give_back(running.popleft()[0])
        finally:
            for size_bytes, future in running:
                future.cancel()
                allowance.give_back(size_bytes)

    async def _downloads(self, head: Head, offset: int) -> AsyncGenerator[_Download]:
        waiting = list(reversed(head.spans)) if offset < head.tiered_end else []
        while waiting:
            span = waiting.pop()
            if span.end_offset <= offset or span.first_offset >= head.tiered_end:
                continue
            if span.level:
                waiting += reversed(unpack_index(await self._tiered_bytes(span)))
            else:
                yield _Download(span.length, partial(self._block, span, min(span.end_offset, head.tiered_end)))
        for link in links_of(self._chain):
            if link.end_offset > offset:
                yield _Download(link.pieces[0].size_bytes, partial(self._requests.call, partial(_batches_of, link)))

    async def _block(self, span: Span, end_offset: int) -> Stretch:
        """Only up to `end_offset`: a block that was uploaded during the backup may have later records."""
        if not span.length:
            return Stretch(memoryview(b""), end_offset, lost=True)
        batches = memoryview(await self._tiered_bytes(span))[: span.size_bytes]
        if end_offset < span.end_offset:
            batches = batches[: position_of(batches, end_offset)]
        return Stretch(batches, end_offset)

    async def _tiered_bytes(self, span: Span) -> bytes:
        try:
            return await self._requests.download(span)
        except (MissingObject, DamagedObject) as error:
            raise Damaged(str(error)) from error


async def records_of(chain: Chain, requests: Requests, wanted: Callable[[Record], bool]) -> list[Record]:
    """Return the `wanted` records of a partition without transactions, in order. `wanted` runs on a thread. Raises like `ChainReader`."""
    reader = ChainReader(requests, chain, Allowance(requests.memory))
    head = await reader.head()
    offset = head.start_offset
    found: list[Record] = []
    async with aclosing(reader.stretches(head, offset)) as stretches:
        async for stretch in stretches:
            found += await requests.on_thread(partial(_select, stretch.batches, offset, wanted))
            offset = max(offset, stretch.end_offset)
    return found


def _select(batches: memoryview, offset: int, wanted: Callable[[Record], bool]) -> list[Record]:
    try:
        return [record for record in read_batches(batches) if record.offset >= offset and wanted(record)]
    except RecordError as error:
        raise Damaged(f"a batch after offset {offset} cannot be read: {error}") from error


def position_of(batches: memoryview, offset: int) -> int:
    """Return the size of the batches that end at or before `offset`."""
    position = 0
    for base_offset, length, _, last_delta, *_ in stored_batches((batches,)):
        if base_offset + last_delta >= offset:
            break
        position += LOG_OVERHEAD_BYTES + length
    return position


def _start(download: _Download, window: Window) -> asyncio.Future[Stretch]:
    async def timed() -> Stretch:
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        stretch = await download.run()
        window.note(download.size_bytes, loop.time() - began_s)
        return stretch

    future = asyncio.ensure_future(timed())
    future.add_done_callback(lambda done: done.cancelled() or done.exception())  # only the first failure is reported
    return future


def links_of(chain: Chain) -> Iterator[Chain]:
    """One chain for each piece. Its start only says where the piece before it ends."""
    before = chain.start
    for piece in chain.pieces:
        yield Chain(piece.index, start=before, pieces=(piece,))
        before = piece


def start_state(chain: Chain, bucket: Readable) -> bytes:
    """Return the state of the partition before the first piece of its chain."""
    return msgspec.msgpack.decode(Archive(bucket).read(chain.start), type=Start).state.data if chain.start is not None else b""


def entries_of(link: Chain, bucket: Readable, kind: EntryKind) -> Iterator[Entry]:
    return (entry for entries in read_entries(link, Archive(bucket).read) for entry in entries if entry.kind == kind)


def _batches_of(link: Chain, bucket: Readable) -> Stretch:
    batches = b"".join(entry.payload() for entry in entries_of(link, bucket, EntryKind.DATA))
    return Stretch(memoryview(batches), link.end_offset)


def _tier_after(tier: TierState, link: Chain, bucket: Readable) -> TierState:
    for entry in entries_of(link, bucket, EntryKind.COMMAND):
        command = decode_command(entry.payload())
        if isinstance(command, TierState) and command.follows(tier):
            tier = command
    return tier
