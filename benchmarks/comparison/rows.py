"""The rows of the comparison, in the order in which they run.

Java's producer is first: its many small requests compile most of the code that later rows need. Readers follow each other, and share one topic.
The rows with a distance start the clusters anew, behind a proxy. Those about operation come last, because they discard the warm cluster.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from benchmarks.comparison.loads import BURST_RECORDS, Target, exactly_once, java_produce, java_read, latency, produce, read, services, sustained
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

    For a run with a time limit: `turn_s` estimates one turn on two cores, and `warm_weight` is the row's share of the spare time.

    `round_trip_ms`: the distance between the nodes; with None, they connect without a proxy. `new_topics`: the load creates topics.
    """

    key: str
    title: str
    metrics: tuple[str, ...]
    load: Load
    step: Load | None
    turn_s: float
    warm_weight: float = 1
    partitions: int = 6
    client: str = "librdkafka"
    reads: bool = False
    flush: bool = False
    tls: bool = False
    round_trip_ms: float | None = None
    new_topics: bool = False

    @property
    def needs_go(self) -> bool:
        return self.client == "franz-go" or self.round_trip_ms is not None


def _services(rate: int) -> Row:
    load, step = partial(services, rate=rate, seconds=10), partial(services, rate=max(rate, 1000), seconds=8)
    return Row(f"services-{rate}", f"40 services, {rate:,} records/s", LATENCY, load, step, 22, warm_weight=3, client="franz-go", new_topics=True)


def _apart(round_trip_ms: int) -> tuple[Row, Row]:
    """The rows with 0 ms show the cost of the proxy itself."""
    key, title = f"apart-{round_trip_ms}", f"nodes {round_trip_ms} ms apart"
    timed, burst = partial(latency, rate=1000, seconds=5), partial(produce, records=200_000)
    weight = 1 if round_trip_ms else 5
    return (
        Row(f"{key}-latency", f"{title}, 1,000 records/s", LATENCY, timed, timed, 6.5, weight, round_trip_ms=round_trip_ms),
        Row(f"{key}-produce", f"{title}, produce 1 KB", RATE, burst, burst, 7, weight, round_trip_ms=round_trip_ms),
    )


def _on_new_cluster(key: str, title: str, metrics: tuple[str, ...], workload: Callable[[Context], Values], turn_s: float) -> Row:
    def load(target: Target) -> Values:
        return {"start_s": target.cluster.system.start_seconds, **workload(target.cluster.context)}

    return Row(key, title, metrics, load, None, turn_s, warm_weight=0)


ROWS = (
    Row(
        "java-produce",
        "produce 1 KB, Java's defaults",
        RATE,
        load=partial(java_produce, records=60_000),
        step=partial(java_produce, records=30_000),
        turn_s=6,
        warm_weight=10,
        client="java",
        flush=True,
    ),
    Row(
        "java-latency",
        "5,000 records/s, Java's defaults",
        LATENCY,
        load=partial(java_produce, records=50_000, rate=5000),
        step=partial(java_produce, records=15_000, rate=5000),
        turn_s=11.5,
        warm_weight=2,
        client="java",
        flush=True,
    ),
    Row(
        "latency",
        "100 records/s",
        LATENCY,
        load=partial(latency, rate=100, seconds=6),
        step=partial(latency, rate=500, seconds=3),  # a JVM compiles a method after thousands of calls
        turn_s=7.5,
        warm_weight=2,
        flush=True,
    ),
    Row(
        "latency-1000",
        "1,000 records/s",
        LATENCY,
        load=partial(latency, rate=1000, seconds=6),
        step=partial(latency, rate=1000, seconds=3),
        turn_s=7.5,
        flush=True,
    ),
    *(_services(rate) for rate in (5000, 1000, 200)),
    Row(
        "exactly-once",
        "exactly once, 100 records a transaction",
        ("records_per_s", "p50_ms", "cpu_s_per_gb"),
        load=partial(exactly_once, records=60_000),
        step=partial(exactly_once, records=30_000),
        turn_s=12,
        warm_weight=3,
        new_topics=True,
    ),
    Row(
        "produce",
        "produce 1 KB, burst",
        (*RATE, "device_per_byte", "synced_per_byte", "rss_mb"),
        load=partial(produce, records=BURST_RECORDS, sync=True),
        step=partial(produce, records=200_000),
        turn_s=8,
        warm_weight=2,
        flush=True,
    ),
    Row(
        "produce-100",
        "produce 100 B",
        ("records_per_s", "cpu_s_per_gb"),
        load=partial(produce, records=600_000, size=100),
        step=partial(produce, records=300_000, size=100),
        turn_s=6,
    ),
    Row(
        "readers",
        "10 readers, kcat",
        (*RATE, "rss_mb"),
        load=partial(read, readers=10),
        step=partial(read, readers=4),
        turn_s=8,
        client="kcat",
        reads=True,
    ),
    Row(
        "readers-tls",
        "4 readers, kcat, TLS",
        RATE,
        load=partial(read, readers=4, tls=True),
        step=partial(read, readers=2, tls=True),
        turn_s=6,
        warm_weight=1.5,
        client="kcat",
        reads=True,
        tls=True,
    ),
    Row("java-consume", "1 reader, Java's defaults", RATE, load=java_read, step=java_read, turn_s=3, client="java", reads=True),
    Row(
        "sustained",
        "produce 1 KB, sustained",
        (*RATE, "device_per_byte", "device_mb_per_s", "rss_mb"),
        load=partial(sustained, records=1_500_000),
        step=partial(produce, records=200_000),
        turn_s=35,
    ),
    Row(
        "produce-tls",
        "produce 1 KB, TLS",
        RATE,
        load=partial(produce, records=300_000, tls=True),
        step=partial(produce, records=150_000, tls=True),
        turn_s=7,
        warm_weight=1.5,
        tls=True,
    ),
    Row(
        "partitions",
        "produce 1 KB, 256 partitions",
        (*RATE, "rss_mb"),
        load=partial(produce, records=200_000),
        step=partial(produce, records=80_000),
        turn_s=14,
        warm_weight=1.5,
        partitions=256,
    ),
    *(row for round_trip_ms in (0, 2, 30) for row in _apart(round_trip_ms)),
    _on_new_cluster("idle", "start, then idle", ("start_s", *IDLE), cluster.idle, 20),
    _on_new_cluster("kill", "kill -9 of a leader, five times", GAPS, partial(cluster.failover, signal="KILL", rounds=5), 30),
    _on_new_cluster("pause", "SIGSTOP of a leader, five times", GAPS, partial(cluster.failover, signal="STOP", rounds=5), 30),
    _on_new_cluster(
        "many", "10,000 partitions", ("serving_s", "node_lost_s", "all_restarted_s", *IDLE), partial(many.many_partitions, partitions=10_000), 70
    ),
    _on_new_cluster("groups", "1,000 groups of 5 members join, and send heartbeats", ("seconds", "p99_ms", "rss_mb"), coordinators.join_all, 30),
    _on_new_cluster("commits", "offset commits, 100 groups", ("commits_per_s",), coordinators.commits, 15),
    _on_new_cluster(
        "transactions",
        "transactions of one record, 10 producers",
        ("transactions_per_s",),
        partial(coordinators.transactions, records=1, producers=10),
        20,
    ),
)
