"""Raw Kafka connections for workloads with more clients than librdkafka can handle: one socket, one request at a time, no threads.

Uses the broker's generated codec; every system receives the same bytes.
"""

from __future__ import annotations

import asyncio
import struct
import time
from collections.abc import Mapping, Sequence
from contextlib import closing
from typing import TypeVar

from confluent_kafka.admin import AdminClient

from chronik._kafka.protocol._generated.api_versions import ApiVersionsRequest, ApiVersionsResponse
from chronik._kafka.protocol._generated.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from chronik._kafka.protocol._generated.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic
from chronik._kafka.protocol.message import Message

Response = TypeVar("Response", bound=Message)
CLIENT_ID = b"benchmark"
_HEAD = struct.Struct(">ihhih")


def frame_of(request: Message, version: int, correlation: int) -> bytes:
    """The request with its size and header."""
    flexible = version >= type(request).first_flexible_version
    body = request.encode(version)
    size = _HEAD.size - 4 + len(CLIENT_ID) + flexible + len(body)
    return _HEAD.pack(size, request.api_key, version, correlation, len(CLIENT_ID)) + CLIENT_ID + bytes(flexible) + body


class Connection:
    """One connection. Invariant: `_correlation` counts requests; responses arrive in the same order."""

    __slots__ = ("_correlation", "_reader", "_writer")

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._correlation = 0

    @classmethod
    async def open(cls, host: str, port: int) -> Connection:
        return cls(*await asyncio.open_connection(host, port))

    async def call(self, request: Message, response: type[Response], version: int, seconds: float = 120) -> Response:
        """Send a request and wait for the response. Raises ConnectionError or TimeoutError."""
        flexible = version >= type(request).first_flexible_version
        self._correlation += 1
        self._writer.write(frame_of(request, version, self._correlation))
        async with asyncio.timeout(seconds):
            size = int.from_bytes(await self._reader.readexactly(4), "big")
            frame = await self._reader.readexactly(size)
        if int.from_bytes(frame[:4], "big") != self._correlation:
            raise ConnectionError("the response belongs to another request")
        # ApiVersions always has the old response header, so that any client can decode it.
        found, _ = response.decode(frame, 4 + (flexible and response.api_key != ApiVersionsResponse.api_key), version)
        return found

    def close(self) -> None:
        self._writer.close()


def addresses(bootstrap: str) -> list[tuple[str, int]]:
    return [(host, int(port)) for host, _, port in (address.rpartition(":") for address in bootstrap.split(","))]


def leaders(bootstrap: str, topic: str) -> dict[int, tuple[str, int]]:
    """The address of each partition's leader. Waits for them: the broker that is asked may not have heard of a new topic yet."""
    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
    for _ in range(300):
        metadata = admin.list_topics(topic, timeout=30)
        known = {node: (broker.host or "", broker.port) for node, broker in metadata.brokers.items()}
        partitions = sorted(metadata.topics[topic].partitions.items())
        if partitions and all(about.leader in known for _, about in partitions):
            return {partition: known[about.leader] for partition, about in partitions}
        time.sleep(0.1)
    raise TimeoutError(f"not all partitions of {topic} have a leader after 30 s")


async def greet(host: str, port: int) -> Connection:
    """Open a connection and send ApiVersions, as every client does."""
    connection = await Connection.open(host, port)
    await connection.call(ApiVersionsRequest(), ApiVersionsResponse, 0, 30)
    return connection


async def end_offsets(address: tuple[str, int], partitions: Mapping[str, Sequence[int]]) -> dict[tuple[str, int], int]:
    """The end offsets of those partitions that the broker serves. `partitions`: their numbers by topic."""
    asked = [
        ListOffsetsTopic(name=name, partitions=[ListOffsetsPartition(partition_index=number, timestamp=-1) for number in numbers])
        for name, numbers in partitions.items()
    ]
    with closing(await greet(*address)) as connection:
        response = await connection.call(ListOffsetsRequest(replica_id=-1, topics=asked), ListOffsetsResponse, 5)
    return {(topic.name, one.partition_index): one.offset for topic in response.topics for one in topic.partitions if not one.error_code}


async def find_coordinator(bootstrap: str, group: str) -> tuple[str, int]:
    """Address of a group's coordinator; waits until it is available."""
    connection = await greet(*addresses(bootstrap)[0])
    try:
        for _ in range(300):
            found = await connection.call(FindCoordinatorRequest(key=group), FindCoordinatorResponse, 2)
            if not found.error_code:
                return found.host, found.port
            await asyncio.sleep(0.1)
    finally:
        connection.close()
    raise TimeoutError(f"no coordinator of {group} in 30 s, last error {found.error_code}")
