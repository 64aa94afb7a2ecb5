"""Uploads what the chains of some partitions lack. Any replica can continue a chain, because pieces end at entries, not at files.

A chain is a valid beginning of its log after every piece, so an interrupted upload goes on from there.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

import msgspec
from crc32c import crc32c
from msgspec.structs import replace

from broker.backup.archive import BackupError, Chain, Piece, Start, data_name, encode_entries
from broker.partition.partition import Partition
from broker.remote.limits import BackupLimits
from broker.remote.requests import TRANSFERS
from broker.remote.store import Store
from wal.api import GroupLog, ReadJob, StartState

MERGED = 8
"""So many small pieces of one level are uploaded again as one. The manifest then grows with the data, not with time."""
UPLOADS_MAX = 4
UPLOAD_RETRIES = 1
"""A second try is cheaper than a new step, and than the new cut that comes with it."""


class Overtaken(BackupError):
    """The log no longer has what it had at the cut. A later cut can succeed."""


@dataclass(slots=True)
class Cut:
    """The end of a partition's backup.

    `state`: it is saved instead of the log. `segments`: of a compacted log, the end offset of each segment by its number.
    `tiered_offset`: the records below it are in the bucket already. `first_offset`: where the upload began, -1 before that.
    """

    partition: Partition
    index: int
    term: int
    log_start_offset: int
    state: StartState | None = None
    segments: dict[int, int] = field(default_factory=dict)
    tiered_offset: int = 0
    first_offset: int = -1

    @staticmethod
    def of(partition: Partition) -> Cut:
        index, term = partition.group.applied_index, partition.leader_epoch
        cut = Cut(partition, index, term, partition.log_start_offset, tiered_offset=partition.tier.end_offset)
        if partition.observer is not None:
            cut.state = StartState(index, term, partition.high_watermark, b"", partition.observer.capture())
        elif partition.config.compacted:
            cut.segments = {segment.number: segment.end_offset for segment in partition.group.log.segments()}
        return cut

    @property
    def name(self) -> str:
        return f"{self.partition.topic}-{self.partition.index}"

    @property
    def needless_offset(self) -> int:
        """The backup needs no record below this offset."""
        config = self.partition.config
        return max(self.partition.local_start_offset, self.tiered_offset if config.tiered and not config.compacted else 0)

    def check(self, chain: Chain) -> None:
        """Raise Overtaken unless the whole `chain` shows the partition as it was at the cut, without records that were deleted since."""
        if self.state is not None:
            return
        if chain.start is not None and chain.start.end_offset > max(self.partition.log_start_offset, self.tiered_offset):
            raise Overtaken(f"records of {self.name} have left the disk during the backup")
        # Compaction may have removed a record in favour of one after the cut.
        log = self.partition.group.log
        replaced = self.segments.keys() - {segment.number for segment in log.segments()} if self.segments else set()
        if any(self.segments[number] > max(self.first_offset, log.start_offset) for number in replaced):
            raise Overtaken(f"{self.name} was compacted during the backup")

    async def read(self, job: ReadJob) -> None:
        done: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()
        self.partition.group.read(job, done.set_result)
        if error := await asyncio.shield(done):
            raise BackupError(f"{self.name} cannot be read: {error}")


class Saver:
    """One step of a node's uploads. Its chains are valid after `flush`. `time_ms`: of the cut. `complete_ms`: of the newest whole backup."""

    def __init__(self, store: Store, new_id: Callable[[], bytes], number: int, time_ms: int, complete_ms: int) -> None:
        self._store, self._new_id, self._number = store, new_id, number
        self._time_ms, self._complete_ms = time_ms, complete_ms
        self._limits = store.limits.backup
        self._name = data_name(number, new_id())
        self._shared = bytearray()
        self._uploads: deque[asyncio.Task[None]] = deque()
        self.size_bytes = 0
        self.last_name = ""

    @property
    def full(self) -> bool:
        return self.size_bytes >= self._limits.step_bytes

    async def flush(self) -> None:
        await self._put_shared()
        while self._uploads:
            await self._uploads.popleft()

    async def _put(self, name: str, data: bytes) -> None:
        account = self._store.memory.account(TRANSFERS)

        def ended(task: asyncio.Task[None]) -> None:
            account.add(-len(data))
            if not task.cancelled():
                task.exception()  # only the first failure of a step is reported

        while len(self._uploads) >= (1 if self._store.memory.short else UPLOADS_MAX):
            await self._uploads.popleft()
        account.add(len(data))
        self.last_name = name
        self._uploads.append(asyncio.ensure_future(self._store.put(name, data, UPLOAD_RETRIES)))
        self._uploads[-1].add_done_callback(ended)

    async def _put_shared(self) -> None:
        if self._shared:
            await self._put(self._name, bytes(self._shared))
            self._name, self._shared = data_name(self._number, self._new_id()), bytearray()

    async def _piece(self, data: bytes, index: int, end_offset: int, level: int = 0) -> Piece:
        self.size_bytes += len(data)
        if len(data) >= self._limits.shared_bytes:
            name, position = data_name(self._number, self._new_id()), 0
            await self._put(name, data)
        else:
            name, position = self._name, len(self._shared)
            self._shared += data
            if len(self._shared) >= self._limits.piece_bytes:
                await self._put_shared()
        return Piece(name, position, len(data), crc32c(data), index, end_offset, level)

    async def _begin_with(self, chain: Chain, state: StartState, cut: Cut) -> Chain:
        tiered = cut.partition.tier.end_offset > 0
        epochs = tuple(one for one in cut.partition.epochs() if one[1] <= state.next_offset) if tiered else ()
        start = await self._piece(msgspec.msgpack.encode(Start(state, epochs)), state.index, state.next_offset)
        chain = replace(chain, start=start, pieces=tuple(piece for piece in chain.pieces if piece.index > state.index))
        return chain if chain.pieces else replace(chain, index=state.index, term=state.term)

    async def _maybe_move_start(self, chain: Chain, cut: Cut) -> Chain:
        """Drop the pieces whose records are deleted or tiered."""
        log, offset, index = cut.partition.group.log, cut.needless_offset, chain.start.index if chain.start else 0
        later = offset > 0 and any(one.state_bytes and one.first_offset <= offset and one.first_index > index + 1 for one in log.segments())
        if later or log.first_index > index + 1:
            job = log.start_state_job(offset)
            await cut.read(job)
            if job.found is not None and job.found.index > index:
                return await self._begin_with(chain, job.found, cut)
        return chain

    async def extend(self, chain: Chain, cut: Cut) -> Chain:
        """Upload until the chain has reached the cut, or this step is full. The result then has a `reader_term`."""
        if cut.state is not None:
            return await self._begin_with(Chain(), cut.state, cut)
        log, level = cut.partition.group.log, 0
        if cut.first_offset < 0:
            if not continues(chain, cut, self._time_ms - max(chain.read_ms, self._complete_ms), self._limits):
                chain = Chain(read_ms=self._time_ms)
            chain, level = _without_merged(chain, log, self._limits.piece_bytes)
            cut.first_offset = chain.end_offset
        chain = await self._maybe_move_start(chain, cut)
        while chain.index < cut.index:
            if self.full:
                return replace(chain, reader_term=cut.term)
            if log.first_index > chain.index + 1:  # retention has deleted segments
                chain = await self._maybe_move_start(chain, cut)
                if log.first_index > chain.index + 1:
                    raise Overtaken(f"the start of {cut.name} has moved during the backup")
                continue
            job = log.read_job(chain.index + 1, self._limits.piece_bytes)
            await cut.read(job)
            entries = [entry for entry in job.entries if entry.index - entry.merged <= cut.index]
            if entries and entries[0].index - entries[0].merged <= chain.index + 1:
                end = entries[-1]
                piece = await self._piece(encode_entries(entries), end.index, end.base_offset + end.record_count, level)
                chain = replace(chain, index=end.index, term=end.term, pieces=(*chain.pieces, piece))
            elif log.first_index <= chain.index + 1:
                raise BackupError(f"entry {chain.index + 1} of {cut.name} cannot be read")
        return replace(chain, log_start_offset=cut.log_start_offset, read_ms=self._time_ms, reader_term=0)


def _compacted_offset(log: GroupLog) -> int:
    return max((segment.end_offset for segment in log.segments() if segment.rewritten_ms >= 0), default=0)


def continues(chain: Chain, cut: Cut, age_ms: int, limits: BackupLimits) -> bool:
    """Whether the log can be appended to `chain`, which has missed the last `age_ms`. Otherwise the partition is uploaded again."""
    log, config = cut.partition.group.log, cut.partition.config
    if not 0 < chain.index <= cut.index or log.term(chain.index) not in (None, chain.term):
        return False  # it is empty, or from another history
    if chain.start is not None and chain.start.end_offset > cut.needless_offset:
        return False  # the topic is no longer tiered
    compacted = _compacted_offset(log)
    if compacted and _size(chain.pieces) > 2 * log.size_bytes + limits.shared_bytes:
        return False
    # As for a consumer, a tombstone after the chain's end is safe for delete.retention.ms. A new leader may have received a compacted log.
    new_leader = config.compacted and (chain.reader_term or chain.term) != cut.term and cut.partition.high_watermark > chain.end_offset
    if new_leader and chain.reader_term:
        return False
    return 2 * age_ms < config.delete_retention_ms or not (new_leader or compacted > chain.end_offset)


def _without_merged(chain: Chain, log: GroupLog, piece_bytes: int) -> tuple[Chain, int]:
    """The part of `chain` that needs no new upload, and the level of the next piece."""
    pieces, level = list(chain.pieces), 0
    compacted = _compacted_offset(log) if len(pieces) >= MERGED else 0
    while len(pieces) >= MERGED and pieces[-MERGED].end_offset >= compacted and log.term(pieces[-MERGED].index) is not None:
        tail = pieces[1 - MERGED :]
        if any(piece.level != level for piece in tail) or _size(tail) > piece_bytes:
            break
        del pieces[1 - MERGED :]
        level += 1
    return (replace(chain, index=pieces[-1].index, term=log.term(pieces[-1].index) or 0, pieces=tuple(pieces)) if level else chain), level


def _size(pieces: tuple[Piece, ...] | list[Piece]) -> int:
    return sum(piece.size_bytes for piece in pieces)
