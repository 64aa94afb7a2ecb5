"""The disk that a queue needs past its retention, if one job in a thousand is delayed for a year: `python -m benchmarks.held_jobs`.

Three nodes, confluent-kafka, one job in each batch. The first job is delayed, so without thinning all files would stay.
"""

from __future__ import annotations

import argparse
import time
from contextlib import closing, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from confluent_kafka import Producer, ShareConsumer

from benchmarks.processes import Children
from benchmarks.systems.base import StartError, wait_until
from benchmarks.systems.chronik import Chronik
from chronik._jobs.delays import DELIVER_AT
from chronik._kafka.client.administration import share_groups, topics
from chronik._kafka.client.connection.client import Client, parse_servers

NAME = "jobs"
YEAR_S = 365 * 86_400
SETTLING_S = 20


def run_jobs(bootstrap: str, thousands: int, size: int) -> None:
    settings = {"bootstrap.servers": bootstrap, "log_level": 0}
    producer = Producer({**settings, "batch.num.messages": 1, "linger.ms": 0, "enable.idempotence": True})
    for _ in range(thousands):
        producer.produce(NAME, bytes(size), headers={DELIVER_AT: str(int(time.time()) + YEAR_S)})
        for _ in range(999):
            producer.produce(NAME, bytes(size))
        if producer.flush(120):
            raise StartError("the nodes did not take the jobs")
    done: set[int | None] = set()

    def work() -> bool:
        done.update(job.offset() for job in worker.poll(0.1) if not job.error())
        return len(done) == 999 * thousands

    with closing(ShareConsumer({**settings, "group.id": NAME})) as worker:
        worker.subscribe([NAME])
        wait_until("all jobs", work, 120, 0)
        worker.commit_sync()


def disk_bytes(directory: Path) -> int:
    """Of all nodes, with the files that wait for their deletion."""
    total = 0
    for path in (*directory.rglob(f"wal/{NAME}/*"), *directory.rglob("trash/*")):
        with suppress(FileNotFoundError):
            total += path.stat().st_size
    return total


def measure(client: Client, bootstrap: str, directory: Path, thousands: int, size: int) -> None:
    topics.change_settings(client, "group", NAME, {"share.retention.hold.enable": "true"})
    topics.create(client, NAME, 1, 3, {"share.group.id": NAME, "file.delete.delay.ms": "0"})
    run_jobs(bootstrap, thousands, size)
    before = disk_bytes(directory)
    topics.change_settings(client, "topic", NAME, {"retention.ms": "1000"})
    time.sleep(SETTLING_S)
    after = disk_bytes(directory)
    print(f"{before:,} bytes before the retention has passed, {after:,} after it, ratio {after / before:.4f} (target 0.1)")
    print(f"{share_groups.positions(client, NAME)[NAME, 0].lag} of {thousands} delayed jobs are waiting")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--thousands", type=int, default=50, help="of jobs")
    parser.add_argument("--size", type=int, default=100, help="of a job, in bytes")
    arguments = parser.parse_args()
    children = Children()
    children.guard()
    system = Chronik(children)
    system.settings = {"log.retention.check.interval.ms": "1000", "log.cleaner.backoff.ms": "1000"}
    with TemporaryDirectory() as directory:
        try:
            system.start(Path(directory, system.name))
            with Client(parse_servers(system.bootstrap), 60) as client:
                measure(client, system.bootstrap, Path(directory), arguments.thousands, arguments.size)
        finally:
            system.stop()


if __name__ == "__main__":
    main()
