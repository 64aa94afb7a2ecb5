"""The targets of backup and restore: `python -m benchmarks.backup [requests] [restore]`. Exits with 1 if one is missed.

The bucket is on loopback, counts requests and delays each response. `benchmarks/restore.py` has the restore's measurements.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from tempfile import TemporaryDirectory

from confluent_kafka import Producer

from benchmarks.processes import Children
from benchmarks.restore import RestoreRun, timed_restore
from benchmarks.systems.base import wait_until
from benchmarks.tiering import DELAY_MS, Run, TieredChronik, _create, _requests
from broker.backup.archive import DATA, Archive
from broker.remote.bucket import open_bucket
from broker.remote.limits import DEFAULT_LIMITS

INTERVAL_S = 5
QUIET_S = DEFAULT_LIMITS.lease_ms / 1000 + 2 * INTERVAL_S
"""By then, the last owner record is written."""


class SavedChronik(TieredChronik):
    def environment(self, node: int) -> Mapping[str, str]:
        return {**super().environment(node), "CHRONIK_REMOTE_BACKUP_INTERVAL": f"{INTERVAL_S}s"}


class BackupRun(Run):
    def measure(self, partitions: int) -> bool:
        with self._distant_bucket() as remote:
            archive = Archive(open_bucket(remote))
            with self._running(SavedChronik(self._children, 3, remote)) as system:
                _create(system, "slow", {}, partitions)
                producer = Producer({"bootstrap.servers": system.bootstrap, "enable.idempotence": True, "log_level": 0})

                def write() -> None:
                    for partition in range(partitions):
                        producer.produce("slow", bytes(100), partition=partition)
                    if producer.flush(120):
                        sys.exit("records were not written")

                def wait_quiet() -> int:
                    """Return the count of requests once it has stopped to grow."""
                    count, since, began = _requests(remote), time.monotonic(), time.monotonic()
                    while time.monotonic() < since + QUIET_S:
                        if time.monotonic() > began + 6 * QUIET_S:
                            sys.exit("idle: the requests do not end")
                        time.sleep(1)
                        if (now := _requests(remote)) != count:
                            count, since = now, time.monotonic()
                    return count

                write()
                wait_until("a backup", lambda: archive.newest() is not None, 120, 1)
                wait_quiet()
                first, objects, before = archive.newest(), len(archive.bucket.list(DATA)), _requests(remote)
                write()
                requests = wait_quiet() - before
                last, objects = archive.newest(), len(archive.bucket.list(DATA)) - objects
            if first is None or last is None or any(chain.end_offset != 2 for chain in last.chains.values()):
                sys.exit("the backup lacks records")
            print(f"slow: a record for each of {partitions:,} partitions takes {last.number - first.number} backups, {objects} data objects", end="")
            print(f" and {requests} requests, those for the owner included\nidle: no request in the next {QUIET_S:.0f} s")
            restored = timed_restore(self._children, self._directory / "restored", remote)
            print(f"restore: {restored.seconds:.1f} s with {DELAY_MS} ms per request")
        return objects < partitions / 10


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("targets", nargs="*", metavar="TARGET", help="requests or restore; default: both")
    parser.add_argument("--partitions", type=int, default=1000, help="of the target requests")
    parser.add_argument("--megabytes", type=int, default=400, help="the smaller backup of the target restore; the other has ten times as much")
    parser.add_argument("--rounds", type=int, default=3, help="pairs of a restore and a plain download")
    arguments = parser.parse_args()
    children = Children()
    children.guard()
    targets: dict[str, Callable[[Path], bool]] = {
        "requests": lambda directory: BackupRun(arguments, children, directory).measure(arguments.partitions),
        "restore": lambda directory: RestoreRun(arguments, children, directory).measure(),
    }
    if unknown := set(arguments.targets) - targets.keys():
        parser.error(f"there is no target {min(unknown)}")
    met = True
    for name in arguments.targets or targets:
        with TemporaryDirectory() as directory:
            met &= targets[name](Path(directory))
    sys.exit(0 if met else 1)


if __name__ == "__main__":
    main()
