"""Produces, then fetches, as fast as the brokers respond, with requests that are encoded once. Needs far less CPU time than the brokers."""

from __future__ import annotations

import asyncio
import os
import selectors
import socket
import time
from collections.abc import Callable, Sequence
from itertools import cycle

from benchmarks.client.job import Job
from chronik._kafka.protocol._generated.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from chronik._kafka.protocol._generated.produce import PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from tools.harness.wire import end_offsets, frame_of, leaders

RECORD_BYTES, BATCH_RECORDS = 1024, 16
"""The default batch size of Kafka's producer."""
IN_FLIGHT = 5
BUFFER_BYTES = 2 * IN_FLIGHT * BATCH_RECORDS * RECORD_BYTES
FETCHED_BATCHES = 20
"""Consumers read the last batches of their partition again and again. Of older ones, some would come from a cache, others not."""
PRODUCE_VERSION, FETCH_VERSION = 8, 11


def _produce_requests(_address: tuple[str, int], topic: str, partition: int, batch: bytes) -> list[bytes]:
    data = TopicProduceData(name=topic, partition_data=[PartitionProduceData(index=partition, records=batch)])
    return [frame_of(ProduceRequest(acks=-1, timeout_ms=60_000, topic_data=[data]), PRODUCE_VERSION, 1)] * IN_FLIGHT


def _fetch_requests(address: tuple[str, int], topic: str, partition: int, batch: bytes) -> list[bytes]:
    end = asyncio.run(end_offsets(address, {topic: [partition]}))[topic, partition]
    offsets = range(end - FETCHED_BATCHES * BATCH_RECORDS, end, BATCH_RECORDS)
    places = [FetchPartition(partition=partition, fetch_offset=offset, partition_max_bytes=len(batch)) for offset in offsets]
    return [frame_of(FetchRequest(topics=[FetchTopic(topic=topic, partitions=[place])]), FETCH_VERSION, 1) for place in places]


def _produced(response: memoryview) -> bool:
    return not ProduceResponse.decode(response, 4, PRODUCE_VERSION)[0].responses[0].partition_responses[0].error_code


def _fetched(response: memoryview) -> bool:
    return bool(FetchResponse.decode(response, 4, FETCH_VERSION)[0].responses[0].partitions[0].records)


class _Load:
    """One connection that sends IN_FLIGHT requests at a time. `count`: the responses so far."""

    def __init__(self, address: tuple[str, int], requests: Sequence[bytes], succeeded: Callable[[memoryview], bool]) -> None:
        self.socket = socket.create_connection(address)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BUFFER_BYTES)  # so that sending never waits
        self.count = 0
        self._rounds = cycle([b"".join(requests[at : at + IN_FLIGHT]) for at in range(0, len(requests), IN_FLIGHT)])
        self._succeeded = succeeded
        self._buffer = memoryview(bytearray(BUFFER_BYTES))
        self._start = self._end = 0

    def send(self) -> None:
        self._start = self._end = 0
        self.socket.sendall(next(self._rounds))

    def receive(self) -> bool:
        """Take what has arrived. Returns whether all requests have their response. Raises ConnectionError if one has failed."""
        size = self.socket.recv_into(self._buffer[self._end :])
        if not size:
            raise ConnectionError("a broker has closed the connection")
        self._end += size
        while (end := self._start + 4 + int.from_bytes(self._buffer[self._start : self._start + 4], "big")) <= self._end:
            if not self._succeeded(self._buffer[self._start + 4 : end]):
                raise ConnectionError(f"a request to {self.socket.getpeername()} has failed")
            self._start = end
            self.count += 1
        return self._start > 0 and not self.count % IN_FLIGHT


def _repeat(loads: Sequence[_Load], end: float) -> None:
    """Keep all connections busy until `end`, for FETCHED_BATCHES requests at least. Threads would take the cores from the brokers again and again."""
    with selectors.DefaultSelector() as selector:
        for load in loads:
            selector.register(load.socket, selectors.EVENT_READ, load)
            load.send()
        while selector.get_map():
            for load in [key.data for key, _ in selector.select() if key.data.receive()]:
                if time.perf_counter() < end or load.count < FETCHED_BATCHES:
                    load.send()
                else:
                    selector.unregister(load.socket)
                    load.socket.close()


def run(job: Job) -> None:
    """Job keys: seconds, of each of the phases "produce" and "fetch". One connection for each partition.

    With other_bootstrap and other_topic, that cluster gets the same load at the same time; its result is `other_bytes`.
    """
    batch = bytes(build_batch([Record(0, int(time.time() * 1000), None, os.urandom(RECORD_BYTES))] * BATCH_RECORDS))
    clusters = {"bytes": (job.bootstrap, job.topic), "other_bytes": (job.text("other_bootstrap"), job.text("other_topic"))}
    places = [(name, topic, *place) for name, (bootstrap, topic) in clusters.items() if topic for place in leaders(bootstrap, topic).items()]
    for phase, requests_of, succeeded in (("produce", _produce_requests, _produced), ("fetch", _fetch_requests, _fetched)):
        loads = {_Load(address, requests_of(address, topic, partition, batch), succeeded): name for name, topic, partition, address in places}
        job.begin()
        start = time.perf_counter()
        _repeat(list(loads), start + job.number("seconds"))
        sizes = {name: sum(load.count for load in loads if loads[load] == name) * BATCH_RECORDS * RECORD_BYTES for name in clusters}
        job.end(phase, seconds=time.perf_counter() - start, records=sizes["bytes"] // RECORD_BYTES, **sizes)
