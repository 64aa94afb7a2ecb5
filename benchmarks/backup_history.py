"""The space that a week of backups takes in the bucket: `python -m benchmarks.backup_history`. Exits with 1 if the target is missed.

Real logs, rounds and collections run in virtual time, with a bucket in memory. Each partition gets one batch in each interval of 60 s.
The result is the highest overhead during the last day: the bytes of all objects and of their names, against the bytes of the batches.
"""

from __future__ import annotations

import argparse
import sys
from contextlib import closing
from typing import Any

from broker.backup.archive import DATA
from tests.backups import DAY_MS, World

INTERVAL_MS = 60_000
WEEK_MS = 7 * DAY_MS
SEGMENT_BYTES = 4 << 20
TARGET = 0.05
BATCH_BYTES = 73
"""Of a batch with one record, without its value."""


def stored_bytes(world: Any, folder: str = "") -> int:
    return sum(len(name) + len(data) for name, data in world.bucket.objects.items() if name.startswith(folder))


def measure(partitions: int, bytes_per_second: int) -> float:
    value = bytes(bytes_per_second * INTERVAL_MS // 1000 - BATCH_BYTES)
    world = World(partitions, keep_ms=WEEK_MS, segment_bytes=SEGMENT_BYTES)
    written_bytes = 0
    overhead = 0.0
    with closing(world):
        while world.now_ms < WEEK_MS:
            for group in world.groups:
                world.produce(group, value)
            written_bytes += partitions * (len(value) + BATCH_BYTES)
            world.write()
            world.save(after_ms=INTERVAL_MS)
            if world.now_ms > WEEK_MS - DAY_MS:
                overhead = max(overhead, stored_bytes(world) / written_bytes - 1)
        backups = world.archive.backups()
        if backups[0].time_ms != INTERVAL_MS or backups[-1].size_bytes < written_bytes:
            sys.exit("the backups do not cover the week")
        data_share = stored_bytes(world, DATA) / written_bytes - 1
        manifest_share = (stored_bytes(world) - stored_bytes(world, DATA)) / written_bytes
    print(f"{bytes_per_second:,} bytes/s in each of {partitions} partitions: at most {overhead:.1%} more than {written_bytes:,} bytes of records")
    print(f"  at the end: {len(backups)} backups, {data_share:.1%} more data, {manifest_share:.1%} for manifests")
    return overhead


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--partitions", type=int, default=2)
    parser.add_argument("--bytes-per-second", type=int, default=200, help="of each partition")
    arguments = parser.parse_args()
    sys.exit(0 if measure(arguments.partitions, arguments.bytes_per_second) < TARGET else 1)


if __name__ == "__main__":
    main()
