"""The part of a compaction that reads and writes files, in steps.

It runs on a disk thread of the node, or in another process (`broker.partition.cleaning.helper`). A pass reads the keys of the new segments, then
writes all sealed segments again (`broker.partition.cleaning.compaction`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, Protocol

from broker.partition.cleaning.compaction import CleaningError, Compaction, Plan
from broker.partition.cleaning.last_markers import Census
from broker.partition.cleaning.thinning import Thinning
from broker.partition.kept import Kept
from broker.partition.observer import split_state
from broker.partition.shares import decode_share_command
from broker.partition.state import decode_kept, decode_state
from wal.api import GroupLog, RewriteJob
from wal.entry import Buffer


class Limits(NamedTuple):
    """Of one pass. `max_table_bytes`: memory for keys. `bytes_per_second`: 0 for no limit. `removable_below`: where the partition has other replicas,
    tombstones and markers from this offset on must stay (`broker.replicas.agreement`). `patience_s`: for how long the pass may slow down
    in favour of clients (`cli.pace`). `kept_from`, `due_markers`: see `Plan`."""

    max_table_bytes: int
    bytes_per_second: float
    removable_below: int
    patience_s: float = 0.0
    kept_from: int | None = None
    due_markers: bytes = b""


class Steps(Protocol):
    def step(self) -> bool:
        """Runs on a disk thread. Returns whether the work is done."""


class Work(Protocol):
    """One pass. `pause_ms`: between two steps."""

    pause_ms: int

    def scan(self, log: GroupLog, first_index: int, stop_index: int, end_offset: int) -> Steps:
        """Read the keys. `end_offset`: that of the segments."""

    def scanned(self) -> int:
        """Return the offset up to which the pass can compact them, after the scan."""

    def rewrite(self, log: GroupLog, first_index: int, stop_index: int, whole: bool, is_last: bool) -> tuple[RewriteJob, Steps] | None:
        """See `wal.api.Sealed.rewrite_job`. `is_last`: the pass ends with these segments."""

    def settled(self) -> list[int]:
        """Markers that became settled in the segment just written; see `Compaction`."""

    def census(self) -> Census | None:
        """The last markers of producers, after the last segment is written."""

    def close(self) -> None:
        """End the pass, also after an error. Blocks; on a disk thread."""


class SegmentCleaner:
    """Reads the keys of segments (`visit`), then decides what is left of them (`wal.api.Rewrite`). `warn(text)`: an entry cannot be cleaned."""

    __slots__ = ("_shares_below", "_stopped", "_warn", "compaction")

    def __init__(self, plan: Plan, max_table_bytes: int, warn: Callable[[str], None]) -> None:
        self.compaction = Compaction(plan, max_table_bytes)
        self._shares_below = plan.shares_below
        self._warn = warn
        self._stopped = False

    def visit(self, base_offset: int, record_count: int, payload: Buffer) -> bool:
        try:
            going_on = self.compaction.collect(base_offset, record_count, payload)
        except CleaningError as error:
            self._warn(str(error))
            return True
        self._stopped = not going_on
        return going_on

    def scanned(self, end_offset: int) -> int:
        """Return the offset up to which all keys are known. `end_offset`: that of the segments."""
        table = self.compaction.table
        if not self._stopped:
            table.skip(end_offset)
        return table.end_offset

    def begin(self, state: bytes) -> None:
        self.compaction.begin_segment(decode_state(split_state(state)[0]).transactions.open if state else ())

    def payload(self, base_offset: int, payload: Buffer) -> Buffer:
        try:
            return self.compaction.clean(base_offset, payload)
        except CleaningError as error:
            self._warn(str(error))
            return payload

    def may_use_reserve(self) -> bool:
        return False

    def is_outdated(self, command: Buffer) -> bool:
        return _is_share_command_below(command, self._shares_below)

    def settled(self) -> list[int]:
        found, self.compaction.settled = self.compaction.settled, []
        return found

    def census(self) -> Census:
        return self.compaction.census()


class SegmentThinner:
    """Takes the place of `SegmentCleaner` in a pass that thins. A damaged batch ends the pass."""

    def __init__(self, plan: Plan, kept: Kept) -> None:
        self._thinning = Thinning(kept, plan.producers)
        self._shares_below = plan.shares_below
        self._version = kept.version

    def visit(self, base_offset: int, record_count: int, payload: Buffer) -> bool:
        self._thinning.collect(payload)
        return True

    def scanned(self, end_offset: int) -> int:
        return end_offset

    def begin(self, state: bytes) -> None:
        """Any transaction counts as open at the start."""

    def payload(self, base_offset: int, payload: Buffer) -> Buffer:
        return self._thinning.clean(payload)

    def may_use_reserve(self) -> bool:
        return True

    def is_outdated(self, command: Buffer) -> bool:
        kept = decode_kept(command)
        return _is_share_command_below(command, self._shares_below) if kept is None else kept.version < self._version

    def settled(self) -> list[int]:
        return []

    def census(self) -> Census:
        return Census()


def _is_share_command_below(command: Buffer, number: int) -> bool:
    found = decode_share_command(command)
    return found is not None and found.number < number


def cleaner_for(plan: Plan, max_table_bytes: int, warn: Callable[[str], None]) -> SegmentCleaner | SegmentThinner:
    return SegmentCleaner(plan, max_table_bytes, warn) if plan.thins_to is None else SegmentThinner(plan, plan.thins_to)


class LocalWork:
    """Does the work on the node's disk threads. For small logs, and where no other process can be started."""

    __slots__ = ("_cleaner", "_end_offset", "pause_ms")

    def __init__(self, plan: Plan, max_table_bytes: int, pause_ms: int, warn: Callable[[str], None]) -> None:
        self._cleaner = cleaner_for(plan, max_table_bytes, warn)
        self._end_offset = 0
        self.pause_ms = pause_ms

    def scan(self, log: GroupLog, first_index: int, stop_index: int, end_offset: int) -> Steps:
        self._end_offset = end_offset
        return log.sealed.scan_job(first_index, stop_index, self._cleaner.visit)

    def scanned(self) -> int:
        return self._cleaner.scanned(self._end_offset)

    def rewrite(self, log: GroupLog, first_index: int, stop_index: int, whole: bool, is_last: bool) -> tuple[RewriteJob, Steps] | None:
        job = log.sealed.rewrite_job(first_index, stop_index, self._cleaner, whole)
        return None if job is None else (job, job)

    def settled(self) -> list[int]:
        return self._cleaner.settled()

    def census(self) -> Census:
        return self._cleaner.census()

    def close(self) -> None:
        """Nothing to end."""
