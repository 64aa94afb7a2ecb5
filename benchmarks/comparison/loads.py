"""The loads of the comparison. Each runs once on the topic of a cluster, and returns metrics by name."""

from __future__ import annotations

import json
import os
import time
from dataclasses import dataclass
from typing import Any

from benchmarks.client.job import latencies_ms
from benchmarks.client.paced_transactions import RECORD_BYTES
from benchmarks.comparison import disk, golang
from benchmarks.comparison.cluster import JOB_SECONDS, Cluster
from benchmarks.comparison.java import JavaClients
from benchmarks.context import COUNTED_MARK, Client, kcat
from benchmarks.saturation import is_saturated
from benchmarks.workloads.base import Values, rates, timings

KB = 1024
BURST_RECORDS = 400_000
JAVA_BATCH_BYTES = 16 * KB
"""The default of `batch.size`."""
LEAD_IN_RECORDS = 10_000
SERVICE_TOPICS = 4
SERVICE_RECORD_BYTES = 500
RECORDS_PER_TRANSACTION = 100
COMMITTING_GROUPS = 100
TRANSACTIONAL_PRODUCERS = 5
OFFSET_BYTES = 8
REPLAY_RECORD_BYTES = 200
DISPLACING_RECORDS = 200_000
"""More than Chronik's journal and its memory for recent entries hold."""
SETTLE_SECONDS = 3


@dataclass(frozen=True, slots=True)
class Target:
    """A cluster in its turn, and the clients for it."""

    cluster: Cluster
    java: JavaClients

    def start(self, kind: str, **what: Any) -> Client:
        return self.cluster.context.start_job(kind, topic=self.cluster.topic, partitions=self.cluster.partitions, **what)

    def amount(self, records: int) -> int:
        return self.cluster.context.amount(records)


def produce(target: Target, records: int, lead_in: int = LEAD_IN_RECORDS, sync: bool = False) -> Values:
    """librdkafka at full speed, after `lead_in` records that do not count. `sync`: also count the bytes that are written after the run."""
    context = target.cluster.context
    records, lead_in = target.amount(records), target.amount(lead_in)
    total_bytes = (records + lead_in) * KB
    context.check_space(total_bytes * context.system.nodes)
    target.cluster.stored_bytes += total_bytes
    counted = [disk.written_bytes(context.directory)]
    with target.start("produce", records=records, size=KB, lead_in=lead_in) as client:
        for event in ("begin", "end"):
            client.follow(until=event, seconds=JOB_SECONDS * max(1, total_bytes / 3e9))
            counted.append(disk.written_bytes(context.directory))
    values = rates(client.phases[-1])
    at_start, at_begin, at_end = counted
    if at_start is None or at_begin is None or at_end is None:
        return values
    values["device_per_byte"] = (at_end - at_begin) / (records * KB)
    values["device_mb_per_s"] = values["device_per_byte"] * values["mb_per_s"]
    if sync:
        os.sync()
        values["synced_per_byte"] = ((disk.written_bytes(context.directory) or at_end) - at_start) / total_bytes
    return values


def sustained(target: Target, records: int) -> Values:
    """The measurement begins when the replicas have written as much as the page cache takes without waiting for the disk."""
    return produce(target, records, lead_in=disk.dirty_bytes_max() // target.cluster.system.nodes // KB)


def latency(target: Target, rate: int, seconds: float, end_to_end: bool = False, acks: str = "all") -> Values:
    """`end_to_end`: one consumer reads all partitions, and a latency lasts until it has the record."""
    records = target.amount(int(rate * seconds))
    target.cluster.stored_bytes += records * KB
    with target.start("latency", rate=rate, seconds=records / rate, end_to_end=end_to_end, acks=acks) as client:
        client.follow(until="end", seconds=JOB_SECONDS + records / rate)
    return {**timings(client.phases[-1]), **client.phases[-1].cost.values(records * KB)}


def java_produce(target: Target, records: int, rate: int = 0, batch_bytes: int = JAVA_BATCH_BYTES) -> Values:
    """`rate`: records per second, 0 for full speed."""
    records = target.amount(records)
    target.cluster.stored_bytes += records * KB
    job = {"topic": target.cluster.topic, "records": records, "size": KB, "rate": rate, "batch_bytes": batch_bytes}
    phase, taken = target.java.run(target.cluster.context, **job)
    if not rate:
        return rates(phase)
    return {**rates(phase), **latencies_ms(taken), "saturated": is_saturated(taken, records / rate, phase.values["sending_s"])}


def services(target: Target, rate: int, seconds: float) -> Values:
    """Eight small services, timed from producer to consumer. `rate`: records per second of all together."""
    cluster, records = target.cluster, target.amount(int(rate * seconds))
    topics = cluster.create_further_topics(SERVICE_TOPICS)
    job = {"access": cluster.system.access(), "topics": topics, "partitions": cluster.partitions, "rate": rate, "records": records}
    taken: list[float] = []
    with Client(cluster.context, [golang.program("services"), json.dumps(job)]) as client:
        client.follow(lambda event: taken.extend(event["taken"]), until="latencies", seconds=2 * JOB_SECONDS + records / rate)
    phase = client.phases[-1]
    saturated = is_saturated(taken, records / rate, phase.values["sending_s"])
    return {**latencies_ms(taken), "saturated": saturated, "failed": phase.values["failed"], **phase.cost.values(records * SERVICE_RECORD_BYTES)}


def exactly_once(target: Target, records: int) -> Values:
    """One worker for each partition reads, writes and commits. Afterwards the output must have each record once."""
    source, output = target.cluster.create_further_topics(2)
    sizes = {"records": target.amount(records), "size": KB, "per_transaction": RECORDS_PER_TRANSACTION}
    checked: dict[str, Any] = {}
    with target.cluster.context.start_job("exactly-once", topic=source, output=output, partitions=target.cluster.partitions, **sizes) as client:
        client.follow(checked.update, until="checked", seconds=2 * JOB_SECONDS)
    return {**timings(client.phases[-1]), **rates(client.phases[-1]), "failed": checked["failed"]}


def paced_commits(target: Target, commits: int, every_seconds: float) -> Values:
    """Each group commits the offsets of all partitions, `commits` times."""
    commits = max(2, int(commits * target.cluster.context.scale))
    with target.start("paced-commits", groups=COMMITTING_GROUPS, commits=commits, every_seconds=every_seconds) as client:
        client.follow(until="end", seconds=JOB_SECONDS)
    phase = client.phases[-1]
    requests = COMMITTING_GROUPS * commits
    cost = phase.cost.values(requests * target.cluster.partitions * OFFSET_BYTES)
    return {**phase.values, **cost, "cpu_ms_per_request": phase.cost.used.cpu_s * 1000 / requests}


def paced_transactions(target: Target, rate: int, seconds: float) -> Values:
    """Each transaction has one record and one offset. `rate`: transactions per second of all producers together."""
    transactions = target.amount(int(rate * seconds)) // TRANSACTIONAL_PRODUCERS
    with target.start("paced-transactions", producers=TRANSACTIONAL_PRODUCERS, rate=rate, transactions=transactions) as client:
        client.follow(until="end", seconds=JOB_SECONDS)
    phase = client.phases[-1]
    committed = int(phase.values["transactions"])
    cost = phase.cost.values(committed * RECORD_BYTES)
    return {**phase.values, **cost, "cpu_ms_per_transaction": phase.cost.used.cpu_s * 1000 / committed}


def replay(target: Target, batches: int) -> Values:
    """Write `batches` of one record to each partition, and then much to another topic. Only the first read of the old records is measured."""
    cluster = target.cluster
    batches = max(2, int(batches * cluster.context.scale))
    old, other = cluster.create_further_topics(2)
    written = cluster.context.job("single-batches", topic=old, batches=batches, size=REPLAY_RECORD_BYTES)
    if written.values["failed"]:
        return written.values
    cluster.context.job("produce", topic=other, partitions=3, records=target.amount(DISPLACING_RECORDS), size=KB, lead_in=0)
    time.sleep(SETTLE_SECONDS)
    phase = cluster.context.job("replay", topic=old, records=batches)
    expected = batches * cluster.partitions
    cost = phase.cost.values(expected * REPLAY_RECORD_BYTES)
    failed = abs(phase.values["batches"] - expected)
    return {**cost, "failed": failed, "cpu_us_per_batch": phase.cost.used.cpu_s * 1e6 / expected, "records_per_s": expected / phase.cost.seconds}


def fill(target: Target) -> None:
    """Write the records for readers, and read them once, so that every system has them in the page cache."""
    produce(target, BURST_RECORDS, lead_in=0, sync=True)
    read(target, readers=1)


def read(target: Target, readers: int) -> Values:
    """Each kcat reads the whole topic. The rate is their sum, and includes their start."""
    records = target.amount(BURST_RECORDS)
    system = target.cluster.system
    options = [f"-X{key}={value}" for key, value in system.access().items()]
    done = target.cluster.context.external(kcat(system.bootstrap, target.cluster.topic, "-c", str(records), *options), readers)
    missing = sum(abs(records - output.count(COUNTED_MARK.decode())) for output in done.outputs)
    size_bytes = records * readers * KB
    return {"mb_per_s": size_bytes / done.seconds / 1e6, "failed": missing, **done.cost.values(size_bytes)}
