"""Rates of a tiered topic against a plain one, with a directory as the bucket: `python -m benchmarks.tiering`.

The directory shares the disk of the nodes, and reads may come from the page cache. Exits with 1 if uploads cost producers 10 % or more.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from urllib.request import urlopen

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from benchmarks.processes import Children
from benchmarks.systems.chronik import Chronik

RECORD = bytes(100_000)
SEGMENT_BYTES = 16 << 20


class TieredChronik(Chronik):
    def environment(self, node: int) -> Mapping[str, str]:
        return {**super().environment(node), "CHRONIK_REMOTE_URL": f"file://{self.node_directory(node).parent}/bucket"}

    def wait_released(self, topic: str) -> None:
        for _ in range(300):
            with urlopen(f"http://127.0.0.1:{self.ports[1][2]}/admin/remote") as response:
                rows = [row for row in json.load(response)["partitions"] if row["topic"] == topic]
            if rows and (rows[0]["high_watermark"] - rows[0]["local_start_offset"]) * len(RECORD) <= 2 * SEGMENT_BYTES:
                return
            time.sleep(0.2)
        sys.exit(f"the records have not left the disks: {rows}")


def measure(system: TieredChronik, topic: str, tiered: bool, megabytes: int) -> tuple[float, float]:
    """Return the MB/s of writing and of reading."""
    count, admin = megabytes * 10, AdminClient({"bootstrap.servers": system.bootstrap})
    settings = {"remote.storage.enable": str(tiered).lower(), "local.retention.bytes": "1", "segment.bytes": str(SEGMENT_BYTES)}
    admin.create_topics([NewTopic(topic, 1, 3, config=settings)])[topic].result(30)
    producer = Producer({"bootstrap.servers": system.bootstrap, "enable.idempotence": True})
    producer.produce(topic, b"warm")
    producer.flush(30)
    start = time.perf_counter()
    for _ in range(count):
        producer.produce(topic, RECORD)
        while len(producer) > 300:
            producer.poll(0.002)
    producer.flush()
    written = megabytes / (time.perf_counter() - start)
    if tiered:
        system.wait_released(topic)
    consumer = Consumer({"bootstrap.servers": system.bootstrap, "group.id": topic, "enable.auto.commit": False, "fetch.queue.backoff.ms": 1})
    consumer.assign([TopicPartition(topic, 0, 0)])
    for offset in range(count + 1):
        message = consumer.poll(30)
        if message is None or message.offset() != offset:
            sys.exit(f"offset {offset} of {topic} has not arrived")
        if not offset:
            start = time.perf_counter()
    read = megabytes / (time.perf_counter() - start)
    consumer.close()
    admin.delete_topics([topic])[topic].result(30)
    return written, read


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=600, help="of each topic")
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    children = Children()
    children.guard()
    system, ratios = TieredChronik(children), []
    with TemporaryDirectory() as directory:
        try:
            system.start(Path(directory))
            for number in range(arguments.rounds):
                plain, tiered = (measure(system, f"round-{number}-{on}", on, arguments.megabytes) for on in (False, True))
                print(f"MB/s plain, tiered: writing {plain[0]:.0f}, {tiered[0]:.0f}; reading {plain[1]:.0f}, {tiered[1]:.0f}")
                ratios.append((tiered[0] / plain[0], tiered[1] / plain[1]))
        finally:
            system.stop()
    writing, reading = (median(column) for column in zip(*ratios, strict=True))
    print(f"tiered / plain: writing {writing:.2f} (target: above 0.90), reading {reading:.2f}")
    sys.exit(writing <= 0.9)


if __name__ == "__main__":
    main()
