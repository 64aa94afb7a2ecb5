"""Reads the windows of one queue: one for new records, and a few for jobs that have waited. It runs one read at a time."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from broker.partition.api import SLOW, ReadResult
from broker.partition.partition import Partition
from broker.partition.runs import Run
from broker.shares.base.context import BLOCKED, ShareContext
from broker.shares.reading.open_batch import OpenBatch
from broker.shares.reading.slices import SliceCache
from broker.shares.reading.window import BATCHES_MAX, Window
from chronik._jobs.delays import DELIVER_AT
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.records.batch import HEADER_BYTES
from chronik._kafka.records.compression import CompressionError, decompress
from wal.entry import Buffer

READ_BYTES_MIN, READ_BYTES_MAX = 16 << 10, 1 << 20
OLD_WINDOWS_MAX = 8
INLINE_RECORDS_MAX = 2_000
"""A batch with more records, or a compressed one, is opened on a thread."""
WINDOWS_BYTES = 32 << 20
"""When the windows of a node take more, each read is small. It still returns a whole batch, so at twice as much the oldest are dropped."""
READS_MAX = 8
"""One fetch waits for at most so many reads. So many queues always keep their windows, or one could be dropped before it is used."""
LARGE_BYTES = 2 * READ_BYTES_MAX
"""Reads that may return a batch above this size take turns. A fetch waits for only one, and only one queue keeps its windows in any case."""
READ_COST = 250
"""Starting a read costs a queue so many steps of its turn on the event loop."""
NEARBY_BYTES = 64 << 10
TURNS_READ = 32
"""A queue that is scheduled by key reads so many times as much as it needs now. The read then serves the next turns of these keys, too."""
POSTPONED_MS = 500


def _expander(context: ShareContext) -> Callable[[int, Buffer], Buffer]:
    """Return a function that decompresses within the node's limits. It raises KafkaError if `ExpansionLimit` allows no more now."""
    limit, bytes_max, now_ms = context.node.expansion, context.node.max_decompressed_bytes, context.clock.now_ms()
    return lambda codec, records: decompress(codec, records, bytes_max) if limit is None else limit.decompress(now_ms, codec, records, bytes_max)


class _Search:
    """Searches a window for delayed and resent jobs, on the thread that decompresses."""

    def __init__(self, window: Window, topic: str, context: ShareContext) -> None:
        self._topic = topic
        self._window = window
        self._expand = _expander(context)
        self._wall_ms = context.wall_time_ms()
        self.postponed = False

    def run(self) -> None:
        try:
            self._window.search_runs(self._expand, self._wall_ms, self._topic)
        except KafkaError:
            self.postponed = True


class _Opening:
    """Opens one batch, inline or on that thread."""

    def __init__(self, batch: memoryview, codec: int, context: ShareContext) -> None:
        self._batch = batch
        self._codec = codec
        self._expand = _expander(context)
        self.result: OpenBatch | None = None
        self.postponed = False

    def run(self) -> None:
        try:
            self.result = OpenBatch.of(self._batch, bytes(self._expand(self._codec, self._batch[HEADER_BYTES:])))
        except KafkaError:
            self.postponed = True
        except CompressionError, IndexError, ValueError:
            self.result = None  # the member gets the whole batch, and can reject it


class Loader:
    """Owns the windows of one queue, and counts their memory. It calls `loaded` whenever a read has ended."""

    def __init__(self, partition: Partition, context: ShareContext, loaded: Callable[[], None], window_type: type[Window]) -> None:
        self._window_type = window_type
        self.partition = partition
        self.context = context
        self._loaded = loaded
        self._closed = False
        self._counted_bytes = 0
        self._ahead_bytes = READ_BYTES_MAX
        self._read_committed = False
        self.new: Window | None = None
        """The intake admits the records of this window."""
        self.old: list[Window] = []
        """These windows have records that the ledger knows already. The newest comes first."""
        self._slices = SliceCache()
        self.busy = False
        """A read, a search or the opening of a batch is running."""
        self.large = False
        """That read may return a large batch."""
        self.is_by_key = False
        """The queue needs the keys of each batch, and comes back for the jobs that have waited for their keys."""
        self.error = ErrorCode.NONE
        """The last read has failed with this error, which no fetch has reported yet."""

    def check_last_read(self) -> None:
        """Raise the error of the last read as a KafkaError, once."""
        if self.error:
            error, self.error = self.error, ErrorCode.NONE
            raise KafkaError(error)

    def maybe_set_isolation(self, read_committed: bool) -> None:
        """Follow the group's isolation level, unless a read is running. The windows of the other level have other records, and are dropped."""
        if read_committed != self._read_committed and not self.busy:
            self._read_committed = read_committed
            self.drop()

    def find(self, offset: int) -> Window | None:
        """Return a window with this offset. A slice is preferred to a window whose batch would have to be opened again."""
        for window in (self.new, *self.old):
            if window is not None and window.covers(offset):
                return window if window.place_of(offset) in window.opened else self._slices.find(offset) or window
        return self._slices.find(offset)

    def prepare(self, spans: list[tuple[int, int]], keys: int) -> int:
        """Take a step towards having the first record of each span open in memory, with a slice for the next turns of its key.

        It removes the spans that are done. It returns its cost, or 0 if the caller must wait for `loaded`. So many `keys` take turns.
        """
        done = 0
        while done < len(spans) and self._slices.is_open(spans[done][0]):
            done += 1
        if done:
            del spans[:done]
            return done
        offset = spans[0][0]
        window = self.find(offset)
        if window is None and offset >= self.partition.log_start_offset:
            return self.maybe_read_old(self._nearby(spans), TURNS_READ)
        if window is not None and window.next_offset(offset) == offset:
            place = window.place_of(offset)
            if place not in window.opened and window.stops[place] - window.firsts[place] > 1:
                return self.open(window, place)
            if self._slices.find(offset) is None:
                self._slices.add(window, offset, keys, self.is_lean())
                self._count()
        del spans[0]
        return 1

    def _nearby(self, spans: list[tuple[int, int]]) -> Run:
        """Join the first spans, as long as the records between them are cheaper to read along than to skip with a further read."""
        partition = self.partition
        first, stop = spans[0]
        gap = NEARBY_BYTES * (partition.high_watermark - first) // max(partition.available_bytes(first), 1)
        for next_first, next_stop in spans:
            if next_first - stop > gap:
                break
            stop = next_stop
        return Run(first, stop)

    def has_large_window(self, offset: int) -> bool:
        window = self.find(offset)
        return window is not None and len(window.data) > LARGE_BYTES

    def maybe_read_new(self, offset: int) -> int:
        """Start to read the window of new records. Return the cost, or 0 if the last read runs or has failed."""
        if self.busy or self.error:
            return 0
        if self.is_by_key and self.new is not None and not self.is_lean():
            self.old = [self.new, *self.old[: OLD_WINDOWS_MAX - 1]]
        self.new = None
        self._read(offset, self._ahead_bytes, self._read_committed, self._inspect)
        return READ_COST

    def maybe_read_old(self, run: Run, times: int = 1) -> int:
        """Start to read the records of `run`, and what follows up to so many times their size. Return the cost, as `maybe_read_new` does."""
        if self.busy or self.error:
            return 0
        del self.old[0 if self.is_lean() else OLD_WINDOWS_MAX - 1 :]
        size = self.partition.available_bytes(run.first) - self.partition.available_bytes(run.stop)
        is_decided = run.first < self.partition.last_stable_offset  # else it was admitted before the level changed, and is delivered
        self._read(run.first, times * size, self._read_committed and is_decided, self._keep_old)
        return READ_COST

    def open(self, window: Window, place: int) -> int:
        """Add a batch to `window.opened`. Return the cost, or 0 if the caller must wait for `loaded`."""
        if self.busy:
            return 0
        (codec, count), batch = window.shape(place), window.batches(place, place)
        job = _Opening(batch, codec, self.context)
        if not codec and count <= INLINE_RECORDS_MAX and len(batch) <= READ_BYTES_MAX:
            job.run()
            window.keep(place, job.result)
            self._slices.count(window)
            self._count()
            return 1 + count // 20

        def done(error: BaseException | None) -> None:
            if error is not None:
                self.context.warn("%s-%d: a batch cannot be divided, and is sent whole: %r", self.partition.topic, self.partition.index, error)
            if job.postponed and self.is_by_key:
                self._end_after(POSTPONED_MS)
                return
            window.keep(place, job.result)
            self._slices.count(window)
            self._end()

        self.busy = True
        self._count(len(batch))
        self._make_room(READS_MAX)
        self.context.node.run_on_thread(job, done)
        return int(not self.busy)

    def is_lean(self) -> bool:
        """Return whether the windows of the node have used up their memory."""
        budget = self.context.budget
        return budget.short or self.context.windows.used_bytes > budget.part(WINDOWS_BYTES)

    def _read(self, offset: int, size: int, read_committed: bool, then: Callable[[Window], None]) -> None:
        def done(result: ReadResult) -> None:
            if result.size and not self._closed:
                window = self._window_type(offset, result)
                self._maybe_drop_overlapped(window)
                then(window)
            elif result.error is SLOW:
                self._end_after(100)
            else:  # out of range: the records were deleted meanwhile, and the next attempt skips them
                self._end(ErrorCode.NONE if result.error == ErrorCode.OFFSET_OUT_OF_RANGE else result.error)

        def start() -> None:
            wanted = READ_BYTES_MIN if self.is_lean() else min(max(size, READ_BYTES_MIN), READ_BYTES_MAX)
            self._count(wanted)
            self._make_room(1 if self.large else READS_MAX)
            self.partition.read(offset, wanted, -1, read_committed, True, done)

        self.busy = True
        self.large = self._may_be_large(offset)
        if self.large:
            self.context.large_reads.add(self, start)  # until its turn, it stays in `cached`, and may lose its windows
        else:
            start()

    def _maybe_drop_overlapped(self, window: Window) -> None:
        """A record that compaction has removed has no key in the newer window. From an older one, it would be delivered out of turn."""
        if not self.is_by_key or not self.partition.config.compacted:
            return
        self.old = [one for one in self.old if not _overlap(one, window)]
        self._slices.remove(partial(_overlap, other=window))
        if self.new is not None and _overlap(self.new, window):
            self.new = None

    def _may_be_large(self, offset: int) -> bool:
        """Reads from a bucket take no turn, because they could keep it for long."""
        partition = self.partition
        allows_large_batches = partition.config.max_message_bytes > LARGE_BYTES
        return allows_large_batches and offset >= partition.local_start_offset and partition.available_bytes(offset) > LARGE_BYTES

    def _make_room(self, kept: int) -> None:
        context = self.context
        while len(context.cached) > kept and context.windows.used_bytes > 2 * context.budget.part(WINDOWS_BYTES):
            drop, _ = context.cached.popitem(last=False)
            drop()

    def _keep_old(self, window: Window) -> None:
        window.start = min([window.start, *window.firsts[:1]])
        self.old.insert(0, window)
        self._end()

    def _inspect(self, window: Window) -> None:
        if window.firsts:  # with tiny batches, most of a large read would be dropped
            self._ahead_bytes = len(window.batches(0, len(window.firsts) - 1)) * BATCHES_MAX // len(window.firsts)
        if window.needs_search():
            search = _Search(window, self.partition.topic, self.context)
            self._count(len(window.data))
            self.context.node.run_on_thread(search, partial(self._searched, window, search))
        else:
            window.find_runs()
            self.new = window
            self._end()

    def _searched(self, window: Window, search: _Search, error: BaseException | None) -> None:
        name = f"{self.partition.topic}-{self.partition.index}"
        if error is not None:
            self.context.report(BLOCKED, "%s: records cannot be searched for the header %s: %r", name, DELIVER_AT, error)
            self._end(ErrorCode.UNKNOWN_SERVER_ERROR)
            return
        if search.postponed:
            if not window.runs:
                self._end_after(POSTPONED_MS)
                return
            window.cut(window.runs[-1].stop)
        self.new = None if self._closed else window
        self._end()

    def _end(self, error: ErrorCode = ErrorCode.NONE) -> None:
        self.busy, self.error = False, error
        self._count()
        self._end_turn()
        self._loaded()

    def _end_after(self, pause_ms: int) -> None:
        """Delay the next attempt. Other queues may read meanwhile."""
        self._end_turn()
        self.context.clock.call_later(pause_ms, self._end)

    def _end_turn(self) -> None:
        if self.large:
            self.large = False
            self.context.large_reads.remove(self)

    def _count(self, reading_bytes: int = 0) -> None:
        size = reading_bytes + self._slices.size_bytes + sum(window.size_bytes for window in (self.new, *self.old) if window is not None)
        self.context.windows.add(size - self._counted_bytes)
        self._counted_bytes = size
        self.context.cached.pop(self.drop, None)
        if size and not self.busy:
            self.context.cached[self.drop] = None

    def drop(self) -> None:
        self.new, self.old = None, []
        self._slices = SliceCache()
        self._count()

    def close(self) -> None:
        self._closed = True
        self._end_turn()
        self.drop()


def _overlap(one: Window, other: Window) -> bool:
    """A window's first batch may begin before the offset that was asked for."""
    return one.start < other.stop and min([other.start, *other.firsts[:1]]) < one.stop
