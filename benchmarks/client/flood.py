"""Produces, then fetches, as fast as the brokers respond, with requests that are encoded once. Needs far less CPU time than the brokers."""

from __future__ import annotations

import asyncio
import os
import socket
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import cycle

from benchmarks.client.job import Job
from benchmarks.client.wire import frame_of, greet, leaders
from broker.protocol._generated.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from broker.protocol._generated.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic
from broker.protocol._generated.produce import PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData
from broker.records.builder import build_batch
from broker.records.reader import Record

RECORD_BYTES, BATCH_RECORDS = 1024, 16
"""The default batch size of Kafka's producer."""
IN_FLIGHT = 5
FETCHED_BATCHES = 20
"""Consumers read the last batches of their partition again and again. Of older ones, some would come from a cache, others not."""
PRODUCE_VERSION, FETCH_VERSION = 8, 11


def _produce_requests(_address: tuple[str, int], topic: str, partition: int, batch: bytes) -> list[bytes]:
    data = TopicProduceData(name=topic, partition_data=[PartitionProduceData(index=partition, records=batch)])
    return [frame_of(ProduceRequest(acks=-1, timeout_ms=60_000, topic_data=[data]), PRODUCE_VERSION, 1)] * IN_FLIGHT


async def _end_offset(address: tuple[str, int], topic: str, partition: int) -> int:
    asked = ListOffsetsTopic(name=topic, partitions=[ListOffsetsPartition(partition_index=partition, timestamp=-1)])
    with closing(await greet(*address)) as connection:
        response = await connection.call(ListOffsetsRequest(replica_id=-1, topics=[asked]), ListOffsetsResponse, 5)
    return int(response.topics[0].partitions[0].offset)


def _fetch_requests(address: tuple[str, int], topic: str, partition: int, batch: bytes) -> list[bytes]:
    end = asyncio.run(_end_offset(address, topic, partition))
    offsets = range(end - FETCHED_BATCHES * BATCH_RECORDS, end, BATCH_RECORDS)
    places = [FetchPartition(partition=partition, fetch_offset=offset, partition_max_bytes=len(batch)) for offset in offsets]
    return [frame_of(FetchRequest(topics=[FetchTopic(topic=topic, partitions=[place])]), FETCH_VERSION, 1) for place in places]


def _produced(response: bytes) -> bool:
    return not ProduceResponse.decode(response, 4, PRODUCE_VERSION)[0].responses[0].partition_responses[0].error_code


def _fetched(response: bytes) -> bool:
    return bool(FetchResponse.decode(response, 4, FETCH_VERSION)[0].responses[0].partitions[0].records)


def _repeat(address: tuple[str, int], requests: Sequence[bytes], succeeded: Callable[[bytes], bool], end: float) -> int:
    """Send IN_FLIGHT requests at a time until `end`, FETCHED_BATCHES at least. Returns their number. Raises ConnectionError if one fails."""
    rounds = cycle([b"".join(requests[at : at + IN_FLIGHT]) for at in range(0, len(requests), IN_FLIGHT)])
    count = 0
    with socket.create_connection(address) as connection, connection.makefile("rb", 1 << 18) as responses:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while time.perf_counter() < end or count < FETCHED_BATCHES:
            connection.sendall(next(rounds))
            for _ in range(IN_FLIGHT):
                if not succeeded(responses.read(int.from_bytes(responses.read(4), "big"))):
                    raise ConnectionError(f"a request to {address} has failed")
            count += IN_FLIGHT
    return count


def run(job: Job) -> None:
    """Job keys: seconds, of each of the phases "produce" and "fetch". One connection for each partition.

    With other_bootstrap and other_topic, that cluster gets the same load at the same time; its result is `other_bytes`.
    """
    batch = bytes(build_batch([Record(0, int(time.time() * 1000), None, os.urandom(RECORD_BYTES))] * BATCH_RECORDS))
    clusters = {"bytes": (job.bootstrap, job.topic), "other_bytes": (job.text("other_bootstrap"), job.text("other_topic"))}
    places = [(name, topic, *place) for name, (bootstrap, topic) in clusters.items() if topic for place in leaders(bootstrap, topic).items()]
    with ThreadPoolExecutor(len(places)) as threads:
        for phase, requests_of, succeeded in (("produce", _produce_requests, _produced), ("fetch", _fetch_requests, _fetched)):
            loads = [(name, address, requests_of(address, topic, partition, batch)) for name, topic, partition, address in places]
            job.begin()
            start = time.perf_counter()
            end = start + job.number("seconds")
            sizes = dict.fromkeys(clusters, 0)
            for name, running in [(name, threads.submit(_repeat, address, requests, succeeded, end)) for name, address, requests in loads]:
                sizes[name] += running.result() * BATCH_RECORDS * RECORD_BYTES
            job.end(phase, seconds=time.perf_counter() - start, records=sizes["bytes"] // RECORD_BYTES, **sizes)
