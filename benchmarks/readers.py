"""Many consumers of one topic on one node: `python -m benchmarks.readers [--tls] [--other PROGRAM]`. Needs kcat, and openssl for TLS.

First the memory that consumers take which ask for 50 MiB, each at another offset, and read nothing. Then rate and CPU time of kcat processes that
read the whole topic at the same time. With `--other`, another version of `chronik-server` is measured in turns.
"""

from __future__ import annotations

import argparse
import os
import shlex
import ssl
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import psutil
from confluent_kafka import Producer

import chronik
from benchmarks.context import kcat
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.connection.login import Access
from chronik._kafka.protocol._generated.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from tools.harness.children import Children
from tools.harness.systems.base import START_TIMEOUT_SECONDS, StartError
from tools.harness.systems.chronik import Chronik

HOST, TOPIC, PARTITIONS = "127.0.0.1", "records", 2
RECORD_BYTES, FETCH_BYTES = 1000, 50 << 20
FETCH_VERSION = 11
STALLED = 40
SETTLE_SECONDS = 1.5


class Node(Chronik):
    """`certificate`: a file that has the key, too; None = no TLS."""

    def __init__(self, children: Children, program: Sequence[str]) -> None:
        super().__init__(children)
        self.nodes, self.settings = 1, {"num.partitions": str(PARTITIONS)}
        self._program = program
        self.certificate: Path | None = None

    def command(self, node: int) -> list[str]:
        return [*self._program, "start"]

    def environment(self, node: int) -> Mapping[str, str]:
        tls = {"CHRONIK_KAFKA_TLS_CERT_FILE": str(self.certificate)} if self.certificate else {}
        return {**super().environment(node), **tls}

    def start_afresh(self, certificate: Path | None) -> None:
        """Memory that producing has freed would hide what consumers take."""
        self.certificate = certificate
        self.stop_node(1)
        self.restart(1, wait=False)
        deadline = time.monotonic() + START_TIMEOUT_SECONDS
        while not self._serves():
            if time.monotonic() > deadline:
                raise StartError(f"{self.bootstrap} serves no records after its restart")
            time.sleep(0.2)

    def _serves(self) -> bool:
        try:
            with self.connect() as connection:
                response = connection.send(fetch(0, 1), FetchResponse, FETCH_VERSION)
        except OSError:
            return False
        return all(part.high_watermark > 0 for part in response.responses[0].partitions)

    def connect(self) -> Connection:
        tls = ssl.create_default_context(cafile=self.certificate) if self.certificate else None
        return Connection(HOST, self.ports[1][0], access=Access(tls=tls))

    def kcat(self, records: int) -> list[str]:
        tls = ["-X", "security.protocol=SSL", "-X", f"ssl.ca.location={self.certificate}"] if self.certificate else []
        return kcat(self.bootstrap, TOPIC, "-c", str(records), *tls)

    @property
    def process(self) -> psutil.Process:
        return psutil.Process(self.pids()[1])


def fetch(offset: int, max_bytes: int) -> FetchRequest:
    parts = [FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=max_bytes) for index in range(PARTITIONS)]
    return FetchRequest(min_bytes=1, max_bytes=max_bytes, topics=[FetchTopic(topic=TOPIC, partitions=parts)])


def make_certificate(directory: Path) -> Path:
    path = directory / "node.pem"
    command = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={HOST} -addext subjectAltName=IP:{HOST} -keyout -"
    path.write_bytes(subprocess.run(command.split(), check=True, capture_output=True).stdout)
    return path


def fill(node: Node, records: int) -> None:
    producer = Producer({"bootstrap.servers": node.bootstrap, "queue.buffering.max.messages": records, "log_level": 0})
    producer.list_topics(TOPIC, 30)
    value = os.urandom(RECORD_BYTES)
    for number in range(records):
        producer.produce(TOPIC, value, partition=number % PARTITIONS)
    if producer.flush(120):
        raise StartError(f"{node.bootstrap} did not take the records")


def stall(node: Node, records: int) -> str:
    before = node.process.memory_info().rss
    with ExitStack() as stack:
        connections = [stack.enter_context(node.connect()) for _ in range(STALLED)]
        for number, connection in enumerate(connections):
            offset = number * (records - FETCH_BYTES // RECORD_BYTES) // PARTITIONS // STALLED
            connection.start(fetch(offset, FETCH_BYTES), FETCH_VERSION)
        most = 0
        while (resident := node.process.memory_info().rss) > most + (1 << 20):
            most = resident
            time.sleep(SETTLE_SECONDS)
    return f"{STALLED} stalled consumers take {(most - before) / 1e6:.0f} MB; the node has {most / 1e6:.0f} MB"


def consume(node: Node, records: int, consumers: int) -> str:
    command = node.kcat(records)
    start, cpu_before = time.perf_counter(), sum(node.process.cpu_times()[:2])
    with ExitStack() as stack:
        processes = [stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL)) for _ in range(consumers)]
    if any(process.returncode for process in processes):
        raise StartError(f"{shlex.join(command)} has failed")
    seconds, cpu_seconds = time.perf_counter() - start, sum(node.process.cpu_times()[:2]) - cpu_before
    gigabytes = consumers * records * RECORD_BYTES / 1e9
    return f"{consumers} kcat read {1000 * gigabytes / seconds:.0f} MB/s, at {cpu_seconds / gigabytes:.2f} CPU seconds of the node per GB"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tls", action="store_true")
    parser.add_argument("--other", metavar="PROGRAM")
    parser.add_argument("--megabytes", type=int, default=400, help="size of the topic, 60 to 1000")
    parser.add_argument("--consumers", type=int, nargs="*", default=[1, 10, 10, 10], help="their number in each round")
    options = parser.parse_args()
    if not 60 <= options.megabytes <= 1000 or min(options.consumers, default=1) < 1:
        parser.error("--megabytes must be from 60 to 1000, and --consumers at least 1")
    records = options.megabytes * 1_000_000 // RECORD_BYTES
    programs = {"this": chronik.program(), **({"other": shlex.split(options.other)} if options.other else {})}
    children = Children()
    children.guard()
    with TemporaryDirectory() as directory:
        certificate = make_certificate(Path(directory)) if options.tls else None
        nodes = {name: Node(children, program) for name, program in programs.items()}
        try:
            for name, node in nodes.items():
                node.start(Path(directory, name))
                fill(node, records)
                node.start_afresh(certificate)
                print(f"{name}: {stall(node, records)}", flush=True)
            for consumers in options.consumers:
                for name, node in nodes.items():
                    print(f"{name}: {consume(node, records, consumers)}", flush=True)
        finally:
            children.stop_all()


if __name__ == "__main__":
    main()
