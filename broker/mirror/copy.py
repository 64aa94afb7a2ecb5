"""The copy of one partition, on its leader: what the source's answers mean for it. No I/O."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator

from msgspec.structs import replace

from broker.io.ages import FUTURE_MS
from broker.mirror.source import NO_TOPIC_ID, Leader
from broker.mirror.status import PartitionStatus, State, texts_of
from broker.partition.copy_writer import CopyWriter
from broker.partition.partition import Partition
from chronik._kafka.gaps import Retained, skips_offsets
from chronik._kafka.protocol._generated.fetch import PartitionData
from chronik._kafka.records.copied import DamagedBatchError, UnusableBatchError

log = logging.getLogger("chronik_cluster")

NOTE_MS_MIN = 150_000
"""The times of a copy are stored in each quarter of delete.retention.ms, but not more often than this, because that costs an entry.

A new leader knows only the stored times. So it may take the copy for further behind than it was, but never for less."""
GAP_SHOWN_MS = 3_600_000
TOMBSTONES_MISSED = "the copy was behind for longer than delete.retention.ms, so it may keep deleted keys; delete the topic here to copy it again"
MARKER_LOST = "the copy rested for longer than delete.retention.ms, and the source may have removed the marker of a transaction that is open here"


def is_another_topic(source_id: bytes, known_id: bytes) -> bool:
    """Topics of a cluster that was upgraded from before Kafka 2.8 may have no id yet."""
    return source_id != known_id and NO_TOPIC_ID not in (source_id, known_id)


def missed_tombstones(partitions: Iterable[PartitionStatus]) -> list[str]:
    """The copies that may differ from the source for good, although they have all of its offsets."""
    return texts_of((one, one.warning) for one in partitions if one.warning == TOMBSTONES_MISSED)


class Copy:
    """`leader`: in the source, None while it must be looked up. `checked`: that leader has confirmed that it has what was copied so far.

    `trouble`: why nothing is copied at the moment. `source_end`: the source's high watermark when it was last seen.
    """

    def __init__(self, partition: Partition, writer: CopyWriter, source_id: bytes, wall_time_ms: Callable[[], int]) -> None:
        self.partition = partition
        self.writer = writer
        self.place = (partition.topic, partition.index)
        self.leader: Leader | None = None
        self.checked = False
        self.trouble = "the source has not answered yet"
        self.source_end: int | None = None
        self._source_id = source_id
        self._wall_time_ms = wall_time_ms
        self._complete_ms = wall_time_ms()
        self._caught_up_ms = 0  # as `CopyState.complete_ms`, but exact; 0 until it happens under this leader
        self._copied_ms = 0  # the same for `CopyState.copied_ms`
        self._accepted_offset = 0
        """The source's gaps below this offset were there when the copy began, or are reported."""

    @property
    def position(self) -> int:
        """The offset to fetch. The batch that contains the source's log start may begin below it."""
        return max(self.writer.end_offset, self.writer.state.start_offset)

    def follow(self, leader: Leader) -> None:
        if is_another_topic(leader.topic_id, self._source_id):
            self.stop("the topic was deleted in the source and created again")
        elif leader.broker < 0:
            self.wait("the partition has no leader in the source")
        elif leader != self.leader:
            self.leader, self.checked = leader, False

    def wait(self, trouble: str) -> None:
        """Try again when the leader has been looked up."""
        self.leader, self.trouble = None, trouble

    def stop(self, reason: str) -> None:
        """For good, also under later leaders."""
        if self.writer.copying:
            log.error("%s-%d: the mirror has stopped: %s", *self.place, reason)
            self.writer.change(replace(self.writer.state, stopped=reason))

    def check_epoch(self, leader: Leader, epoch: int, end_offset: int) -> None:
        """The source has answered where our last epoch ends: `epoch` is its largest one that is not above ours.

        Offsets alone would not show an unclean election after which the source has grown again. A replica of a compacted topic may lack an epoch
        whose batches are all gone.
        """
        own_epoch, own_end = self.writer.state.last_epoch(self.writer.end_offset)
        if 0 <= end_offset < own_end:
            self.stop(f"the source was truncated: it has lost the records from offset {end_offset} on, and the copy has them up to {own_end}")
        elif 0 <= leader.epoch < own_epoch or (0 <= epoch < own_epoch and not self.partition.config.compacted):
            self.stop(f"the source was truncated: it has lost the records of its leader epoch {own_epoch}, which the copy has up to offset {own_end}")
        else:
            self.checked = True

    def out_of_range(self, start_offset: int, end_offset: int) -> None:
        """The source has refused our position, and has these offsets."""
        if end_offset < self.position:
            self.stop(f"the source was truncated: it ends at offset {end_offset}, and the copy at {self.position}")
        else:
            self._follow_start(start_offset)

    def needs_retained(self, data: PartitionData) -> bool:
        """Whether a fetch has the first records, or has skipped offsets that thinning may have deleted. Compacted topics are not thinned."""
        if not data.records or self.partition.config.compacted:
            return False
        return not self.writer.end_offset or skips_offsets(data.records, self.position)

    def note_retained(self, left: Retained) -> None:
        """Warn if the source has thinned records that the copy lacks. Call it before the copy takes the batches after them."""
        gone = left.gone_from(self.position, self._accepted_offset)
        has_begun = self.writer.end_offset > 0
        if gone and has_begun:
            self._warn(f"the source deleted {gone} before they were copied")
        self._accepted_offset = left.intact_offset

    def take(self, data: PartitionData) -> Iterator[int]:
        """Append what a fetch has returned. Yields the number of batches after each run."""
        writer, records = self.writer, memoryview(data.records or b"")
        self.trouble = ""
        try:
            if not records and writer.end_offset < self.position == data.high_watermark:
                writer.skip_to(self.position)
            if records and self.partition.config.compacted:
                self._note_progress()
            while (run := writer.next_run(records, one_batch=self._awaits_old_marker)) is not None:
                if self._awaits_old_marker and (run.base_offset > writer.end_offset or not run.records):
                    if self.partition.high_watermark == writer.end_offset:  # otherwise the marker may be among the last batches
                        self.stop(MARKER_LOST)
                    break
                if self.partition.config.compacted:
                    self._watch_tombstones(run.complete)
                writer.append(run)
                records = records[run.read_bytes :]
                yield run.batches
                if not writer.copying or writer.end_offset != run.end_offset:
                    return
        except UnusableBatchError as error:
            self.stop(str(error))
        except DamagedBatchError as error:
            self.wait(str(error))
        self._follow_start(data.log_start_offset)
        self.saw_end(data.high_watermark)

    def saw_end(self, source_end: int) -> None:
        self.source_end = source_end
        if self.writer.end_offset >= source_end:
            self._complete_ms = self._wall_time_ms()
            self._caught_up_ms = self._complete_ms
            if self.partition.config.compacted and self._complete_ms - self.writer.state.complete_ms > self._note_ms():
                self.writer.change(replace(self.writer.state, complete_ms=self._complete_ms))

    def _follow_start(self, start_offset: int) -> None:
        if start_offset > self.position > 0:
            self._warn(f"the source deleted the offsets {self.position} to {start_offset - 1} before they were copied")
        if start_offset > self.writer.state.start_offset:
            self.writer.change(replace(self.writer.state, start_offset=start_offset))

    def _note_ms(self) -> int:
        return max(self.partition.config.delete_retention_ms // 4, NOTE_MS_MIN)

    def _note_progress(self) -> None:
        state, now_ms = self.writer.state, self._wall_time_ms()
        noted_ms = _latest(now_ms, state.copied_ms, state.complete_ms)
        rested_ms = now_ms - _latest(now_ms, noted_ms, self._copied_ms, self._caught_up_ms)
        self._copied_ms = now_ms
        if rested_ms > self.partition.config.delete_retention_ms:
            self.writer.change(replace(state, resumed_offset=self.writer.end_offset, copied_ms=now_ms))
        elif now_ms - noted_ms > self._note_ms():
            self.writer.change(replace(state, copied_ms=now_ms))

    @property
    def _awaits_old_marker(self) -> bool:
        """Whether a transaction is open whose marker the source may have removed. The copy must then pass no gap: the producer's next commit
        would show aborted records. A log start above our end has ended all transactions."""
        state, first_offset = self.writer.state, self.partition.producers.transactions.first_unstable_offset
        return first_offset < state.resumed_offset and state.start_offset <= self.writer.end_offset

    def _watch_tombstones(self, complete: bool) -> None:
        """Like any consumer, a copy that is behind for too long can miss a tombstone whose records it has."""
        now_ms = self._wall_time_ms()
        since_ms = _latest(now_ms, self.writer.state.complete_ms, self._caught_up_ms)
        if since_ms and (complete or now_ms - since_ms <= self.partition.config.delete_retention_ms):
            return
        if since_ms and self.writer.end_offset:
            self._warn(TOMBSTONES_MISSED)
        self.writer.change(replace(self.writer.state, complete_ms=now_ms))

    def _warn(self, text: str) -> None:
        log.warning("%s-%d: mirror: %s", *self.place, text)
        if self.writer.state.warning != TOMBSTONES_MISSED:  # that one needs an operator, so nothing replaces it
            self.writer.change(replace(self.writer.state, warning=text, warned_ms=self._wall_time_ms()))

    @property
    def gap(self) -> str:
        """The warning, while it is a problem for health checks. After offsets were deleted, the copy equals the source again."""
        state = self.writer.state
        return state.warning if state.warning == TOMBSTONES_MISSED or abs(self._wall_time_ms() - state.warned_ms) < GAP_SHOWN_MS else ""

    def status(self, paused: bool) -> PartitionStatus:
        partition, stored = self.partition, self.writer.state
        state, reason = State.COPYING, ""
        if stored.stopped:
            state, reason = State.STOPPED, stored.stopped
        elif paused:
            state = State.PAUSED
        elif self.trouble or not self.checked:
            state, reason = State.WAITING, self.trouble or "the partition has a new leader in the source"
        end = partition.high_watermark
        lag = None if self.source_end is None else max(0, self.source_end - max(end, stored.start_offset))
        lag_ms = 0 if lag == 0 and not reason else max(0, self._wall_time_ms() - self._complete_ms)
        opened = len(partition.producers.transactions.open)
        open_offset = partition.last_stable_offset if opened else None
        newest_ms = partition.max_timestamp
        return PartitionStatus(*self.place, state, end, self.source_end, lag, lag_ms, opened, reason, stored.warning, open_offset, newest_ms)


def _latest(now_ms: int, *times_ms: int) -> int:
    return max(_unless_future(one, now_ms) for one in times_ms)


def _unless_future(stored_ms: int, now_ms: int) -> int:
    """Return a stored time, or 0 if a clock that was ahead has made it. It would hide every pause of the copy until then."""
    return stored_ms if stored_ms <= now_ms + FUTURE_MS else 0
