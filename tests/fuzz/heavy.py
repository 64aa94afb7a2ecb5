"""Hostile clients whose requests or responses are huge. Generated requests stay below 2 MB, so they never fill the memory budget."""

from __future__ import annotations

import asyncio
import contextlib
import struct
from collections import Counter
from collections.abc import Iterator
from typing import Final, NamedTuple

from chronik._kafka.protocol._generated.fetch import FetchPartition, FetchRequest, FetchTopic
from chronik._kafka.protocol._generated.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataRequestTopic
from chronik._kafka.protocol._generated.offset_commit import OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic
from chronik._kafka.protocol._generated.produce import PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from tests.fuzz.typed import Typed
from tests.support.wire import Wire

LARGE: Final = "large"
"""Topic that gets MEGABYTES of records."""
RECOMPRESSED: Final = "recompressed"
MEGABYTES: Final = 50
PIECE_BYTES: Final = 1 << 18
_GZIP: Final = 1
_WIDE_NAME: Final = "\N{GRINNING FACE}".zfill(32_000).encode()
"""Takes 128 KB as a string of Python."""


class Wave(NamedTuple):
    """Each connection sends `frame` again and again. It sleeps for `pause_s` before each piece of the response.

    `leaves`: it disconnects instead of reading, and connects again at once.
    """

    name: str
    frame: bytes
    pause_s: float = 0.0
    connections: int = 40
    leaves: bool = False


def _batch(size_bytes: int, codec: int = 0) -> bytes:
    return bytes(build_batch([Record(0, 1_700_000_000_000, b"key", bytes(size_bytes))], codec))


def _produce(partition: int, records: dict[str, bytes]) -> ProduceRequest:
    topics = [TopicProduceData(name=name, partition_data=[PartitionProduceData(index=partition, records=data)]) for name, data in records.items()]
    return ProduceRequest(acks=-1, timeout_ms=60_000, topic_data=topics)


def _fetch(partition: int) -> bytes:
    topic = FetchTopic(topic=LARGE, partitions=[FetchPartition(partition=partition, partition_max_bytes=MEGABYTES << 20)])
    return Typed(FetchRequest(max_bytes=MEGABYTES << 20, session_epoch=-1, topics=[topic]), 4).frame(1)


def _repeated(frame: bytes, times: int) -> bytes:
    """Repeat the only partition of a request, which is its last 16 bytes. The codec would need seconds."""
    body = frame[4:-20] + struct.pack(">i", times) + frame[-16:] * times
    return struct.pack(">i", len(body)) + body


def _queued() -> bytes:
    """Requests that wait in the coordinators of several groups, and one that waits to be split."""
    topic = OffsetCommitRequestTopic(name=LARGE, partitions=[OffsetCommitRequestPartition()])
    commits = [OffsetCommitRequest(group_id=f"left-{number}", generation_id_or_member_epoch=-1, topics=[topic]) for number in range(3)]
    metadata = MetadataRequest(topics=[MetadataRequestTopic(name=LARGE)] * 1_000)
    return b"".join(Typed(request, 5, _WIDE_NAME).frame(1) for request in (*commits, metadata))


def waves(large: int, recompressed: int) -> Iterator[Wave]:
    """The arguments are the partitions of these topics that the attacked node leads."""
    yield Wave("large responses that nobody reads", _fetch(large), 1e9)
    yield Wave("large responses that are read slowly", _fetch(large), 0.1)
    for megabytes in (MEGABYTES, 7):  # forty of the first kind do not fit into the budget
        padded = _produce(large, {LARGE: _batch(10), "unknown": bytes(megabytes << 20)})
        yield Wave(f"a small batch in a request of {megabytes} MB", Typed(padded, 7).frame(1))
    yield Wave("requests of 1 MB without their end", Typed(_produce(large, {LARGE: _batch(1_000_000)}), 7).frame(1)[:-1], connections=300)
    yield Wave("a Fetch of 16 MB", _repeated(_fetch(large), 1_000_000))
    offsets = ListOffsetsTopic(name=LARGE, partitions=[ListOffsetsPartition(partition_index=large, timestamp=-1)])
    yield Wave("a ListOffsets of 8 MB", _repeated(Typed(ListOffsetsRequest(replica_id=-1, topics=[offsets]), 5).frame(1), 500_000))
    yield Wave("long names from clients that leave", _queued(), leaves=True)
    yield Wave("highly compressed batches", Typed(_produce(recompressed, {RECOMPRESSED: _batch(30 << 20, _GZIP) * 40}), 7).frame(1))


async def _repeat(port: int, wave: Wave, outcomes: Counter[str]) -> None:
    frame = memoryview(wave.frame)
    while True:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        try:
            while True:
                for start in range(0, len(frame), PIECE_BYTES):  # in one piece, each connection would keep a copy
                    writer.write(frame[start : start + PIECE_BYTES])
                    await writer.drain()
                outcomes["sent"] += 1
                if wave.leaves:
                    await asyncio.sleep(0.02)
                    break
                (size,) = struct.unpack(">i", await reader.readexactly(4))
                for start in range(0, size, PIECE_BYTES):
                    await asyncio.sleep(wave.pause_s)
                    await reader.readexactly(min(PIECE_BYTES, size - start))
                outcomes["answered"] += 1
        except ConnectionError, asyncio.IncompleteReadError:
            outcomes["closed by the node"] += 1
        finally:
            writer.transport.abort()
        await asyncio.sleep(0 if wave.leaves else 1)


async def _send(port: int, wave: Wave, seconds: float) -> Counter[str]:
    outcomes: Counter[str] = Counter()
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds), asyncio.TaskGroup() as tasks:
            for _ in range(wave.connections):
                tasks.create_task(_repeat(port, wave, outcomes))
    return outcomes


def attack_heavily(node: int, port: int, seconds: float) -> None:
    """Send each wave to one node for `seconds`, and print what became of its requests."""
    with Wire(port, 60.0) as wire:
        large, recompressed = (
            next(one.partition_index for one in wire.topic(name).partitions if one.leader_id == node) for name in (LARGE, RECOMPRESSED)
        )
        request = _produce(large, {LARGE: _batch(1_000_000)})
        for _ in range(MEGABYTES):
            (stored,) = wire.send(request, ProduceResponse, 7).responses[0].partition_responses
            assert not stored.error_code, stored
    for wave in waves(large, recompressed):
        print(f"  {wave.name}: {dict(asyncio.run(_send(port, wave, seconds)))}", flush=True)
