"""`python -m tests.chaos.full --seconds 60`: disks that fill under load and are freed later: first that of one node, then all three.

Meanwhile reads and consumer groups must go on, and producers get an error that they retry. With one full disk the other nodes take over its
partitions. Writing must resume within 5 s. Afterwards every record is checked, and no file may be left over. Uses small real disks; without
root or loop devices, the nodes only believe that their disks are full (`wal.tools.faults`).
"""

from __future__ import annotations

import argparse
import contextlib
import os
import re
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

from tests.chaos.disks import MIB, Disk, why_unusable
from tests.chaos.run import CLIENT
from tests.chaos.small_logs import KEPT, SETTINGS, Load, read_partition, wait_healthy
from tests.integration.support.clients import make_topic
from tests.support.processes import NodeProcess, ProcessCluster, wait_until

DISK_MIB = 768
RESERVE_MIB = 96
LEFT_MIB = 1
"""What the node may still write before its disk is full."""
ONE_DISK_SECONDS_MAX = 60
NO_RESERVE_SECONDS = 15
"""At the end, the other program takes the reserves of all nodes, too. Only reads must go on then."""
RESUMED_SECONDS_MAX = 5.0
PROBE = "probe"


class Ballast:
    """A file of another program, which takes all space that the node does not reserve."""

    def __init__(self, real: bool) -> None:
        self.real = real

    def fill(self, node: NodeProcess) -> None:
        if not self.real:
            node.faults(free_bytes=(RESERVE_MIB - LEFT_MIB) * MIB)
            return
        data = node.directory / "data"
        status = os.statvfs(data)
        growth = status.f_bavail * status.f_frsize - (RESERVE_MIB + LEFT_MIB) * MIB
        with open(data / "ballast", "ab") as file:
            if growth > 0:
                os.posix_fallocate(file.fileno(), file.tell(), growth)

    def take_reserve(self, node: NodeProcess) -> None:
        """Take the last block of a real disk, too, so that the node's own writes fail."""
        with open(node.directory / "data" / "ballast", "ab") as file:
            for step in (16 * MIB, MIB, 4096):
                with contextlib.suppress(OSError):
                    while True:
                        os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, step)

    def free(self, node: NodeProcess) -> None:
        if self.real:
            (node.directory / "data" / "ballast").unlink()
        else:
            node.faults()


def is_full(node: NodeProcess) -> bool:
    return "chronik_wal_disk_full 1.0" in node.get("/metrics")[1]


def wait_refused(bootstrap: str, squeeze: Callable[[], None]) -> None:
    """Wait until a producer without retries gets KAFKA_STORAGE_ERROR, which clients retry. `squeeze`: take the space that the nodes have freed."""
    errors: list[KafkaError | None] = []
    producer = Producer({"bootstrap.servers": bootstrap, "message.send.max.retries": 0, "message.timeout.ms": 10_000, **CLIENT})

    def refused() -> bool:
        squeeze()
        producer.produce(PROBE, b"refused", partition=0, on_delivery=lambda error, _: errors.append(error))
        producer.flush(30)
        return errors[-1] is not None and errors[-1].code() == KafkaError.KAFKA_STORAGE_ERROR

    try:
        wait_until("a record to be refused", refused, 60)
    except AssertionError as error:
        raise AssertionError(f"{error}; the last answers were {errors[-5:]}") from None


def check_group(bootstrap: str, number: int) -> None:
    """A new member joins a consumer group and gets a record; then it commits and reads its offset."""
    consumer = Consumer(
        {"bootstrap.servers": bootstrap, "group.id": "during", "enable.auto.commit": False, "auto.offset.reset": "earliest", **CLIENT}
    )

    def committed() -> bool:
        consumer.commit(offsets=[TopicPartition(KEPT, 0, number)], asynchronous=False)
        return consumer.committed([TopicPartition(KEPT, 0)], timeout=10)[0].offset == number

    try:
        consumer.subscribe([KEPT])
        wait_until("a record for a new member", lambda: (message := consumer.poll(0.1)) is not None and message.error() is None, 60)
        wait_until("a commit while disks are full", committed, 60)
    finally:
        consumer.close()


def one_outage(cluster: ProcessCluster, load: Load, ballast: Ballast, victims: list[NodeProcess], seconds: float) -> list[str]:
    """Fill these disks, check what clients see, and free them."""
    alone = len(victims) < len(cluster.nodes)
    load.wait_written(time.monotonic())
    stored = read_partition(cluster.bootstrap, KEPT, 1)
    found: list[str] = []

    def check_reads() -> None:
        assert stored and read_partition(cluster.bootstrap, KEPT, 1)[: len(stored)] == stored, "records cannot be read while disks are full"

    def squeeze() -> None:
        for node in victims:
            ballast.fill(node)

    def most_are_full() -> bool:
        """Then nobody writes, so the last node may keep its last bytes."""
        squeeze()
        return sum(map(is_full, victims)) > len(victims) // 2

    wait_until("the nodes to notice that their disks are full", most_are_full, 120)
    full = [node for node in victims if is_full(node)]
    if alone:
        load.wait_written(time.monotonic())  # the other nodes have taken over
    else:
        wait_refused(cluster.bootstrap, squeeze)
    end, number = time.monotonic() + seconds, 0
    while number < 3 or time.monotonic() < end:
        number += 1
        squeeze()
        check_group(cluster.bootstrap, number)
        check_reads()
    end = time.monotonic() + (NO_RESERVE_SECONDS if ballast.real and not alone else 0)
    while time.monotonic() < end:
        for node in victims:
            ballast.take_reserve(node)
        check_reads()
    before = load.acknowledged
    for node in victims:
        said = node.log.read_text(errors="replace")
        if node in full and not re.search(r"disk is full.*MiB", said):
            found.append(f"the log of node {node.node} does not say how much room is missing")
        ballast.free(node)
    freed = time.monotonic()
    load.wait_written(freed)
    resumed_s = time.monotonic() - freed
    if resumed_s > RESUMED_SECONDS_MAX:
        found.append(f"writing resumed only {resumed_s:.1f} s after there was room")
    wait_healthy(cluster)
    print(
        f"disks {[node.node for node in victims]} were full for {seconds:.0f} s, {before} records acknowledged by then; "
        f"all partitions accepted records {resumed_s:.1f} s after there was room, healthy after {time.monotonic() - freed:.1f} s",
        flush=True,
    )
    return found + load.problems


def left_over(node: NodeProcess) -> list[str]:
    """Temporary files, deleted segments, and more journal files than usual."""
    data = node.directory / "data"
    journal = sorted((data / "journal").glob("journal_*"))
    return [str(path) for path in [*data.rglob("*.new"), *(data / "trash").glob("*"), *journal[4:]]]


def run(directory: Path, seconds: float, real: bool) -> int:
    """Returns the number of anomalies."""
    cluster = ProcessCluster(directory, 3, SETTINGS, faulty_disks=not real)
    ballast = Ballast(real)
    with contextlib.ExitStack() as stack:
        for id_, node in cluster.nodes.items() if real else ():
            stack.enter_context(Disk(directory / f"disk-{id_}", node.directory / "data", DISK_MIB))
        stack.enter_context(cluster)
        make_topic(cluster, PROBE)
        load = Load(cluster.bootstrap)
        load.start()
        nodes = list(cluster.nodes.values())
        found = one_outage(cluster, load, ballast, nodes[:1], min(seconds, ONE_DISK_SECONDS_MAX)) or one_outage(
            cluster, load, ballast, nodes, seconds
        )
        load.end()
        found += [text for text in load.check() if text not in found] + cluster.surprises()
        tidy: Callable[[], bool] = lambda: not any(map(left_over, nodes))  # noqa: E731
        try:
            wait_until("the nodes to remove their files", tidy, 120)
        except AssertionError:
            found += [f"left over: {path}" for node in nodes for path in left_over(node)]
        for text in found[:20]:
            print(text)
        print(f"{load.acknowledged} records acknowledged, {len(found)} anomalies")
    return len(found)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=60, help="how long all disks stay full")
    parser.add_argument("--dir", type=Path, help="parent of the temporary directory with the disks: 2.5 GB")
    options = parser.parse_args()
    if reason := why_unusable():
        print(f"SKIPPED: real disks: {reason}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that no node and no mount is left behind
    with tempfile.TemporaryDirectory(prefix="chronik-full-", dir=options.dir) as directory:
        return 1 if run(Path(directory), options.seconds, not reason) else 0


if __name__ == "__main__":
    sys.exit(main())
