"""Uploads what the chains of some partitions lack. Any replica can continue a chain, because pieces end at entries, not at files.

A chain is a valid beginning of its log after every piece, so an interrupted upload goes on from there.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from operator import itemgetter

import msgspec
from crc32c import crc32c
from msgspec.structs import replace

from broker.backup.archive import Archive, BackupError, Chain, Damaged, Piece, Row, Start, data_name, rows_of
from broker.backup.settling import SETTLED, is_shared, merges, shared_tail, size_of
from broker.partition.partition import Partition
from broker.remote.limits import BackupLimits
from broker.remote.requests import TRANSFERS
from broker.remote.spans import generation_of
from broker.remote.store import Store
from wal.api import GroupLog, ReadJob, StartState

MERGED = 8
"""So many small pieces of one level are uploaded again as one, so that a short interval does not fill the manifest."""
UPLOADS_MAX = 4
SMALL_UPLOADS_MAX = 16
UPLOAD_RETRIES = 1
"""A second try is cheaper than a new step, and than the new cut that comes with it."""


class Overtaken(BackupError):
    """The log no longer has what it had at the cut. A later cut can succeed."""


@dataclass(slots=True)
class Cut:
    """The end of a partition's backup.

    `state`: it is saved instead of the log. `segments`: of a log that may be compacted or thinned, the end offset of each segment by its number.
    `tiered_offset`: the records below it are in the bucket already. `first_offset`: where the upload began, -1 before that.
    `generation`: of the tiered objects.
    """

    partition: Partition
    index: int
    term: int
    log_start_offset: int
    state: StartState | None = None
    segments: dict[int, int] = field(default_factory=dict)
    tiered_offset: int = 0
    first_offset: int = -1
    generation: int = 0

    @staticmethod
    def of(partition: Partition) -> Cut:
        index, term = partition.group.applied_index, partition.leader_epoch
        cut = Cut(partition, index, term, partition.log_start_offset, tiered_offset=partition.tier.end_offset)
        cut.generation = generation_of(partition.tier.spans)
        if partition.observer is not None:
            cut.state = StartState(index, term, partition.high_watermark, b"", partition.observer.capture())
        elif partition.config.compacted or partition.shares.number:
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
        if generation_of(chain.spans or ()) > self.generation:
            raise Overtaken(f"the tiered records of {self.name} were thinned during the backup")
        # Compaction may have removed a record in favour of one after the cut, and thinning a job that was finished after it.
        log = self.partition.group.log
        replaced = self.segments.keys() - {segment.number for segment in log.segments()} if self.segments else set()
        if any(self.segments[number] > max(self.first_offset, log.start_offset) for number in replaced):
            raise Overtaken(f"{self.name} was compacted during the backup")

    async def read(self, job: ReadJob) -> None:
        done: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()
        self.partition.group.read(job, done.set_result)
        if error := await asyncio.shield(done):
            raise BackupError(f"{self.name} cannot be read: {error}")

    async def read_rows(self, after: int, index: int, size_bytes: int) -> list[Row]:
        """The entries that follow entry `after`, at least up to `index` if the log still has them. `size_bytes`: their expected size."""
        log = self.partition.group.log
        rows: list[Row] = []
        while log.first_index <= after + 1 <= index:
            job = log.read_job(after + 1, size_bytes)
            await self.read(job)
            if not job.entries:
                break
            rows += rows_of(job.entries)
            after = job.entries[-1].index
        return rows


class Upkeep(msgspec.Struct, frozen=True):
    """What a round does besides adding entries. The defaults hold under a controller of 0.3.0, which drops the ages of chains.

    `settles`: see `broker.backup.settling`. `keep_ms`: a large chain is begun again at this age if compaction has erased some of its records.
    """

    settles: bool = False
    keep_ms: int = 0
    small_pieces_max: int = 0


class Saver:
    """One step of a node's uploads. Its chains are valid after `flush`. `time_ms`: of the cut. `complete_ms`: of the newest whole backup."""

    def __init__(self, store: Store, new_id: Callable[[], bytes], number: int, time_ms: int, complete_ms: int, upkeep: Upkeep) -> None:
        self._store, self._new_id, self._number = store, new_id, number
        self._time_ms, self._complete_ms = time_ms, complete_ms
        self._upkeep = upkeep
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

        uploads_max = SMALL_UPLOADS_MAX if len(data) < self._limits.shared_bytes else UPLOADS_MAX
        while len(self._uploads) >= (1 if self._store.memory.short else uploads_max):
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
        if len(data) >= self._limits.shared_bytes or self._upkeep.settles or level == SETTLED:
            name, position = data_name(self._number, self._new_id()), 0
            level = SETTLED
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
        pieces = [piece for piece in chain.pieces if piece.index > state.index]
        if pieces and all(piece.index != state.index for piece in chain.pieces):
            pieces[0] = replace(pieces[0], level=0)  # it has deleted entries, so the next settled backup uploads it again
        chain = replace(chain, start=start, pieces=tuple(pieces))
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
            return await self._save_state(chain, cut.state, cut)
        try:
            return await self._extend(chain, cut)
        except Damaged:  # a piece that was to be settled is neither in the log nor in the bucket
            cut.first_offset = -1
            return await self._extend(Chain(), cut)

    async def _save_state(self, chain: Chain, state: StartState, cut: Cut) -> Chain:
        is_current = (chain.index, chain.term) == (state.index, state.term)
        if is_current and chain.start is not None and chain.start.level == SETTLED:
            return chain
        return await self._begin_with(Chain(spans=()), state, cut)

    def _continued(self, chain: Chain, cut: Cut) -> tuple[Chain, int]:
        """The part of `chain` to which the upload adds, and the level of the next piece."""
        log = cut.partition.group.log
        missed_ms = self._time_ms - max(chain.read_ms, self._complete_ms)
        if not continues(chain, cut, missed_ms, self._limits) or self._is_due_for_erasure(chain, log):
            return Chain(read_ms=self._time_ms, begun_ms=self._time_ms, compacted_offset=_compacted_offset(log)), 0
        if self._upkeep.settles:
            return chain, 0
        return _without_merged(chain, log, self._limits.piece_bytes, cut.partition.kept.end_offset)

    def _is_due_for_erasure(self, chain: Chain, log: GroupLog) -> bool:
        """Kept backups hold each upload of a log, so a large one waits until the upload before it is about to expire."""
        upkeep = self._upkeep
        if not upkeep.keep_ms or _compacted_offset(log) <= chain.compacted_offset:
            return False
        is_old = abs(self._time_ms - chain.begun_ms) >= upkeep.keep_ms  # a clock that was ahead must not put it off
        return log.size_bytes < self._limits.shared_bytes or (upkeep.settles and is_old)

    async def _extend(self, chain: Chain, cut: Cut) -> Chain:
        log, level = cut.partition.group.log, 0
        if cut.first_offset < 0:
            chain, level = self._continued(chain, cut)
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
                chain = await self._append(chain, cut, rows_of(entries), level)
                if chain.pieces[-1].level == SETTLED:
                    level = SETTLED  # the small rest of a large upload would have to be uploaded twice
            elif log.first_index <= chain.index + 1:
                raise BackupError(f"entry {chain.index + 1} of {cut.name} cannot be read")
        if self._upkeep.settles:
            for positions in reversed(merges(chain, self._upkeep.small_pieces_max, self._limits)):
                if self.full:
                    return replace(chain, reader_term=cut.term)
                chain = await self._replace(chain, positions, await self._saved_rows(chain, positions, cut), SETTLED)
            chain = await self._settle_start(chain)
        spans = tuple(span for span in cut.partition.tier.spans if span.end_offset > cut.log_start_offset)
        return replace(chain, log_start_offset=cut.log_start_offset, read_ms=self._time_ms, reader_term=0, spans=spans)

    async def _append(self, chain: Chain, cut: Cut, rows: list[Row], level: int) -> Chain:
        """A settled backup joins the new entries with the shared pieces before them."""
        first = end = len(chain.pieces)
        if self._upkeep.settles:
            new_bytes = sum(map(len, map(itemgetter(5), rows)))
            first = shared_tail(chain, self._limits.piece_bytes - new_bytes, self._limits)
        positions = range(first, end)
        saved = await self._saved_rows(chain, positions, cut) if positions else []
        term, index, *_ = rows[-1]
        return replace(await self._replace(chain, positions, saved + rows, level), index=index, term=term)

    async def _replace(self, chain: Chain, positions: range, rows: Sequence[Row], level: int) -> Chain:
        """Upload `rows` as the piece that takes the place of those at `positions`."""
        _, index, _, base_offset, record_count, _ = rows[-1]
        piece = await self._piece(msgspec.msgpack.encode(rows), index, base_offset + record_count, level)
        return replace(chain, pieces=(*chain.pieces[: positions.start], piece, *chain.pieces[positions.stop :]))

    async def _settle_start(self, chain: Chain) -> Chain:
        start = chain.start
        if start is None or not is_shared(start, self._limits):
            return chain
        return replace(chain, start=await self._piece(await self._download(start), start.index, start.end_offset))

    async def _saved_rows(self, chain: Chain, positions: range, cut: Cut) -> list[Row]:
        """The entries of some pieces, without those before the chain's start. Raises Damaged.

        A piece comes from the log if that still has the very same bytes, and else from the bucket.
        """
        start_index = chain.start.index if chain.start else 0
        after = chain.pieces[positions.start - 1].index if positions.start else start_index
        pieces = chain.pieces[positions.start : positions.stop]
        logged = await cut.read_rows(after, pieces[-1].index, size_of(pieces))
        rows: list[Row] = []
        first = 0
        for piece in pieces:
            end = bisect_right(logged, piece.index, key=itemgetter(1))
            some = logged[first:end]
            first = end
            data = msgspec.msgpack.encode(some)
            if len(data) != piece.size_bytes or crc32c(data) != piece.crc:
                some = msgspec.msgpack.decode(await self._download(piece), type=list[Row])
            rows += some
        return rows[bisect_right(rows, start_index, key=itemgetter(1)) :]

    async def _download(self, piece: Piece) -> bytes:
        return await self._store.read(lambda bucket: Archive(bucket).read(piece))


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
    has_shrunk = compacted or cut.partition.kept.end_offset > cut.needless_offset
    if has_shrunk and size_of(chain.pieces) > 2 * log.size_bytes + limits.shared_bytes:
        return False
    # As for a consumer, a tombstone after the chain's end is safe for delete.retention.ms. A new leader may have received a compacted log.
    new_leader = config.compacted and (chain.reader_term or chain.term) != cut.term and cut.partition.high_watermark > chain.end_offset
    if new_leader and chain.reader_term:
        return False
    return 2 * age_ms < config.delete_retention_ms or not (new_leader or compacted > chain.end_offset)


def _without_merged(chain: Chain, log: GroupLog, piece_bytes: int, thinned_offset: int = 0) -> tuple[Chain, int]:
    """The part of `chain` that needs no new upload, and the level of the next piece."""
    pieces, level = list(chain.pieces), 0
    compacted = max(_compacted_offset(log), thinned_offset) if len(pieces) >= MERGED else 0
    while len(pieces) >= MERGED and pieces[-MERGED].end_offset >= compacted and log.term(pieces[-MERGED].index) is not None:
        tail = pieces[1 - MERGED :]
        if any(piece.level != level for piece in tail) or size_of(tail) > piece_bytes:
            break
        del pieces[1 - MERGED :]
        level += 1
    return (replace(chain, index=pieces[-1].index, term=log.term(pieces[-1].index) or 0, pieces=tuple(pieces)) if level else chain), level
