"""Nodes with much data: how long they take to start, and how fast they are while retention deletes. The partitions have one replica."""

from __future__ import annotations

import time
from contextlib import closing

from confluent_kafka import Consumer, Producer, TopicPartition

from benchmarks.client.job import PROMPT
from benchmarks.context import Context, WorkloadError, finish_external, kcat, start_external
from benchmarks.measure import drop_page_cache, usage
from benchmarks.workloads.base import Values, Workload, medians, needs, rates

GB = 10**9
RECORD_BYTES = 1000
LARGE, EMPTY = 3, 2
"""The node with the data, and one without."""
RETENTION_SETTINGS = {"log.retention.check.interval.ms": "1000"}
RETENTION_ROUNDS = 9
QUICK_RETRIES = {"reconnect.backoff.ms": 20, "reconnect.backoff.max.ms": 100, "retry.backoff.ms": 50, "retry.backoff.max.ms": 100}


def _filled(context: Context, partitions: int, size: int, settings: dict[str, str]) -> str:
    context.check_space(size)
    topic = context.create_topic(partitions, [LARGE], settings)
    context.job("keyed", topic=topic, partitions=partitions, records=size // RECORD_BYTES, keys=1000, size=RECORD_BYTES)
    return topic


def opening(context: Context) -> Values:
    """Seconds from the start of a node, with an empty page cache, until each of its partitions has acknowledged a record."""
    system, partitions = context.system, context.amount(1000)
    topic = _filled(context, partitions, int(20 * GB * context.scale), {})
    values = {}
    for metric, stop in (("start_after_kill_s", system.kill_node), ("start_after_stop_s", system.stop_node)):
        context.job("produce", topic=topic, partitions=partitions, records=100 * partitions, size=RECORD_BYTES)
        stop(LARGE)
        drop_page_cache(str(context.directory))
        start = time.perf_counter()
        system.restart(LARGE)
        _write_to_each(context, topic, partitions)
        values[metric] = time.perf_counter() - start
    return {**values, "rss_mb": usage([system.pids()[LARGE]]).rss_mb}


def _write_to_each(context: Context, topic: str, partitions: int) -> None:
    errors: list[object] = []
    producer = Producer({**PROMPT, **QUICK_RETRIES, "bootstrap.servers": context.system.bootstrap})
    for partition in range(partitions):
        producer.produce(topic, b"first", partition=partition, on_delivery=lambda error, _message: errors.append(error))
    if producer.flush(300) or any(errors):
        raise WorkloadError(f"not all partitions of {topic} acknowledged a record")


def _first_offset(context: Context, topic: str) -> int:
    with closing(Consumer({"bootstrap.servers": context.system.bootstrap, "group.id": "unused", "log_level": 0})) as consumer:
        return int(consumer.get_watermark_offsets(TopicPartition(topic, 0), timeout=30)[0])


def retention(context: Context) -> Values:
    """A producer at full speed and a consumer of its records: on a node that deletes as much as it gets, and on an empty log of another node.

    The two take turns; the figures are medians.
    """
    size, records = int(50 * GB * context.scale), context.amount(600_000)
    settings = {"retention.bytes": str(size // 6), "segment.bytes": str(max(1 << 20, size // 1000)), "file.delete.delay.ms": "0"}
    empty_topics = [context.create_topic(6, [EMPTY], settings) for _ in range(RETENTION_ROUNDS)]  # first: a busy Kafka learns of them late
    large = _filled(context, 6, size, settings)
    rounds, first_offsets = [], []
    for empty in empty_topics:
        first_offsets.append(_first_offset(context, large))
        for suffix, topic in (("_empty", empty), ("", large)):
            reading = start_external(context, kcat(context.system.bootstrap, topic, "-o", "end", "-c", str(records)))
            time.sleep(1)  # it must be at the end before the first record
            start = time.perf_counter()
            values = rates(context.job("produce", topic=topic, partitions=6, records=records, size=RECORD_BYTES))
            finish_external(context, reading, 60)
            values["read_mb_per_s"] = records * RECORD_BYTES / 1e6 / (time.perf_counter() - start)
            rounds.append({name + suffix: values[name] for name in ("mb_per_s", "read_mb_per_s", "cpu_s_per_gb")})
    if len(set(first_offsets)) <= RETENTION_ROUNDS // 2:
        raise WorkloadError(f"retention has not deleted all the time; the log began at {first_offsets}")
    return medians(rounds)


OPENING = Workload("opening 20 GB in 1,000 partitions", opening, needs("administer", "restart", "pids"), 1000)
RETENTION = Workload("retention with 50 GB", retention, needs("administer", "consume", "kcat", "pids"))
