"""Tells how much other processes write to the disks of this node, which can explain slow flushes. It knows that only on Linux."""

from __future__ import annotations

import os
import sys
from collections.abc import Collection
from pathlib import Path
from typing import NamedTuple

from broker.io.recent import RECENT_MS

SECTOR_BYTES = 512
"""The kernel's unit, whatever the device has."""
SECTORS_WRITTEN = 6
"""The place of that counter in the `stat` file of a device."""
WINDOW_MS = RECENT_MS + 10_000
"""A slow flush is reported for a minute after its end, and its cause is older than that end."""


class Written(NamedTuple):
    """The bytes that were written to the disks: by this process, and by all others."""

    own_bytes: int
    others_bytes: int


def read_counters(devices: Collection[int]) -> Written | None:
    """Return what has been written to these devices so far, or None if the system does not count it. Blocks."""
    if sys.platform != "linux":
        return None
    if not devices:
        return None
    files = [Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat") for device in devices]
    try:
        sectors = sum(int(file.read_text().split()[SECTORS_WRITTEN]) for file in files)
        of_process = dict(line.split(": ") for line in Path("/proc/self/io").read_text().splitlines())
    except OSError:  # a file system without a device of its own, such as an overlay, btrfs or NFS
        return None
    own_bytes = int(of_process["write_bytes"])
    return Written(own_bytes, sectors * SECTOR_BYTES - own_bytes)


class DiskTraffic:
    """Remembers the counters of the last minute. One thread notes them, and another may ask."""

    def __init__(self) -> None:
        self._samples: list[tuple[int, Written]] = []

    def note(self, now_ms: int, counters: Written | None) -> None:
        if counters is None:
            self._samples = []
            return
        recent = [(at_ms, sample) for at_ms, sample in self._samples if now_ms - at_ms <= WINDOW_MS]
        self._samples = [*recent, (now_ms, counters)]

    def recent(self) -> Written:
        """Return what was written in about the last minute."""
        samples = self._samples
        if not samples:
            return Written(0, 0)
        first, last = samples[0][1], samples[-1][1]
        return Written(last.own_bytes - first.own_bytes, max(last.others_bytes - first.others_bytes, 0))
