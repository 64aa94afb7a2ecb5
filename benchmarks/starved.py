"""Lost leaderships of three nodes that get a small share of a core each, under clients: `python -m benchmarks.starved`.

A node is stopped (SIGSTOP) whenever it has used more than its share, as under a container's limit. A producer writes to all partitions, a consumer
reads them, and other clients create and delete topics. No node fails, so every lost leadership is a mistake.
The exit code is 1 if there is one, or if a write has failed.
"""

from __future__ import annotations

import argparse
import re
import shlex
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

import psutil
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from benchmarks.processes import Children
from benchmarks.systems.base import wait_until
from benchmarks.systems.chronik import Chronik, OtherVersion

TOPIC = "starved"
RECORDS_PER_SECOND = 200
CHURN_PARTITIONS = 20
PERIOD_SECONDS = 0.1
"""A node saves up its share for at most this time, like the period of a cgroup."""
REPORT_SECONDS = 20
STEPPED_DOWN = re.compile(r"stepped down from leadership of (?:term|(\d+) more)")


def cpu_seconds(process: psutil.Process) -> float:
    times = process.cpu_times()
    return float(times.user + times.system)


class Run:
    """The limit and the clients. Each runs on a thread until `ended` is set."""

    def __init__(self, system: Chronik, partitions: int, idempotent: bool) -> None:
        self.system = system
        self.partitions = partitions
        self.idempotent = idempotent
        self.ended = threading.Event()
        self.done: Counter[str] = Counter()
        self.nodes = [psutil.Process(pid) for pid in system.pids().values()]
        self.settings: dict[str, str | int | float | bool] = {"bootstrap.servers": system.bootstrap, "log_level": 0}
        self.admin = AdminClient(self.settings)

    def limit(self, node: psutil.Process, share: float) -> None:
        credit, used, then = 0.0, cpu_seconds(node), time.perf_counter()
        while not self.ended.wait(0.01):
            now, total = time.perf_counter(), cpu_seconds(node)
            credit, used, then = min(credit + share * (now - then) - (total - used), share * PERIOD_SECONDS), total, now
            if credit < 0:
                node.suspend()
                self.ended.wait(-credit / share)
                node.resume()

    def produce(self) -> None:
        producer = Producer({**self.settings, "enable.idempotence": self.idempotent})
        numbers = count()

        def delivered(error: object, _: object) -> None:
            self.done["writes failed" if error else "written"] += 1

        while not self.ended.wait(0.1):
            for _ in range(RECORDS_PER_SECOND // 10):
                producer.produce(TOPIC, bytes(100), partition=next(numbers) % self.partitions, on_delivery=delivered)
            producer.poll(0)

    def consume(self) -> None:
        consumer = Consumer({**self.settings, "group.id": "starved", "enable.auto.commit": False})
        consumer.assign([TopicPartition(TOPIC, partition, 0) for partition in range(self.partitions)])
        while not self.ended.is_set():
            self.done["read"] += sum(not message.error() for message in consumer.consume(1000, 0.5))
        consumer.close()

    def churn(self, client: int) -> None:
        admin, numbers = AdminClient(self.settings), count()
        while not self.ended.is_set():
            name = f"churn-{client}-{next(numbers)}"
            try:
                admin.create_topics([NewTopic(name, CHURN_PARTITIONS, 3)])[name].result()
                admin.delete_topics([name])[name].result()
                self.done["topics created and deleted"] += 1
            except KafkaException:
                self.done["topics failed"] += 1

    def led(self) -> int:
        """Partitions that have a leader, as clients see it."""
        return sum(one.leader >= 0 for one in self.admin.list_topics(TOPIC, timeout=120).topics[TOPIC].partitions.values())

    def lost(self) -> int:
        """Leaderships that have ended, in all groups."""
        logs = [(self.system.node_directory(node) / "node.log").read_text() for node in self.system.pids()]
        return sum(int(more or 1) for log in logs for more in STEPPED_DOWN.findall(log))


def measure(run: Run, share: float, seconds: int, admins: int) -> bool:
    """Print the counts so far at intervals. Returns whether all leaders stayed and served."""
    run.admin.create_topics([NewTopic(TOPIC, run.partitions, 3)])[TOPIC].result()
    wait_until("a leader of each partition", lambda: run.led() == run.partitions, pause_seconds=1)
    before, cpu, start = run.lost(), sum(map(cpu_seconds, run.nodes)), time.perf_counter()
    with ThreadPoolExecutor(len(run.nodes) + 2 + admins) as pool:
        work = [pool.submit(run.limit, node, share) for node in run.nodes]
        work += [pool.submit(run.produce), pool.submit(run.consume), *(pool.submit(run.churn, client) for client in range(admins))]
        try:
            while (left := start + seconds - time.perf_counter()) > 0 and not any(one.done() for one in work):
                time.sleep(min(left, REPORT_SECONDS))
                elapsed = time.perf_counter() - start
                used = (sum(map(cpu_seconds, run.nodes)) - cpu) / len(run.nodes) / elapsed
                print(f"{elapsed:4.0f} s: {run.lost() - before} leaderships lost, {used:.1%} of a core per node, {dict(run.done)}", flush=True)
            led = run.led()
        finally:
            run.ended.set()
    for one in work:
        one.result()
    lost = run.lost() - before
    print(f"{lost} leaderships lost; {led} of {run.partitions} partitions had a leader at the end")
    return not lost and led == run.partitions and run.done["read"] > 0 and not run.done["writes failed"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=600)
    parser.add_argument("--share", type=float, default=0.1, help="of a core, for each node")
    parser.add_argument("--partitions", type=int, default=1000)
    parser.add_argument("--admins", type=int, default=4, help="clients that create and delete topics")
    parser.add_argument("--idempotent", action=argparse.BooleanOptionalAction, default=True, help="limits the requests in flight to five per node")
    parser.add_argument("--program", help="command line of another version's chronik-server")
    parser.add_argument("--directory", type=Path, help="a new directory that keeps the data and logs")
    arguments = parser.parse_args()
    children = Children()
    children.guard()
    system = OtherVersion(children, shlex.split(arguments.program)) if arguments.program else Chronik(children)
    with TemporaryDirectory() as directory:
        try:
            system.start(arguments.directory or Path(directory))
            kept = measure(Run(system, arguments.partitions, arguments.idempotent), arguments.share, arguments.seconds, arguments.admins)
        finally:
            children.stop_all()
    raise SystemExit(0 if kept else 1)


if __name__ == "__main__":
    main()
