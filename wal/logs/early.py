"""Early pieces: a flush writes them after the valid end of a segment, before their entries are committed (docs/adr/0085).

They become part of the segment once they are committed. If that is impossible, they are withdrawn. Planned on the loop thread, run on a disk thread.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from chronik._base.errors import FlushError, is_disk_full, is_temporary
from wal.filesystem import File, FileSystem
from wal.journal.references import Slot, fill_slots, open_and_fill_slots
from wal.region import RegionWriter
from wal.segments.segment import PieceTask


@dataclass(slots=True)
class EarlyPiece:
    """`slots`: the empty ones of its entries. `flushed`: its flush is complete."""

    task: PieceTask
    slots: list[Slot]
    flushed: bool = False


@dataclass(slots=True)
class EarlyWrite:
    """Consecutive pieces of one segment in one flush. `new_name`: the file's directory has to be fsynced.
    `refused`, set by the flush: the pieces are not in the segment, and their slots are filled."""

    pieces: list[EarlyPiece]
    new_name: bool
    refused: bool = False


@dataclass(slots=True)
class EarlyWrites:
    """The part of a flush that goes to segments. `needed_bytes`: free space without which it goes to the journal instead."""

    fs: FileSystem
    root: str
    direct: bool
    writes: list[EarlyWrite]
    size_bytes: int
    needed_bytes: int
    _synced: set[str] = field(default_factory=set)  # directories

    def run(self, journal: File, writer: RegionWriter) -> None:
        """Make the entries durable. All files are written before the first fsync, so that the file system commits their new sizes together."""
        has_space = self.fs.free_bytes(self.root) >= self.needed_bytes
        opened: list[tuple[EarlyWrite, File]] = []
        try:
            for write in self.writes:
                write.refused = not (has_space and self._write(write, writer, opened))
            for write, file in opened:
                write.refused |= not _sync(file, write.pieces[0].task.path)
        finally:
            for _, file in opened:
                file.close()
        slots = [slot for write in self.writes if write.refused for piece in write.pieces for slot in piece.slots]
        if slots:
            fill_slots(journal, writer, slots)

    def _write(self, write: EarlyWrite, writer: RegionWriter, opened: list[tuple[EarlyWrite, File]]) -> bool:
        """False if the file, space or descriptors are missing. Write-behind meets the cause again, and deals with it."""
        first = write.pieces[0].task
        try:
            if write.new_name and first.directory not in self._synced:
                self.fs.sync_directory(first.directory)
                self._synced.add(first.directory)
            file = self.fs.open(first.path, write=True, direct=self.direct)
            opened.append((write, file))
            writer.begin(file, first.place[1])
            for piece in write.pieces:
                piece.task.put(writer)
            writer.finish()
        except OSError as error:
            if isinstance(error, FileNotFoundError) or is_disk_full(error) or is_temporary(error):
                return False
            raise FlushError(f"{first.path}: writing at position {first.place[1]} failed: {error}") from error
        return True


@dataclass(slots=True)
class Withdrawal:
    """Moves the entries of early pieces into their slots, and cuts the segment `path` back to its valid `end`."""

    path: str
    end: int
    slots: Sequence[Slot]

    def run(self, fs: FileSystem, writer: RegionWriter, direct: bool) -> None:
        open_and_fill_slots(fs, writer, self.slots, direct)
        cut_segment(fs, self.path, self.end)


def cut_segment(fs: FileSystem, path: str, end: int) -> None:
    """Remove what follows the valid `end`, so that no uncommitted entry stays in a file that gets sealed."""
    if fs.exists(path) and fs.size(path) > end:
        file = fs.open(path, write=True)
        try:
            file.truncate(end)
        finally:
            file.close()


def _sync(file: File, path: str) -> bool:
    """False if the disk is full: with buffered writes, some file systems notice that only now."""
    try:
        file.fdatasync()
    except OSError as error:
        if is_disk_full(error) and not file.direct:
            return False
        raise FlushError(f"{path}: fsync failed: {error}") from error
    return True
