"""A compacted topic after a year of 200 writes a second, on two real nodes. The figures are the CPU time of both nodes.

Nobody can wait for 6.3 billion writes, so the log of a stopped node gets what compaction leaves of them. One in ten of the live records is spread
over the year, the others are recent. The young log has only the live records.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from crc32c import crc32c

from benchmarks.aged.case import Row
from benchmarks.measure import usage
from chronik._kafka.protocol._generated import alter_partition_reassignments as moves
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record, newest_timestamp
from tools.harness.children import Children
from tools.harness.systems.base import RECONNECTING, StartError, wait_until
from tools.harness.systems.chronik import Chronik
from tools.harness.wire import Connection
from wal.entry import Entry, EntryKind, range_entry
from wal.filesystem import RealFileSystem
from wal.logs.store import WalStore
from wal.settings import WalSettings

TOPIC = "table"
WRITES = 365 * 86_400 * 200
KEYS, OLD_KEYS = 20_000, 2_000


def run(directory: Path, scale: float) -> Iterator[Row]:
    young, aged = _measure(directory / "young", 0), _measure(directory / "aged", int(WRITES * scale))
    for operation in young:
        yield Row(operation, young[operation], aged[operation])


def _measure(directory: Path, overwritten: int) -> dict[str, float]:
    system = Chronik(Children())
    system.nodes = 2

    def cost(work: Callable[[], None]) -> float:
        before = {pid: usage([pid]).cpu_s for pid in system.pids().values()}
        work()
        return 1000 * sum(usage([pid]).cpu_s - before.get(pid, 0) for pid in system.pids().values())

    def restart() -> None:
        system.restart(1)
        _read(system, offsets[:1])

    try:
        system.start(directory)
        admin = AdminClient({"bootstrap.servers": system.bootstrap, **RECONNECTING})
        admin.create_topics([NewTopic(TOPIC, 1, replica_assignment=[[1]], config={"cleanup.policy": "compact"})])[TOPIC].result(60)
        system.stop_node(1)
        offsets = _fill(system.node_directory(1) / "data", overwritten)
        restart()  # applies the whole log, which a node that has written it has done long ago
        system.stop_node(1)
        found = {"restart": cost(restart), "read": cost(lambda: _read(system, offsets)), "copy": cost(lambda: _move(system, admin))}
        _read(system, offsets)
        return found
    finally:
        system.stop()


def _fill(data: Path, overwritten: int) -> list[int]:
    """Append the live records, between them ranges for `overwritten` others. Returns their offsets."""
    store = WalStore.open(RealFileSystem(), str(data), WalSettings(), newest_timestamp)
    log = next(log for log in store.groups.values() if log.topic == TOPIC)
    term, between, now_ms = log.last_term, overwritten // OLD_KEYS, time.time_ns() // 1_000_000
    offsets = []
    for key in range(KEYS):
        if between and key < OLD_KEYS:
            log.append([range_entry(term, log.last_index + 1, log.last_index + between, log.next_offset, log.next_offset + between)])
        offsets.append(log.next_offset)
        batch = build_batch([Record(0, now_ms, b"%d" % key, bytes(100))], base_offset=log.next_offset, leader_epoch=term)
        log.append([Entry(term, log.last_index + 1, EntryKind.DATA, (batch,), len(batch), crc32c(batch), log.next_offset, 1)])
    log.advance_commit(log.last_index)
    while (job := store.next_flush() or store.next_background()) is not None:
        job.run()
        job.complete()
    store.close()
    return offsets


def _read(system: Chronik, offsets: list[int]) -> None:
    """Read from offset 0, and check that the first records have `offsets`."""
    consumer = Consumer({"bootstrap.servers": system.bootstrap, "group.id": "aged", "enable.auto.commit": False, **RECONNECTING})
    try:
        consumer.assign([TopicPartition(TOPIC, 0, 0)])
        if [message.offset() for message in consumer.consume(len(offsets), 120)] != offsets:
            raise StartError(f"the consumer did not get the {len(offsets)} records of {TOPIC}")
    finally:
        consumer.close()


def _move(system: Chronik, admin: AdminClient) -> None:
    """Move the only replica to node 2."""

    async def ask() -> None:
        connection = await Connection.open("127.0.0.1", system.ports[1][0])
        topic = moves.ReassignableTopic(name=TOPIC, partitions=[moves.ReassignablePartition(partition_index=0, replicas=[2])])
        await connection.call(moves.AlterPartitionReassignmentsRequest(topics=[topic]), moves.AlterPartitionReassignmentsResponse, 0)
        connection.close()

    asyncio.run(ask())
    wait_until("the new replica to lead", lambda: admin.list_topics(TOPIC, 30).topics[TOPIC].partitions[0].leader == 2)
