"""Write-ahead journal of a node, fsynced before an acknowledgement.

Owns the files, their generations and the numbers of flushes. A file gets a new generation each time it is reused. One flush runs at a time, and a
flush never spans files. `Journal` belongs to the loop thread and only reserves space; the flush job writes the bytes. See docs/formats/journal.md.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from crc32c import crc32c

from chronik._base.errors import DiskFullError, check, is_disk_full
from wal.buffers import aligned_buffer
from wal.entry import Buffer
from wal.filesystem import File, FileSystem
from wal.settings import BLOCK_BYTES, WIDE, WalSettings

JOURNAL_MAGIC: Final = b"CHRNJRNL"
JOURNAL_VERSION: Final = 2
"""To change the format follow the numbered guide in docs/formats/README.md."""

BLOCK_HEADER_BYTES: Final = 64
PIECE_BYTES: Final = 1 << 20
WIDE_GENERATIONS: Final = 4
"""Wide files are kept until so many have been emptied that held no large entry."""
_BLOCK: Final = struct.Struct("<8sHHIQQIII16x")
_CRC: Final = struct.Struct("<I")
check(_BLOCK.size + _CRC.size == BLOCK_HEADER_BYTES, "block header layout")


class BlockKind(IntEnum):
    FLUSH = 1
    SEAL = 2


class BlockHeader:
    """Header of one flush. `length` includes the header and the frames, not the padding. `salt` is the directory's random number, so that no client
    can forge a block. `file_blocks` is the size of the journal file, 0 in format version 1."""

    __slots__ = ("file_blocks", "frame_count", "generation", "kind", "length", "number", "salt")

    def __init__(self, kind: int, generation: int, number: int, salt: int, length: int, frame_count: int, file_blocks: int) -> None:
        self.kind = kind
        self.generation = generation
        self.number = number
        self.salt = salt
        self.length = length
        self.frame_count = frame_count
        self.file_blocks = file_blocks


def pack_block(header: BlockHeader) -> bytes:
    """Encode a block header: 64 bytes."""
    size = header.length
    data = _BLOCK.pack(
        JOURNAL_MAGIC, JOURNAL_VERSION, header.kind, header.generation, header.number, header.salt, size, header.frame_count, header.file_blocks
    )
    return data + crc32c(data).to_bytes(4, "little")


def unpack_block(data: Buffer, position: int, salt: int) -> BlockHeader | None:
    """The block header at `position`; None when there is none, or one of another directory (`salt` 0 accepts any)."""
    if data[position : position + 8] != JOURNAL_MAGIC or len(data) - position < BLOCK_HEADER_BYTES:
        return None
    end = position + BLOCK_HEADER_BYTES - _CRC.size
    if crc32c(data[position:end]) != _CRC.unpack_from(data, end)[0]:
        return None
    _, version, kind, generation, number, found_salt, length, frame_count, file_blocks = _BLOCK.unpack_from(data, position)
    if version > JOURNAL_VERSION or (salt and found_salt != salt) or length < BLOCK_HEADER_BYTES or kind not in (BlockKind.FLUSH, BlockKind.SEAL):
        return None
    return BlockHeader(kind, generation, number, found_salt, length, frame_count, file_blocks)


def padded(length: int) -> int:
    """Length rounded up to the block size."""
    return (length + BLOCK_BYTES - 1) // BLOCK_BYTES * BLOCK_BYTES


def journal_name(number: int) -> str:
    return f"journal_{number}"


def journal_number(name: str) -> int | None:
    """The number in a journal file's name, None for other files."""
    head, _, tail = name.partition("_")
    return int(tail) if head == "journal" and tail.isdecimal() else None


@dataclass(slots=True)
class JournalFile:
    """One file. `generation` 0: free. Invariant: its first flush belongs to `generation`; old blocks of earlier generations may follow."""

    number: int
    path: str
    file: File
    size: int
    generation: int = 0


def make_journal_file(fs: FileSystem, directory: str, number: int, size_bytes: int, direct: bool) -> JournalFile:
    """Create a journal file of `size_bytes` zeros, durably. Blocks. An error leaves no file behind."""
    path = f"{directory}/{journal_name(number)}"
    aside = path + ".new"
    try:
        file = fs.open(aside, write=True, create=True, direct=direct)
        try:
            file.truncate(0)
            # One MiB at a time, each fsynced: a concurrent flush then waits for one MiB at most.
            step = min(size_bytes, PIECE_BYTES)
            with aligned_buffer(step) as zeros:
                for position in range(0, size_bytes, step):
                    file.pwrite(zeros[: min(step, size_bytes - position)], position)
                    file.fdatasync()
        finally:
            file.close()
        fs.rename(aside, path)
        fs.sync_directory(directory)
    except OSError as error:
        if fs.exists(aside):
            fs.remove(aside)
        if is_disk_full(error):
            raise DiskFullError(f"{path}: no space for a journal file: free at least {-(-size_bytes >> 20)} MiB") from error
        raise
    return JournalFile(number, path, fs.open(path, write=True, direct=direct), size_bytes)


class Journal:
    """Reserves space for the next flush.

    Use: `room` is the largest size of a flush in the current file, `enter_next` switches to a free file, `take` reserves the space.
    Invariant: generations rise by one per file switch and flush numbers by one per flush, both for the life of the directory; files hold
    generations ≥ the last checkpoint's `replay_generation` or are free.

    `file_bytes`: size of the files that are made and reused. Invariant: every entry in a file that is not free would fit into a new one.
    `reserve_bytes`: free disk space that segments never use; it grows with the files.
    """

    __slots__ = (
        "_wide_until",
        "current",
        "directory",
        "file_bytes",
        "files",
        "free",
        "generation",
        "mark",
        "marked_generation",
        "next_number",
        "position",
        "reserve_bytes",
        "salt",
        "settings",
    )

    def __init__(self, directory: str, settings: WalSettings, salt: int, generation: int, next_number: int) -> None:
        self.directory = directory
        self.settings = settings
        self.salt = salt
        self.generation = generation
        self.next_number = next_number
        self.files: list[JournalFile] = []
        self.free: list[JournalFile] = []
        self.current: JournalFile | None = None
        self.position = 0
        self.mark: File | None = None  # see `wal.journal.mark`
        self.marked_generation = 0
        self.file_bytes = settings.journal_file_bytes
        self.reserve_bytes = settings.reserve_bytes
        self._wide_until = 0

    @property
    def room(self) -> int:
        """Bytes left in the current file."""
        return self.current.size - self.position if self.current is not None else 0

    def add(self, file: JournalFile) -> None:
        """Add a new or recovered file; it is free when it has no generation."""
        self.files.append(file)
        if not file.generation:
            self.free.append(file)
            self._retire_small()

    def add_small(self, file: JournalFile) -> None:
        """Add a new file of less than `file_bytes`, for a start on a full disk. It is used once."""
        self.files.append(file)
        self.free.append(file)

    @property
    def current_bytes(self) -> int:
        """Size of the current file, at most `file_bytes`."""
        return min(self.current.size, self.file_bytes) if self.current is not None else 0

    def widen(self) -> None:
        """Use wide files, from now until some generations after the next one."""
        self.file_bytes, self.reserve_bytes = WIDE * self.settings.journal_file_bytes, WIDE * self.settings.reserve_bytes
        self._wide_until = self.generation + 1 + WIDE_GENERATIONS
        self._retire_small()

    def _retire_small(self) -> None:
        """Free files that are too small get the oldest generation, so that the next checkpoint removes them."""
        for file in self.free[:]:
            if file.size < self.file_bytes:
                file.generation = 1
                self.free.remove(file)

    def next_file_number(self) -> int:
        numbers = {file.number for file in self.files}
        number = 1
        while number in numbers:
            number += 1
        return number

    def prefer(self, size_bytes: int) -> bool:
        """Make a free file of at least this size the next one; False when there is none."""
        self.free.sort(key=lambda file: file.size < size_bytes)
        return bool(self.free) and self.free[0].size >= size_bytes

    def enter_next(self) -> bool:
        """Switch to a free file under a new generation; False when there is none."""
        if not self.free:
            return False
        file = self.free.pop(0)
        self.generation += 1
        file.generation = self.generation
        self.current = file
        self.position = 0
        return True

    def take(self, kind: BlockKind, frame_bytes: int, frame_count: int) -> tuple[JournalFile, int, BlockHeader]:
        """Reserve space for the next flush with `frame_bytes` of frames: (file, position, header)."""
        file = self.current
        length = BLOCK_HEADER_BYTES + frame_bytes
        if file is None or padded(length) > self.room:
            check(False, f"a flush of {length} bytes does not fit into {self.room}")
            raise AssertionError
        position = self.position
        header = BlockHeader(kind, self.generation, self.next_number, self.salt, length, frame_count, file.size // BLOCK_BYTES)
        self.next_number += 1
        self.position = position + padded(length)
        return file, position, header

    def skip(self, size_bytes: int) -> int:
        """Leave whole blocks after the last flush unwritten (`wal.journal.references`). Returns their position."""
        check(size_bytes <= self.room, "a slot does not fit into its journal file")
        self.position += size_bytes
        return self.position - size_bytes

    def release(self, replay_generation: int, files_wanted: int) -> list[JournalFile]:
        """Free all files of generations before `replay_generation`. Removes and returns those above `files_wanted` or of a wrong size."""
        if replay_generation > self._wide_until:
            self.file_bytes, self.reserve_bytes = self.settings.journal_file_bytes, self.settings.reserve_bytes
        surplus: list[JournalFile] = []
        for file in self.files[:]:
            if file.generation and file.generation < replay_generation and file is not self.current:
                file.generation = 0
                if len(self.files) > files_wanted or file.size != self.file_bytes:
                    self.files.remove(file)
                    surplus.append(file)
                else:
                    self.free.append(file)
        return surplus

    def close(self) -> None:
        for file in self.files:
            file.file.close()
        if self.mark is not None:
            self.mark.close()
