"""A cluster with many partitions: creation, idle cost, loss of a node, restart of all nodes."""

from __future__ import annotations

import asyncio
import sys
import time
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, BrokerMetadata, TopicMetadata  # type: ignore[attr-defined]

from benchmarks.context import Context
from benchmarks.measure import usage
from benchmarks.workloads.base import Values
from tools.harness.systems.base import RECONNECTING, StartError, wait_until
from tools.harness.wire import end_offsets

PREFIX = "many-"
TOPIC_PARTITIONS = 1000
SETTLE_SECONDS, IDLE_SECONDS = 15.0, 10.0
PAUSE_SECONDS = 0.25
GIVE_UP_SECONDS = 600.0


def many_partitions(context: Context, partitions: int) -> Values:
    """Seconds until every partition has a leader: after creation, after kill -9 of the busiest node, and after kill -9 and restart of all nodes.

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

    _wait_preferred(context)
    time.sleep(SETTLE_SECONDS * scale)
    meter = context.meter()
    time.sleep(IDLE_SECONDS * scale)
    cost = meter.read()
    context.note(cost)
    values |= {"cpu_percent_per_node": cost.used.cpu_s / cost.seconds * 100 / system.nodes, "rss_mb": cost.used.rss_mb}

    killed = _busiest_leader(context)
    start = time.perf_counter()
    system.kill_node(killed)
    _wait_led(context, topics * each, killed)
    values["node_lost_s"] = time.perf_counter() - start
    try:
        system.restart(killed)
        time.sleep(SETTLE_SECONDS * scale)
        start = time.perf_counter()
        system.restart(*system.pids(), wait=False)  # a wait of its own would add seconds: Metadata responses are slow now
        _wait_serving(context, topics * each)
    except (StartError, TimeoutError) as error:
        print(f"{system.name} did not come back: {error}", file=sys.stderr)
        return {**values, "failed": 1}
    values["all_restarted_s"] = time.perf_counter() - start
    return {**values, "rss_mb": max(values["rss_mb"], usage(system.pids().values()).rss_mb)}


def _wait_preferred(context: Context) -> None:
    """Wait until the preferred leaders lead. On a slow machine, other replicas win many first elections; a node that hands them back is not idle."""
    admin = context.admin()

    def preferred() -> bool:
        try:
            topics = admin.list_topics(timeout=30).topics.values()
        except KafkaException:
            return False
        return all([one.leader] == one.replicas[:1] for topic in topics for one in topic.partitions.values())

    wait_until("the preferred leaders", preferred, GIVE_UP_SECONDS, 1.0)


def _busiest_leader(context: Context) -> int:
    topics = context.admin().list_topics(timeout=30).topics.values()
    led = Counter(partition.leader for topic in topics for partition in topic.partitions.values())
    return max(context.system.pids(), key=lambda node: led[node])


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
    """Wait until each partition has told its end offset once. They need not do so at the same moment: leaderships may be moving."""
    admin = AdminClient({"bootstrap.servers": context.system.bootstrap, **RECONNECTING})
    served: set[tuple[str, int]] = set()

    async def ask(broker: BrokerMetadata, topics: Iterable[TopicMetadata]) -> None:
        led = {
            name: [one.id for one in topic.partitions.values() if one.leader == broker.id and (name, one.id) not in served]
            for topic in topics
            if (name := topic.topic or "").startswith(PREFIX)
        }
        with suppress(OSError, EOFError):
            served.update(await end_offsets((broker.host or "", broker.port), led))

    async def serving() -> bool:
        with suppress(KafkaException):
            metadata = admin.list_topics(timeout=30)
            await asyncio.gather(*(ask(broker, metadata.topics.values()) for broker in metadata.brokers.values()))
        return len(served) == partitions

    wait_until(f"end offsets of {partitions} partitions", lambda: asyncio.run(serving()), GIVE_UP_SECONDS, PAUSE_SECONDS)
