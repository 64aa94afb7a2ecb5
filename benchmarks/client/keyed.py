"""Fills a topic for compaction: records with random keys, in batches that are built once and sent many times.

librdkafka would need more CPU time for the records than the brokers for their compaction.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Iterable, Iterator

from benchmarks.client.job import Job
from benchmarks.client.wire import Connection, greet, leaders
from broker.protocol._generated.produce import PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData
from broker.records.builder import build_batch, seal
from broker.records.reader import Record

BATCH_RECORDS = 1_000
BATCHES = 200
CONNECTIONS = 4
VERSION = 9


def make_batches(keys: int, size: int) -> list[bytes]:
    """Batches of BATCH_RECORDS records whose key and value have `size` bytes, the keys in random order."""
    source = random.Random(1)
    found = []
    for _ in range(BATCHES):
        names = [b"key-%08d" % source.randrange(keys) for _ in range(BATCH_RECORDS)]
        now = int(time.time() * 1000)
        found.append(bytes(build_batch([Record(0, now, name, source.randbytes(size - len(name))) for name in names])))
    return found


async def _send(connection: Connection, topic: str, partition: int, batches: Iterable[bytes]) -> None:
    for batch in batches:
        data = PartitionProduceData(index=partition, records=batch)
        request = ProduceRequest(acks=-1, timeout_ms=60_000, topic_data=[TopicProduceData(name=topic, partition_data=[data])])
        answer = await connection.call(request, ProduceResponse, VERSION)
        if error := answer.responses[0].partition_responses[0].error_code:
            raise ConnectionError(f"Produce to {topic}-{partition}: error {error}")


async def _fill(job: Job, batches: list[bytes]) -> None:
    source = random.Random(2)
    for partition, leader in leaders(job.bootstrap, job.topic).items():
        connections = [await greet(*leader) for _ in range(CONNECTIONS)]
        order = source.choices(batches, k=job.count("records") // BATCH_RECORDS // job.partitions)
        await asyncio.gather(*(_send(connection, job.topic, partition, order[n::CONNECTIONS]) for n, connection in enumerate(connections)))
        for connection in connections:
            connection.close()


def run(job: Job) -> None:
    """Job keys: records, keys, size."""
    batches = make_batches(job.count("keys"), job.count("size"))
    job.begin()
    start = time.perf_counter()
    asyncio.run(_fill(job, batches))
    job.end(seconds=time.perf_counter() - start, records=job.count("records"), bytes=job.count("records") * job.count("size"))


def _state(keys: int, size: int, every: int) -> Iterator[bytes]:
    """Batches with one record for every `every`th key."""
    now, place = int(time.time() * 1000), b"<batch>"
    names = [b"%b-%04d" % (place, number) for number in range(0, BATCH_RECORDS, every)]
    pattern = bytearray(build_batch([Record(0, now, name, bytes(size - len(name))) for name in names]))
    for number in range(keys // BATCH_RECORDS):
        batch = pattern.replace(place, b"%07d" % number)
        seal(batch)
        yield bytes(batch)


def run_state(job: Job) -> None:
    """Write to partition 0. Job keys: keys, size, every."""

    async def fill() -> None:
        connection = await greet(*leaders(job.bootstrap, job.topic)[0])
        await _send(connection, job.topic, 0, _state(job.count("keys"), job.count("size"), job.count("every", 1)))

    job.begin()
    asyncio.run(fill())
    job.end()
