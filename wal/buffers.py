"""Memory for writes with O_DIRECT.

The device reads such a buffer itself, one physically contiguous piece at a time. A MiB of ordinary memory has up to 256 pieces, a huge page is one.
That doubles the rate of some virtual disks (docs/adr/0066).
"""

from __future__ import annotations

import contextlib
import ctypes
import mmap
import sys

HUGE_PAGE_BYTES = 2 << 20


def aligned_buffer(size_bytes: int) -> memoryview:
    """Return `size_bytes` zeros that begin at a page boundary. From half a huge page on they are in huge pages, if the kernel provides them."""
    if sys.platform != "linux" or size_bytes < HUGE_PAGE_BYTES // 2 or not hasattr(mmap, "MADV_HUGEPAGE"):
        return memoryview(mmap.mmap(-1, size_bytes))
    length = size_bytes + -size_bytes % HUGE_PAGE_BYTES
    # Only private and aligned memory gets huge pages. The rest of the mapping is never touched, so it takes no memory.
    memory = mmap.mmap(-1, length + HUGE_PAGE_BYTES, flags=mmap.MAP_PRIVATE)
    start = -ctypes.addressof(ctypes.c_char.from_buffer(memory)) % HUGE_PAGE_BYTES
    with contextlib.suppress(OSError):  # a kernel without transparent huge pages
        memory.madvise(mmap.MADV_HUGEPAGE, start, length)
    return memoryview(memory)[start : start + size_bytes]
