"""Uploads what the chains of some partitions lack. Any replica can continue a chain, because pieces end at entries, not at files."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple

import msgspec
from crc32c import crc32c

from broker.backup.archive import BackupError, Chain, Piece, data_name, encode_entries
from broker.remote.bucket import Bucket
from broker.remote.threads import on_thread
from wal.api import GroupLog, ReadJob, StartState

READ_BYTES = 4 << 20
SHARED_BYTES = 1 << 20
"""Smaller pieces share an object."""
MERGED = 8
"""So many small pieces of one level are uploaded again as one. The manifest then grows with the data, not with time."""


class Cut(NamedTuple):
    """The end of a partition's backup.

    `segments`: of a compacted log, the end offset of each segment by its number. `state`: it is saved instead of the log.
    """

    log: GroupLog
    last_index: int
    read: Callable[[ReadJob], Awaitable[None]]
    segments: dict[int, int]
    state: StartState | None = None
    tiered_offset: int = 0


class Saver:
    """The uploads of one node for one backup. Its chains are valid after `flush`."""

    def __init__(self, bucket: Bucket, number: int) -> None:
        self._bucket = bucket
        self._number = number
        self._name = data_name(number)
        self._shared = bytearray()

    async def flush(self) -> None:
        if self._shared:
            await on_thread(self._bucket.put, self._name, bytes(self._shared))
            self._name, self._shared = data_name(self._number), bytearray()

    async def _store(self, data: bytes, index: int, end_offset: int, level: int = 0) -> Piece:
        if len(data) >= SHARED_BYTES:
            name, position = data_name(self._number), 0
            await on_thread(self._bucket.put, name, data)
        else:
            name, position = self._name, len(self._shared)
            self._shared += data
            if len(self._shared) >= READ_BYTES:
                await self.flush()
        return Piece(name, position, len(data), crc32c(data), index, end_offset, level)

    async def _store_state(self, state: StartState) -> Piece:
        return await self._store(msgspec.msgpack.encode(state), state.index, state.next_offset)

    async def extend(self, chain: Chain, cut: Cut) -> Chain:
        log, name = cut.log, f"{cut.log.topic}-{cut.log.partition}"
        if chain.index > cut.last_index:
            raise BackupError(f"the backup of {name} is newer than its log; after a return to older disks, give remote.url a new prefix")
        if cut.state is not None:
            return Chain(cut.last_index, await self._store_state(cut.state))
        start = chain.start
        pieces, level = _kept_pieces(chain, log)
        first_offset = pieces[-1].end_offset if pieces else 0
        while True:
            last = max(start.index if start else 0, pieces[-1].index if pieces else 0)
            if log.first_index > (start.index if start else 0) + 1:  # retention has deleted segments
                state = log.start_state_job()
                await cut.read(state)
                if state.found is None or not (start.index if start else 0) < state.found.index <= cut.last_index:
                    raise BackupError(f"the start of {name} has moved during the backup")
                start = await self._store_state(state.found)
                pieces = [piece for piece in pieces if piece.index > start.index]
            elif last < cut.last_index:
                job = log.read_job(last + 1, READ_BYTES)
                await cut.read(job)
                entries = [entry for entry in job.entries if entry.index - entry.merged <= cut.last_index]
                if entries and entries[0].index - entries[0].merged <= last + 1:
                    end = entries[-1]
                    pieces.append(await self._store(encode_entries(entries), end.index, end.base_offset + end.record_count, level))
                elif log.first_index <= last + 1:
                    raise BackupError(f"entry {last + 1} of {name} cannot be read")
            else:
                break
        # Compaction may have removed a record in favour of one after the cut.
        replaced = cut.segments.keys() - {segment.number for segment in log.segments()} if cut.segments else set()
        if any(cut.segments[number] > max(first_offset, log.start_offset) for number in replaced):
            raise BackupError(f"{name} was compacted during the backup")
        return Chain(cut.last_index, start, tuple(pieces))


def _kept_pieces(chain: Chain, log: GroupLog) -> tuple[list[Piece], int]:
    """The pieces that need no new upload, and the level of the next one.

    A chain begins again if compaction has passed its end, because a tombstone may be gone, or has removed most of its bytes.
    """
    pieces, level = list(chain.pieces), 0
    compacted = max((segment.end_offset for segment in log.segments() if segment.rewritten_ms >= 0), default=0)
    if pieces and compacted and (compacted > pieces[-1].end_offset or _size(pieces) > 2 * log.size_bytes + SHARED_BYTES):
        return [], 0
    while len(pieces) >= MERGED and pieces[-MERGED].end_offset >= compacted:
        tail = pieces[1 - MERGED :]
        if any(piece.level != level for piece in tail) or _size(tail) > READ_BYTES:
            break
        del pieces[1 - MERGED :]
        level += 1
    return pieces, level


def _size(pieces: list[Piece]) -> int:
    return sum(piece.size_bytes for piece in pieces)
