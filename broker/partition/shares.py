"""The progress of share groups in one partition. It is replicated by commands in the partition's own log (docs/adr/0078).

Only unfinished records are stored, as runs of offsets. Commands are numbered. Most hold the changes since the one before; now and then one holds the
whole state, and compaction removes all earlier ones. A replica that reads such a log keeps its older state until it reaches a whole one.
`broker.shares` decides the changes.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from enum import IntEnum
from typing import Protocol

import msgspec

from broker.partition.run_table import RunTable
from broker.partition.runs import Run
from broker.partition.share_failures import FailureChange, Failures
from chronik._base.errors import DamageError
from wal.api import SegmentSummary
from wal.entry import Buffer

PREFIX = b"\x93\x01\x03"
"""The beginning of the command [1, 3, …] in msgpack; see `broker.partition.state`."""
SEGMENTS_MAX = 10_000
CHANGES_BYTES_MIN = 2048
"""The whole state is written again when the changes since the last one are larger than it, and than this."""
RUN_BYTES = 16
"""A run counts for at least so many bytes of the state, as it does in a change. Its page may be much smaller, but every replica must unpack it."""
HISTORY_MAX = 5_000
"""A group keeps so many events, and forgets the oldest."""


class LetterEventKind(IntEnum):
    COPY_SEEN = 0
    RESENT = 1
    DISCARDED = 2


class LetterEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """From 0.6.0 on: the group has got a resend with the deduplication id `first`, or the letters from `first` to before `stop` were closed."""

    kind: LetterEventKind
    first: int
    stop: int = 0


class Totals(msgspec.Struct, array_like=True, gc=False):
    """Records of a group that were given up, that were deleted unfinished, and whose time of delivery could not be read.

    From 0.6.0 on: those that were accepted, failed attempts, records that an operator has cancelled, and those that a newer one has replaced.
    """

    dead: int = 0
    lost: int = 0
    unreadable_times: int = 0
    done: int = 0
    failed: int = 0
    cancelled: int = 0
    replaced: int = 0


class Change(msgspec.Struct, frozen=True, array_like=True):
    """Of one group. `pages` replace all runs. `finished`: first offsets of the runs that go. `runs` replace those with the same first offset."""

    end_offset: int
    runs: list[Run]
    finished: list[int] = []
    totals: Totals | None = None
    pages: list[bytes] = []
    history: list[LetterEvent] = []
    failures: FailureChange | None = None


class ShareCommand(msgspec.Struct, frozen=True, array_like=True):
    """First the groups in `deleted` go, or with `whole` all of them. Then `changes` are applied. `paged`: every node can read pages."""

    number: int
    whole: bool
    deleted: list[str]
    changes: dict[str, Change]
    paged: bool = False


class Progress(msgspec.Struct):
    """The position of one queue, or of a dead-letter index. Whatever copies, restores, shifts or resets a position takes this type.

    `broker.partition.positions` derives one position from another, and compares two.
    """

    end_offset: int
    """The records from here on are unread, and so unfinished. Those below it are finished unless they are in `runs`."""
    runs: RunTable = msgspec.field(default_factory=RunTable)
    """These jobs are unfinished, with their attempts and due times. In a dead-letter index they are the open letters."""
    totals: Totals = msgspec.field(default_factory=Totals)
    history: list[LetterEvent] = []
    failures: Failures = msgspec.field(default_factory=Failures)
    """Counts by exception and task. They describe this log and its workers, so a packed or derived position has none."""

    @property
    def start_offset(self) -> int:
        return min(self.end_offset, self.runs.first_offset)

    def pack(self) -> PackedProgress:
        return PackedProgress(self.end_offset, self.runs.pack(), self.totals, self.history)


class PackedProgress(msgspec.Struct, frozen=True, array_like=True):
    """A `Progress` as it travels between nodes and clusters. It does not change with its queue, so another thread may unpack it."""

    end_offset: int
    pages: list[bytes]
    totals: Totals | None = None
    history: list[LetterEvent] = []

    def unpack(self) -> Progress:
        """Raises DamageError."""
        return Progress(self.end_offset, RunTable.unpack(self.pages), self.totals or Totals(), self.history)


class _StoredGroup(msgspec.Struct, array_like=True):
    end_offset: int
    runs: dict[int, Run] | list[bytes]
    totals: Totals | None = None
    history: list[LetterEvent] = []
    failures: FailureChange | None = None


class _Stored(msgspec.Struct, array_like=True):
    """Only a state with pages has `written`."""

    number: int
    whole_number: int
    groups: dict[str, _StoredGroup]
    written: list[tuple[int, int]] | None = None


class Writer(Protocol):
    """The leader's view of the groups, which is ahead of the applied state."""

    def next_command(self, number: int, whole: bool) -> ShareCommand: ...

    def depose(self) -> None: ...


_command_decoder = msgspec.msgpack.Decoder(ShareCommand)
_state_decoder = msgspec.msgpack.Decoder(_Stored)


def encode_share_command(command: ShareCommand) -> bytes:
    return PREFIX + msgspec.msgpack.encode(command)


def decode_share_command(payload: Buffer) -> ShareCommand | None:
    """None for a command of another type. Raises DamageError."""
    if payload[: len(PREFIX)] != PREFIX:
        return None
    try:
        return _command_decoder.decode(payload[len(PREFIX) :])
    except msgspec.MsgspecError as cause:
        raise DamageError(f"a command of share groups cannot be decoded: {cause}") from cause


class ShareLog:
    """Applied state: `groups`, the `number` of the last command, and that of the last whole one. Everything else exists only on the leader.

    `_room_bytes`: changes that may be written before the next whole state.
    `_written`, on every replica: (an index, bytes of the records from there on in its segment). `_rolled`: a segment has begun since.
    """

    __slots__ = ("_proposed", "_rolled", "_room_bytes", "_written", "groups", "number", "paged", "whole_number", "writer")

    def __init__(self) -> None:
        self.groups: dict[str, Progress] = {}
        self.number = self.whole_number = 0
        self.paged = False
        self._written: list[tuple[int, int]] = []
        self._rolled = True
        self.writer: Writer | None = None
        self._proposed = self._room_bytes = 0

    def apply(self, command: ShareCommand) -> bool:
        """Returns whether the command has acted."""
        if command.whole:
            self.groups = {}
            self.whole_number = command.number
        elif command.number != self.number + 1:
            return False  # compaction has removed its predecessor, so a whole state follows
        self.number = command.number
        self.paged |= command.paged
        for name in command.deleted:
            self.groups.pop(name, None)
        for name, change in command.changes.items():
            self._change(name, change)
        return True

    def _change(self, name: str, change: Change) -> None:
        progress = self.groups.get(name)
        if progress is None or change.pages:
            progress = self.groups[name] = Progress(0, RunTable.unpack(change.pages))
        progress.end_offset = change.end_offset
        progress.totals = change.totals or progress.totals
        if change.history:
            progress.history = (progress.history + change.history)[-HISTORY_MAX:]
        if change.failures is not None:
            progress.failures.apply(change.failures)
        for first in change.finished:
            progress.runs.discard(first)
        for run in change.runs:
            progress.runs.put(run)

    def capture(self) -> bytes:
        """Empty if no share group has ever used the partition."""
        if not self.number:
            return b""
        groups = {name: self._stored_group(progress) for name, progress in self.groups.items()}
        state = self.number, self.whole_number, groups
        return msgspec.msgpack.encode((*state, self._written) if self.paged else state)

    def _stored_group(self, progress: Progress) -> _StoredGroup:
        runs = progress.runs.pack() if self.paged else {run.first: run for run in progress.runs}
        return _StoredGroup(progress.end_offset, runs, progress.totals, progress.history, progress.failures.as_change())

    def restore(self, data: bytes) -> None:
        try:
            stored = _state_decoder.decode(data) if data else _Stored(0, 0, {})
        except msgspec.MsgspecError as cause:
            raise DamageError(f"the state of share groups cannot be decoded: {cause}") from cause
        self.number, self.whole_number, self.groups = stored.number, stored.whole_number, {}
        self.paged, self._written, self._rolled = stored.written is not None, stored.written or [], True
        for name, one in stored.groups.items():
            runs, pages = (list(one.runs.values()), []) if isinstance(one.runs, dict) else ([], one.runs)
            self._change(name, Change(one.end_offset, runs, [], one.totals, pages, one.history, one.failures))

    def run_count(self) -> int:
        return sum(len(progress.runs) for progress in self.groups.values())

    # For retention

    def first_unfinished(self) -> int | None:
        """The lowest offset that any group still needs. None without groups."""
        return min((progress.start_offset for progress in self.groups.values()), default=None)

    def count_records(self, index: int, size_bytes: int) -> None:
        index, before = (index, 0) if self._rolled else self._written.pop()
        self._written.append((index, before + size_bytes))
        self._rolled = False

    def roll(self, first_index: int) -> None:
        """A new segment begins. `first_index`: that of the log."""
        self._written = [one for one in self._written[-SEGMENTS_MAX:] if one[0] >= first_index]
        self._rolled = True

    def record_bytes(self, segments: Sequence[SegmentSummary]) -> Sequence[SegmentSummary]:
        """The segments with the size of their records alone, so that acknowledgements and the padding of their writes push out no record."""
        if not self.number:
            return segments
        starts = [one.first_index for one in segments]
        sizes = {place: 0 for place, one in enumerate(segments) if one.first_offset == one.end_offset}
        for index, size in self._written:
            place = bisect_right(starts, index) - 1
            sizes[place] = sizes.get(place, 0) + size
        return [one._replace(size_bytes=min(one.size_bytes, one.state_bytes + sizes.get(at, one.size_bytes))) for at, one in enumerate(segments)]

    # On the leader

    def lead(self, writer: Writer) -> None:
        """Everything of earlier terms is applied."""
        self.writer = writer
        self._proposed = self.number
        self._room_bytes = self.run_count()  # a large state must not delay the first acknowledgements

    def write_whole(self) -> None:
        """Let the next command hold the whole state."""
        self._room_bytes = 0

    def make_command(self) -> bytes | None:
        """The writer's changes since the last call, for `Partition.propose`."""
        if self.writer is None:
            return None
        self._proposed += 1
        whole = self._room_bytes <= 0
        payload = encode_share_command(self.writer.next_command(self._proposed, whole))
        if whole:
            self._room_bytes = max(len(payload), RUN_BYTES * self.run_count(), CHANGES_BYTES_MIN)
        else:
            self._room_bytes -= len(payload)
        return payload

    def depose(self) -> None:
        writer, self.writer = self.writer, None
        if writer is not None:
            writer.depose()
