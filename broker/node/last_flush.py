"""Keeps the last flush of a data directory's last process through starts that end early. Blocks.

Opening the log adds a flush. So an older copy that is started and killed often enough would reach the number that its peers have seen.
"""

from __future__ import annotations

from contextlib import suppress

from crc32c import crc32c

from broker.node.parts.base import NodeBase
from wal.filesystem import read_file, write_durably

LAST_FLUSH_FILE = "last-flush"


def last_flush(base: NodeBase) -> int:
    """Return the number of the last flush, as the first start after the last process found it."""
    path = f"{base.directory}/{LAST_FLUSH_FILE}"
    last_process = base.incarnation - 1
    with suppress(OSError, ValueError):  # a missing or damaged file is written again
        data = read_file(base.files, path)
        stored = int(data.partition(b" ")[0])
        if data == _encode(stored, last_process):
            return stored
    flushed_number = base.store.flushed_number
    with suppress(OSError):  # a node must start on a full disk, too
        write_durably(base.files, path, _encode(flushed_number, last_process))
    return flushed_number


def _encode(flushed_number: int, incarnation: int) -> bytes:
    numbers = b"%d %d" % (flushed_number, incarnation)
    return numbers + b" %08x\n" % crc32c(numbers)
