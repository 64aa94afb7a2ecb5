"""Memory for writes with O_DIRECT."""

from __future__ import annotations

import ctypes
import mmap
import re
from pathlib import Path

import pytest

from wal.buffers import HUGE_PAGE_BYTES, aligned_buffer
from wal.region import RegionWriter
from wal.settings import BLOCK_BYTES, WalSettings


def address_of(buffer: memoryview) -> int:
    return ctypes.addressof(ctypes.c_char.from_buffer(buffer))


@pytest.mark.parametrize("size", [BLOCK_BYTES, HUGE_PAGE_BYTES // 2, HUGE_PAGE_BYTES, HUGE_PAGE_BYTES + BLOCK_BYTES])
def test_a_buffer_is_aligned_and_holds_zeros(size: int) -> None:
    buffer = aligned_buffer(size)
    assert buffer.tobytes() == bytes(size)
    assert address_of(buffer) % BLOCK_BYTES == 0


@pytest.mark.skipif(not Path("/sys/kernel/mm/transparent_hugepage").exists(), reason="the kernel has no transparent huge pages")
def test_the_buffer_of_the_log_asks_for_a_huge_page() -> None:
    """Whether it gets one depends on the machine."""
    buffer = RegionWriter(WalSettings().buffer_bytes)._view
    address = address_of(buffer)
    mappings = re.findall(r"^(\w+)-(\w+) .*?^VmFlags:(.*?)$", Path("/proc/self/smaps").read_text(), re.MULTILINE | re.DOTALL)
    (flags,) = (flags.split() for start, end, flags in mappings if int(start, 16) <= address <= int(end, 16) - HUGE_PAGE_BYTES)
    assert "hg" in flags and "sh" not in flags
    assert address % HUGE_PAGE_BYTES == 0


def test_a_kernel_that_refuses_the_advice_gives_ordinary_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mmap, "MADV_HUGEPAGE", 9999)
    assert len(aligned_buffer(HUGE_PAGE_BYTES)) == HUGE_PAGE_BYTES
