"""Measures the memory of this process with the standard library alone."""

from __future__ import annotations

import sys

if sys.platform == "win32":
    import ctypes
    from ctypes import wintypes

    def resident_bytes() -> int:
        """Return the working set."""
        counters = (ctypes.c_uint64 * 9)()  # PROCESS_MEMORY_COUNTERS: two 32-bit fields, the peak, and then the working set
        ctypes.WinDLL("kernel32").K32GetProcessMemoryInfo(wintypes.HANDLE(-1), counters, ctypes.sizeof(counters))
        return int(counters[2])

else:
    import resource

    def resident_bytes() -> int:
        """Return the resident memory, or its peak where there is no /proc."""
        try:
            with open("/proc/self/statm", "rb") as sizes:
                return int(sizes.read().split()[1]) * resource.getpagesize()
        except OSError:
            unit_bytes = 1 if sys.platform == "darwin" else 1024
            return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit_bytes
