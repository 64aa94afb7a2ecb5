"""A cluster with many partitions: creation, idle cost, loss of a node, restart of all nodes."""

from __future__ import annotations

import asyncio
import sys
import time
from collections import defaultdict
from functools import partial

from confluent_kafka import KafkaException

from benchmarks.client.wire import end_offsets
from benchmarks.context import Context
from benchmarks.measure import usage
from benchmarks.systems.base import StartError, wait_until
from benchmarks.workloads.base import Values, Workload, needs

PREFIX = "many-"
TOPIC_PARTITIONS = 1000
SETTLE_SECONDS, IDLE_SECONDS = 15.0, 10.0
PAUSE_SECONDS = 0.25
GIVE_UP_SECONDS = 600.0


def many_partitions(context: Context, partitions: int) -> Values:
    """Seconds until every partition has a leader: after creation, after kill -9 of one node, and after kill -9 and restart of all nodes.

    Kafka names leaders before they have opened their logs. `serving_s` therefore ends when each leader has answered for its partitions.
    """
    system, scale = context.system, min(1.0, context.scale)
    each = max(1, int(TOPIC_PARTITIONS * scale))
    topics = max(1, partitions // TOPIC_PARTITIONS)

    start = time.perf_counter()
    context.create_topics([f"{PREFIX}{number}" for number in range(topics)], each, GIVE_UP_SECONDS)
    values = {"created_s": time.perf_counter() - start}
    _wait_serving(context, topics * each)
    values["serving_s"] = time.perf_counter() - start

    time.sleep(SETTLE_SECONDS * scale)
    meter = context.meter()
    time.sleep(IDLE_SECONDS * scale)
    cost = meter.read()
    context.note(cost)
    values |= {"cpu_percent_per_node": cost.used.cpu_s / cost.seconds * 100 / system.nodes, "rss_mb": cost.used.rss_mb}

    killed = next(iter(system.pids()))
    start = time.perf_counter()
    system.kill_node(killed)
    _wait_led(context, topics * each, killed)
    values["node_lost_s"] = time.perf_counter() - start
    try:
        system.restart(killed)
        time.sleep(SETTLE_SECONDS * scale)
        start = time.perf_counter()
        system.restart(*system.pids())
        _wait_serving(context, topics * each)
    except (StartError, TimeoutError) as error:
        print(f"{system.name} did not come back: {error}", file=sys.stderr)
        return {**values, "failed": 1}
    values["all_restarted_s"] = time.perf_counter() - start
    return {**values, "rss_mb": max(values["rss_mb"], usage(system.pids().values()).rss_mb)}


def _wait_led(context: Context, partitions: int, without: int) -> None:
    """Wait until all partitions have a leader other than the broker `without`."""
    admin = context.admin()

    def led() -> bool:
        try:
            found = admin.list_topics(timeout=30).topics
        except KafkaException:
            return False
        leaders = [partition.leader for topic in found.values() for partition in topic.partitions.values()]
        return len(leaders) >= partitions and all(leader not in (-1, without) for leader in leaders)

    wait_until(f"leaders of {partitions} partitions", led, GIVE_UP_SECONDS, PAUSE_SECONDS)


def _wait_serving(context: Context, partitions: int) -> None:
    """Wait until the leaders of all partitions tell their end offsets."""
    admin = context.admin()

    def serving() -> bool:
        try:
            metadata = admin.list_topics(timeout=30)
            led: dict[int, dict[str, list[int]]] = defaultdict(lambda: defaultdict(list))
            for name, topic in metadata.topics.items():
                for number, partition in topic.partitions.items() if name.startswith(PREFIX) else ():
                    led[partition.leader][name].append(number)
            if not led.keys() <= metadata.brokers.keys():
                return False
            known = {node: (broker.host or "", broker.port) for node, broker in metadata.brokers.items()}
            return sum(len(asyncio.run(end_offsets(known[node], asked))) for node, asked in led.items()) == partitions
        except (KafkaException, OSError, EOFError):
            return False

    wait_until(f"end offsets of {partitions} partitions", serving, GIVE_UP_SECONDS, PAUSE_SECONDS)


def many() -> list[Workload]:
    able = needs("pids", "administer", "restart")
    return [Workload(f"{count:,} partitions", partial(many_partitions, partitions=count), able, count) for count in (1000, 3000, 10_000, 30_000)]
