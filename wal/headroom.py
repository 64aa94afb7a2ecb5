"""Files of zeros that hold space for the work that frees space (docs/adr/0145).

The reserve is only a figure, so another program can take it. A deletion then still needs a checkpoint, and a start needs a few small files. They get
the headroom. Its content is never read. Blocks; used at the start, and then by one background job at a time.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from chronik._base.errors import is_disk_full
from wal.disks import OWN_PREFIX, Disks
from wal.filesystem import FileSystem, parent
from wal.settings import BLOCK_BYTES

HEADROOM_BYTES: Final = 16 << 20
HEADROOM_FILE: Final = "headroom"
STEP_BYTES: Final = 1 << 20


class Headroom:
    """One file for the disk of the checkpoints, and one for that of the segments if it is apart.

    `is_whole`: the files had their full size when they were last looked at.
    """

    def __init__(self, fs: FileSystem, disks: Disks, size_bytes: int) -> None:
        """`size_bytes`: of each file; 0 for none."""
        self._fs = fs
        self._size_bytes = size_bytes
        self._paths = [f"{disks.directory}/{HEADROOM_FILE}"] if size_bytes else []
        if size_bytes and "wal" in disks.apart:
            self._paths.append(f"{disks.segments}/{OWN_PREFIX}{HEADROOM_FILE}")
        self.is_whole = not self._paths

    def release(self) -> bool:
        """Empty the files on disks that have less free space than a file holds. Returns whether there are any."""
        short = [path for path in self._paths if self._fs.free_bytes(parent(path)) < self._size_bytes]
        for path in filter(self._fs.exists, short):
            self.is_whole = False
            file = self._fs.open(path, write=True)
            try:
                file.truncate(0)
                file.fdatasync()  # some file systems reuse blocks only when their release is durable
            finally:
                file.close()
        return bool(short)

    def refill(self, spared_bytes: int = 0) -> None:
        """Grow the files to their size, or until only `spared_bytes` are free."""
        try:
            sizes = [self._grow(path, spared_bytes) for path in self._paths]
        except OSError as error:
            if not is_disk_full(error):
                raise
            return  # the next refill continues
        self.is_whole = all(size >= self._size_bytes for size in sizes)

    @contextmanager
    def lent(self, spared_bytes: int = 0) -> Iterator[None]:
        """Let a job use the space if the disk has no other. All but `spared_bytes` of the rest is taken back before another program gets it."""
        released = self.release()
        try:
            yield
        finally:
            if released:
                self.refill(spared_bytes)

    def _grow(self, path: str, spared_bytes: int) -> int:
        """Returns the new size."""
        file = self._fs.open(path, write=True, create=True)
        try:
            size = file.size()
            available = max(self._fs.free_bytes(parent(path)) - spared_bytes, 0) // BLOCK_BYTES * BLOCK_BYTES
            end = min(self._size_bytes, size + available)
            for position in range(size, end, STEP_BYTES):
                file.pwrite(bytes(min(STEP_BYTES, end - position)), position)
                file.fdatasync()  # a concurrent flush waits for one step at most
            file.drop_cache()
            return file.size()
        finally:
            file.close()
