"""Writes batches of one record over raw connections, as a quiet service does, and reads them again from the start."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Mapping, Sequence
from contextlib import closing

from benchmarks.client.job import Job
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from chronik._kafka.protocol._generated.produce import PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData
from chronik._kafka.records.batch import walk_header
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record, split_batches
from tools.harness.wire import greet, leaders

PRODUCE_VERSION, FETCH_VERSION = 7, 11
PARTITION_BYTES_MAX, FETCH_BYTES_MAX = 1 << 20, 50 << 20
"""The defaults of Java's consumer and of librdkafka."""
LOGS_WAIT_S, LOGS_PAUSE_S = 60, 0.1

Address = tuple[str, int]


def _led_partitions(job: Job) -> Mapping[Address, Sequence[int]]:
    led: dict[Address, list[int]] = {}
    for partition, address in leaders(job.bootstrap, job.topic).items():
        led.setdefault(address, []).append(partition)
    return led


def _fetch_request(job: Job, offsets: Mapping[int, int]) -> FetchRequest:
    wanted = [FetchPartition(partition=key, fetch_offset=offset, partition_max_bytes=PARTITION_BYTES_MAX) for key, offset in offsets.items()]
    topics = [FetchTopic(topic=job.topic, partitions=wanted)]
    return FetchRequest(max_wait_ms=500, min_bytes=1, max_bytes=FETCH_BYTES_MAX, session_epoch=-1, topics=topics)


async def _await_logs(job: Job, address: Address, partitions: Sequence[int]) -> None:
    """Wait until the broker serves its partitions. Kafka names their leader before that has created the logs."""
    deadline_s = time.monotonic() + LOGS_WAIT_S
    with closing(await greet(*address)) as connection:
        while True:
            request = _fetch_request(job, dict.fromkeys(partitions, 0))
            response = await connection.call(request, FetchResponse, FETCH_VERSION)
            errors = {found.error_code for found in response.responses[0].partitions}
            if errors == {ErrorCode.NONE}:
                return
            if time.monotonic() > deadline_s:
                raise ConnectionError(f"Fetch of a new topic: errors {errors}")
            await asyncio.sleep(LOGS_PAUSE_S)


async def _write(job: Job, address: Address, partitions: Sequence[int]) -> int:
    """Return the number of refused batches. A partition gets its next batch after the acknowledgement, so no broker can store two together."""
    value = os.urandom(job.count("size"))
    failed = 0
    with closing(await greet(*address)) as connection:
        for _ in range(job.count("batches")):
            batch = bytes(build_batch([Record(0, int(time.time() * 1000), None, value)]))
            data = [PartitionProduceData(index=partition, records=batch) for partition in partitions]
            request = ProduceRequest(acks=-1, timeout_ms=30_000, topic_data=[TopicProduceData(name=job.topic, partition_data=data)])
            response = await connection.call(request, ProduceResponse, PRODUCE_VERSION)
            failed += sum(one.error_code != 0 for one in response.responses[0].partition_responses)
    return failed


async def _read(job: Job, address: Address, partitions: Sequence[int]) -> int:
    """Read the partitions up to the offset `records`, and return the number of batches."""
    offsets = dict.fromkeys(partitions, 0)
    batches = 0
    with closing(await greet(*address)) as connection:
        while offsets:
            response = await connection.call(_fetch_request(job, offsets), FetchResponse, FETCH_VERSION)
            for found in response.responses[0].partitions:
                if found.error_code:
                    raise ConnectionError(f"Fetch of partition {found.partition_index}: error {found.error_code}")
                for batch in split_batches(found.records or b""):
                    offsets[found.partition_index] = walk_header(batch, 0)[2] + 1
                    batches += 1
            offsets = {partition: offset for partition, offset in offsets.items() if offset < job.count("records")}
    return batches


async def _write_all(job: Job) -> None:
    led = _led_partitions(job)
    await asyncio.gather(*(_await_logs(job, address, partitions) for address, partitions in led.items()))
    job.begin()
    failed = await asyncio.gather(*(_write(job, address, partitions) for address, partitions in led.items()))
    job.end(failed=sum(failed))


async def _read_all(job: Job) -> None:
    led = _led_partitions(job)
    job.begin()
    batches = await asyncio.gather(*(_read(job, address, partitions) for address, partitions in led.items()))
    job.end(batches=sum(batches))


def run_writer(job: Job) -> None:
    """Job keys: batches (of each partition), size (of a record's value)."""
    asyncio.run(_write_all(job))


def run_reader(job: Job) -> None:
    """Job keys: records (of each partition)."""
    asyncio.run(_read_all(job))
