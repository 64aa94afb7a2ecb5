"""The rows of the comparison, in the order in which they run.

Java's producer is first: its many small requests compile most of the code that later rows need. The unsecured ones start the clusters anew,
and so do those with a distance, behind a proxy. They and the rows about operation come last, because they discard the warm cluster,
and have no security.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from benchmarks.comparison.loads import (
    BURST_RECORDS,
    KB,
    Target,
    exactly_once,
    java_produce,
    latency,
    paced_commits,
    paced_transactions,
    produce,
    read,
    replay,
    services,
    sustained,
)
from benchmarks.context import Context
from benchmarks.workloads import cluster, coordinators, many
from benchmarks.workloads.base import Values

Load = Callable[[Target], Values]
RATE = ("mb_per_s", "cpu_s_per_gb")
LATENCY = ("p50_ms", "p99_ms", "cpu_percent")
IDLE = ("cpu_percent_per_node", "rss_mb")
GAPS = ("gap_median_s", "gap_max_s")


@dataclass(frozen=True, slots=True)
class Row:
    """`step`: one step of the warm-up, a shorter or denser form of `load`. `flush`: also measured on Kafka with a flush.

    A row without a step gets a new cluster in each turn. Kafka would be cold there, so only versions of Chronik run it.

    `round_trip_ms`: the distance between the nodes; with None, they connect without a proxy. `new_topics`: the load creates topics.
    `unsecured`: one of the rows that share clusters without security, because some of their clients are plain sockets.
    """

    key: str
    title: str
    metrics: tuple[str, ...]
    load: Load
    step: Load | None
    partitions: int = 6
    client: str = "librdkafka"
    reads: bool = False
    flush: bool = False
    round_trip_ms: float | None = None
    new_topics: bool = False
    unsecured: bool = False

    @property
    def needs_go(self) -> bool:
        return self.client == "franz-go" or self.round_trip_ms is not None

    @property
    def is_secured(self) -> bool:
        return self.step is not None and self.round_trip_ms is None and not self.unsecured


def _services(rate: int) -> Row:
    load = partial(services, rate=rate, seconds=15)
    step = partial(services, rate=max(rate, 500), seconds=10)
    return Row(f"services-{rate}", f"8 services, {rate:,} records/s", LATENCY, load, step, client="franz-go", new_topics=True)


def _apart(round_trip_ms: int) -> tuple[Row, Row]:
    """The rows with 0 ms show the cost of the proxy itself."""
    key, title = f"apart-{round_trip_ms}", f"nodes {round_trip_ms} ms apart"
    timed, burst = partial(latency, rate=1000, seconds=5), partial(produce, records=200_000)
    return (
        Row(f"{key}-latency", f"{title}, 1,000 records/s", LATENCY, timed, timed, round_trip_ms=round_trip_ms),
        Row(f"{key}-produce", f"{title}, produce 1 KB", RATE, burst, burst, round_trip_ms=round_trip_ms),
    )


def _on_new_cluster(key: str, title: str, metrics: tuple[str, ...], workload: Callable[[Context], Values]) -> Row:
    def load(target: Target) -> Values:
        return {"start_s": target.cluster.system.start_seconds, **workload(target.cluster.context)}

    return Row(key, title, metrics, load, None)


HEADLINES = ("services-2000", "services-200", "produce")
"""The rows that run unless others are chosen."""
ROWS = (
    Row(
        "java-produce",
        "produce 1 KB, Java's defaults",
        RATE,
        load=partial(java_produce, records=60_000),
        step=partial(java_produce, records=30_000),
        client="java",
        flush=True,
    ),
    Row(
        "java-latency",
        "5,000 records/s, Java's defaults",
        LATENCY,
        load=partial(java_produce, records=50_000, rate=5000),
        step=partial(java_produce, records=15_000, rate=5000),
        client="java",
    ),
    Row(
        "java-large",
        "produce 1 KB, Java with batches of 256 KB",
        RATE,
        load=partial(java_produce, records=300_000, batch_bytes=256 * KB),
        step=partial(java_produce, records=150_000, batch_bytes=256 * KB),
        client="java",
    ),
    *(_services(rate) for rate in (2000, 200)),
    Row(
        "latency",
        "100 records/s",
        LATENCY,
        load=partial(latency, rate=100, seconds=6),
        step=partial(latency, rate=500, seconds=3),  # a JVM compiles a method after thousands of calls
        flush=True,
    ),
    Row(
        "latency-acks-1",
        "100 records/s, acks=1",
        LATENCY,
        load=partial(latency, rate=100, seconds=6, acks="1"),
        step=partial(latency, rate=500, seconds=3, acks="1"),
    ),
    Row(
        "exactly-once",
        "exactly once, 100 records a transaction",
        ("records_per_s", "p50_ms", "cpu_s_per_gb"),
        load=partial(exactly_once, records=60_000),
        step=partial(exactly_once, records=30_000),
        new_topics=True,
    ),
    Row(
        "produce",
        "produce 1 KB, burst",
        (*RATE, "device_per_byte", "synced_per_byte", "rss_mb"),
        load=partial(produce, records=BURST_RECORDS, sync=True),
        step=partial(produce, records=200_000),
        flush=True,
    ),
    Row("readers", "10 readers, kcat", (*RATE, "rss_mb"), load=partial(read, readers=10), step=partial(read, readers=2), client="kcat", reads=True),
    Row(
        "sustained",
        "produce 1 KB, sustained",
        (*RATE, "device_per_byte", "device_mb_per_s", "rss_mb"),
        load=partial(sustained, records=1_500_000),
        step=partial(produce, records=200_000),
    ),
    Row(
        "partitions",
        "produce 1 KB, 256 partitions",
        (*RATE, "rss_mb"),
        load=partial(produce, records=200_000),
        step=partial(produce, records=80_000),
        partitions=256,
    ),
    Row(
        "paced-transactions",
        "50 transactions/s, with offsets",
        ("cpu_ms_per_transaction", *LATENCY),
        load=partial(paced_transactions, rate=50, seconds=10),
        step=partial(paced_transactions, rate=250, seconds=4),
        unsecured=True,
    ),
    Row(
        "paced-commits",
        "100 groups commit every 100 ms",
        ("cpu_ms_per_request", "commits_per_s", *LATENCY),
        load=partial(paced_commits, commits=100, every_seconds=0.1),
        step=partial(paced_commits, commits=150, every_seconds=0.03),
        unsecured=True,
    ),
    Row(
        "replay",
        "replay of batches of one record",
        ("cpu_us_per_batch", "records_per_s"),
        load=partial(replay, batches=1000),
        step=partial(replay, batches=1000),
        partitions=150,
        new_topics=True,
        unsecured=True,
    ),
    Row(
        "wide",
        "a consumer of 1,000 partitions, 100 records/s",
        LATENCY,
        load=partial(latency, rate=100, seconds=10, end_to_end=True),
        step=partial(latency, rate=300, seconds=5, end_to_end=True),
        partitions=1000,
        unsecured=True,
    ),
    *(row for round_trip_ms in (0, 2, 30) for row in _apart(round_trip_ms)),
    _on_new_cluster("idle", "start, then idle", ("start_s", *IDLE), cluster.idle),
    _on_new_cluster("kill", "kill -9 of a leader, five times", GAPS, partial(cluster.failover, signal="KILL", rounds=5)),
    _on_new_cluster("pause", "SIGSTOP of a leader, five times", GAPS, partial(cluster.failover, signal="STOP", rounds=5)),
    _on_new_cluster(
        "many", "10,000 partitions", ("serving_s", "node_lost_s", "all_restarted_s", *IDLE), partial(many.many_partitions, partitions=10_000)
    ),
    _on_new_cluster("groups", "1,000 groups of 5 members join, and send heartbeats", ("seconds", "p99_ms", "rss_mb"), coordinators.join_all),
    _on_new_cluster("commits", "offset commits, 100 groups", ("commits_per_s",), coordinators.commits),
    _on_new_cluster(
        "transactions",
        "transactions of one record, 10 producers",
        ("transactions_per_s",),
        partial(coordinators.transactions, records=1, producers=10),
    ),
)
