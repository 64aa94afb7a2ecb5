"""The file `journal_mark`: a copy of the header of the first flush in the newest journal file.

Flush numbers reveal a missing journal file only if a later one follows. The mark reveals that the newest one is missing, or is an older copy. It is
written after that flush is durable and before it is acknowledged, so it never names a torn flush. A missing or damaged mark proves nothing.
"""

from __future__ import annotations

from chronik._base.errors import UNREADABLE
from wal.filesystem import File, FileSystem, read_file, write_durably
from wal.journal.journal import BLOCK_HEADER_BYTES, BlockHeader, unpack_block

MARK_FILE = "journal_mark"


def read_mark(fs: FileSystem, directory: str, salt: int) -> BlockHeader | None:
    """The header in the mark of a data directory, None if there is no valid one. Blocks."""
    path = f"{directory}/{MARK_FILE}"
    try:
        return unpack_block(read_file(fs, path), 0, salt) if fs.exists(path) else None
    except OSError as error:
        if error.errno not in UNREADABLE:
            raise
        return None


def open_mark(fs: FileSystem, directory: str, salt: int) -> File:
    """Open the mark for flushes, which overwrite it in place and so need no free space. Replaces an invalid one. Blocks."""
    path = f"{directory}/{MARK_FILE}"
    if read_mark(fs, directory, salt) is None:
        write_durably(fs, path, bytes(BLOCK_HEADER_BYTES))
    return fs.open(path, write=True)
