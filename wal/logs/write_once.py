"""Chooses the entries of a flush that are written once: straight to their segments, with references in the journal (docs/adr/0085).

`wal.logs.write_behind` later accepts or withdraws these early pieces. Loop thread only.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import cast

from wal.entry import Entry, EntryKind
from wal.frame import HEADER_BYTES, Item
from wal.journal.journal import Journal, JournalFile
from wal.journal.references import REFERENCE_BYTES, Slot, reference_frame, slot_bytes
from wal.logs.early import EarlyPiece, EarlyWrite, EarlyWrites
from wal.logs.group_log import GroupLog
from wal.logs.jobs import GroupFrames
from wal.logs.write_behind import JOB_BYTES, WriteBehind
from wal.segments.read_job import SegmentAccess
from wal.segments.segment import PieceTask
from wal.system import folder_name

LOGS_MAX = 16
"""Of one flush, the largest first. Each costs an fsync, and votes wait for all of them."""
ENTRY_SHARE = 16
"""An entry below this share of `write_once_bytes` is not worth the whole blocks of a slot. It is written to both places."""


@dataclass(slots=True)
class Chosen:
    """The frames of one log, those of its entries that get a reference, and the pieces with all entries that the segment lacks."""

    frames: GroupFrames
    large: list[Entry]
    write: EarlyWrite


class WriteOnce:
    """Use for a flush: `choose`, take its room in the journal, `refer`, and `flushed` when it is complete.

    `missed_bytes`: what was written twice because the directory's format allows no references yet.
    """

    def __init__(self, access: SegmentAccess, journal: Journal, write_behind: WriteBehind) -> None:
        self._access = access
        self._journal = journal
        self._settings = journal.settings
        self._write_behind = write_behind
        self._chosen: list[Chosen] = []
        self.missed_bytes = 0

    def choose(self, groups: list[GroupFrames], spare_bytes: int) -> int:
        """Returns by how much the frames shrink. `spare_bytes`: room in the journal beyond their whole size, for the padding of slots."""
        least = self._settings.write_once_bytes
        saved = 0
        busy = [frames for frames in groups if frames.size_bytes >= least and not frames.slow]
        for frames in sorted(busy, key=lambda one: -one.size_bytes)[:LOGS_MAX]:
            entries = cast(Sequence[Entry], frames.items)
            large = [entry for entry in entries if entry.kind == EntryKind.DATA and entry.size >= least // ENTRY_SHARE]
            size = sum([entry.size - REFERENCE_BYTES for entry in large])
            padding = sum([slot_bytes(entry) for entry in large]) - size
            if 2 * size < least or padding > spare_bytes:
                continue
            if not self._access.ranges:
                self.missed_bytes += size
            elif pieces := self._pieces(frames.log, entries[-1].index, size + JOB_BYTES):
                self._chosen.append(Chosen(frames, large, EarlyWrite(pieces, frames.log.named_segment != pieces[0].task.place[0])))
                spare_bytes -= padding
                saved += size
        return saved

    def _pieces(self, log: GroupLog, last_index: int, max_bytes: int) -> list[EarlyPiece]:
        """Pieces that continue the active segment up to `last_index`. None if the segment is about to end, or lacks more than `max_bytes`."""
        segments = log.durable.segments
        active = segments.active
        if active is None or segments.resume or log.reset_pending or log.starts or log.quarantined or log.early_is_void():
            return []
        index, position, ordinal = segments.written_index, active.end_position, active.pieces
        before = log.early[-1].task if log.early else self._write_behind.running.get(log)
        if before is not None:
            if before.header is not None:
                return []
            index, position, ordinal = before.entries[-1].index, before.place[1] + before.size, before.place[2] + 1
        segment_bytes = min(self._settings.segment_bytes, log.segment_bytes or self._settings.segment_bytes)
        end_max = min(position + max_bytes, active.state_bytes + segment_bytes)
        pieces: list[EarlyPiece] = []
        for entries in _split(log.between(index + 1, last_index), self._settings.segment_piece_bytes):
            task = PieceTask(
                f"{self._access.directory}/{folder_name(log.topic)}", log.key, entries, (active.number, position, ordinal + len(pieces)), None
            )
            task.generation, task.early = self._journal.generation, True
            position += task.size
            if position > end_max:
                return []
            pieces.append(EarlyPiece(task, []))
        return pieces

    def refer(self, file: JournalFile) -> EarlyWrites:
        """Take the slots, and put references into the chosen frames."""
        size = 0
        for chosen in self._chosen:
            references = self._references(chosen, file)
            frames, pieces = chosen.frames, chosen.write.pieces
            frames.journal_items = [references.get(entry.index, entry) for entry in cast(Sequence[Entry], frames.items)]
            frames.log.early += pieces
            frames.log.early_index = pieces[-1].task.entries[-1].index
            size += sum([piece.task.size for piece in pieces])
        writes = [chosen.write for chosen in self._chosen]
        return EarlyWrites(self._access.fs, self._access.directory, self._settings.direct, writes, size, self._journal.reserve_bytes + size)

    def _references(self, chosen: Chosen, file: JournalFile) -> dict[int, Item]:
        """By the index of their entry."""
        large = {entry.index for entry in chosen.large}
        references: dict[int, Item] = {}
        for piece in chosen.write.pieces:
            segment, position, _ = piece.task.place
            for entry in piece.task.entries:
                if entry.index in large:
                    slot = Slot(file.path, file.generation, self._journal.skip(slot_bytes(entry)), piece.task.group, entry)
                    piece.slots.append(slot)
                    references[entry.index] = reference_frame(slot, segment, position)
                position += HEADER_BYTES + entry.size
        return references

    def flushed(self) -> None:
        for chosen in self._chosen:
            log, write = chosen.frames.log, chosen.write
            for piece in write.pieces:
                piece.flushed = True
                if write.refused:
                    piece.slots = []
            if write.refused:
                log.early_index = min(log.early_index, write.pieces[0].task.entries[0].index - 1)
            else:
                log.named_segment = write.pieces[0].task.place[0]
            self._write_behind.queue_again(log)
        self._chosen = []


def _split(entries: list[Entry], piece_bytes: int) -> list[list[Entry]]:
    """A piece ends as soon as it is large enough, because its entries stay in memory until the last of them is committed."""
    parts: list[list[Entry]] = []
    size = piece_bytes
    for entry in entries:
        if size >= piece_bytes:
            parts.append([])
            size = 0
        parts[-1].append(entry)
        size += entry.size
    return parts
