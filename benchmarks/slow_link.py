"""Replication with and without `cluster.network.compression`: `python -m benchmarks.slow_link`.

Three nodes reach each other through a proxy that counts bytes, and can limit the rate into each node. A producer writes JSON records, once
uncompressed and once with zstd. Bytes and CPU time are measured without a limit, the rate with it. Each figure is the median of the rounds.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory

import psutil
from confluent_kafka import Producer

from benchmarks.processes import Children
from benchmarks.starved import cpu_seconds
from benchmarks.systems.chronik import Chronik

TOPIC, PARTITIONS = "orders", 6
MB = 1_000_000
CHUNK_BYTES = 1 << 16
QUIET_BYTES, QUIET_SECONDS = 20_000, 0.2
"""With less traffic than this, all followers have caught up."""


class Link:
    """The proxy, on a thread of its own. `bytes_per_second`: limit of the requests to each node; 0 = none."""

    def __init__(self) -> None:
        self.bytes_per_second = 0.0
        self.carried_bytes = 0
        self._free_at: dict[int, float] = {}  # by port
        self._loop = asyncio.new_event_loop()
        self._servers: list[asyncio.Server] = []
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

    def open(self, ports: list[int]) -> dict[int, int]:
        starts = (asyncio.start_server(partial(self._forward, port), "127.0.0.1", 0) for port in ports)
        self._servers = [asyncio.run_coroutine_threadsafe(start, self._loop).result() for start in starts]
        return {port: server.sockets[0].getsockname()[1] for port, server in zip(ports, self._servers, strict=True)}

    def close(self) -> None:
        for server in self._servers:
            self._loop.call_soon_threadsafe(server.close)

    def wait_quiet(self) -> None:
        before = -QUIET_BYTES
        while self.carried_bytes - before >= QUIET_BYTES:
            before = self.carried_bytes
            time.sleep(QUIET_SECONDS)

    async def _forward(self, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            node_reader, node_writer = await asyncio.open_connection("127.0.0.1", port)
            await asyncio.gather(self._copy(reader, node_writer, port), self._copy(node_reader, writer, None))
        writer.close()

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, limited_port: int | None) -> None:
        with suppress(OSError):
            while data := await reader.read(CHUNK_BYTES):
                self.carried_bytes += len(data)
                if limited_port is not None and self.bytes_per_second:
                    now = self._loop.time()
                    self._free_at[limited_port] = max(self._free_at.get(limited_port, now), now) + len(data) / self.bytes_per_second
                    await asyncio.sleep(self._free_at[limited_port] - now)
                writer.write(data)
                await writer.drain()
        writer.close()


class LinkedChronik(Chronik):
    def __init__(self, children: Children, compression: str) -> None:
        super().__init__(children)
        self.compression = compression
        self.proxy = self.link = Link()
        self.settings = {"num.partitions": str(PARTITIONS)}

    def environment(self, node: int) -> Mapping[str, str]:
        return {**super().environment(node), "CHRONIK_CLUSTER_NETWORK_COMPRESSION": self.compression}

    def cpu_seconds(self) -> float:
        return sum(cpu_seconds(psutil.Process(pid)) for pid in self.pids().values())


def orders(count: int) -> list[bytes]:
    """Records of about 1 KB, with random ids and numbers."""
    random = Random(1)

    def item() -> dict[str, object]:
        return {"article": random.randrange(100_000), "quantity": random.randint(1, 9), "price": random.randrange(10_000) / 100, "currency": "EUR"}

    return [json.dumps({"id": random.randbytes(16).hex(), "status": "paid", "items": [item() for _ in range(13)]}).encode() for _ in range(count)]


def write(system: LinkedChronik, producer: Producer, records: Sequence[bytes], megabytes: int) -> tuple[float, float, float]:
    """Return MB/s until the last acknowledgement, bytes between nodes per byte of a record, and CPU seconds of all nodes per GB of records."""
    errors: list[object] = []
    carried_bytes = system.link.carried_bytes
    cpu_before = system.cpu_seconds()
    start = time.perf_counter()
    size = number = 0
    while size < megabytes * MB:
        record = records[number % len(records)]
        producer.produce(TOPIC, record, partition=number % PARTITIONS, on_delivery=lambda error, _: errors.append(error))
        size += len(record)
        number += 1
    if producer.flush(120) or any(errors):
        raise SystemExit(f"not all records were written: {next(filter(None, errors), 'timeout')}")
    seconds = time.perf_counter() - start
    system.link.wait_quiet()
    return size / MB / seconds, (system.link.carried_bytes - carried_bytes) / size, (system.cpu_seconds() - cpu_before) / size * 1000 * MB


def measure(systems: Sequence[LinkedChronik], codec: str, records: Sequence[bytes], arguments: argparse.Namespace) -> None:
    """The systems take turns, because the speed of a shared machine changes."""
    settings = {"compression.type": codec, "enable.idempotence": True, "linger.ms": 20, "queue.buffering.max.messages": 0, "log_level": 0}
    producers = [Producer({"bootstrap.servers": system.bootstrap, **settings}) for system in systems]
    rounds: list[list[tuple[float, float, float]]] = [[] for _ in systems]
    for system, producer in zip(systems, producers, strict=True):
        write(system, producer, records, arguments.limited_mb)
    for _ in range(arguments.rounds):
        for system, producer, results in zip(systems, producers, rounds, strict=True):
            _, carried, cpu = write(system, producer, records, arguments.mb)
            system.link.bytes_per_second = arguments.mbit * MB / 8
            rate, _, _ = write(system, producer, records, arguments.limited_mb)
            system.link.bytes_per_second = 0
            results.append((carried, cpu, rate))
    for system, results in zip(systems, rounds, strict=True):
        figures = [f"{median(values):.2f} ({min(values):.2f}-{max(values):.2f})" for values in zip(*results, strict=True)]
        print(f"producer {codec}, nodes {system.compression}: {figures[0]} bytes per byte, {figures[1]} CPU s/GB, {figures[2]} MB/s", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mbit", type=float, default=20, help="rate of the link into each node")
    parser.add_argument("--mb", type=int, default=100, help="records per round without a limit")
    parser.add_argument("--limited-mb", type=int, default=15, help="records per round with the limit")
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    if min(arguments.mbit, arguments.mb, arguments.limited_mb, arguments.rounds) <= 0:
        parser.error("all values must be above 0")
    children = Children()
    children.guard()
    records = orders(20_000)
    systems = [LinkedChronik(children, compression) for compression in ("none", "zstd")]
    with TemporaryDirectory() as directory:
        try:
            for system in systems:
                system.start(Path(directory, system.compression))
            for codec in ("none", "zstd"):
                measure(systems, codec, records, arguments)
        finally:
            for system in systems:
                system.stop()


if __name__ == "__main__":
    main()
