"""`python -m benchmarks.returning`: how long a crowd of clients takes to return to one node, beside Apache Kafka.

Both clusters have three nodes, the same certificates, logins with PLAIN, and ACLs. One node leads the topic. The clients are idempotent producers
of franz-go. In each round all their connections are reset at once, as by that node's restart, and each sends one record. The time runs until the last
is acknowledged. One more client, in a process of its own, stays connected and sends a hundred records a second.

The clients first connect a few hundred at a time. The nodes keep running, so that Kafka's JVM is warm and no start is measured. The first rounds
do not count. The table has the median time of the others, and their worst p99. The exit code is 1 if Chronik's time exceeds Kafka's, or its p99
a second. Needs Go, a JDK and Maven.
"""

from __future__ import annotations

import argparse
import math
import shutil
import statistics
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

from benchmarks.comparison.cluster import KAFKA_SETTINGS
from benchmarks.comparison.crowd import ANSWER_SECONDS, Crowd, NotBackError
from benchmarks.context import Context
from tools.harness import jars
from tools.harness.children import Children
from tools.harness.systems.chronik import Chronik
from tools.harness.systems.kafka import Kafka
from tools.harness.systems.security import Security, grant

PARTITIONS = 6
P99_MAX_S = 1.0
KAFKA_BACKLOG = {"socket.listen.backlog.size": "4096"}
"""Kafka's default of 50 overflows, and then the clients wait for TCP's timers instead of the broker."""
SYSTEMS = {"chronik": Chronik, "kafka": Kafka}


class Return(NamedTuple):
    seconds: float
    """Until every client had a new record acknowledged."""
    bystander_p99_s: float
    """Latency of a client whose connections were not cut."""


NOT_BACK = Return(math.inf, math.inf)


def parse(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.returning", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clients", type=int, nargs="+", default=[1000, 5000])
    parser.add_argument("--systems", nargs="+", choices=list(SYSTEMS), default=list(SYSTEMS))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--warm-rounds", type=int, default=3, help="rounds that do not count, after the first connections")
    options = parser.parse_args(arguments)
    if min(options.rounds, *options.clients) < 1:
        parser.error("--rounds and --clients must be positive")
    if not shutil.which("go"):
        parser.error("`go` is not on the PATH; install it")
    if "kafka" in options.systems and (why := jars.missing()):
        parser.error(f"{why}; install it, or choose --systems chronik")
    return options


def measure(context: Context, clients: int, options: argparse.Namespace) -> Return:
    topic = context.create_topic(PARTITIONS, replicas=[1, 2, 3])
    crowd = Crowd(context, topic, PARTITIONS, clients)
    bystander = Crowd(context, topic, PARTITIONS, 1)  # in the crowd's process, it would wait for the handshakes of the other clients
    crowd.join()
    bystander.join()
    rounds = []
    for _ in range(options.warm_rounds + options.rounds):
        bystander.watch()
        try:
            rounds.append(Return(crowd.reconnect(), bystander.end_watch()))
        except NotBackError:
            bystander.end_watch()
            return NOT_BACK
        print(f"{context.system.name}, {clients} clients: {_cells(rounds[-1])}", file=sys.stderr)
    crowd.finish()
    bystander.finish()
    counted = rounds[-options.rounds :]
    return Return(statistics.median(one.seconds for one in counted), max(one.bystander_p99_s for one in counted))


def measure_all(options: argparse.Namespace, directory: Path) -> dict[tuple[int, str], Return]:
    """By number of clients and system."""
    children, security = Children(), Security.create(directory / "certificates")
    children.guard()
    found: dict[tuple[int, str], Return] = {}
    for name in options.systems:
        system = SYSTEMS[name](children)
        system.security = security
        system.settings = KAFKA_SETTINGS | KAFKA_BACKLOG if name == "kafka" else {}
        context = Context(system, children, directory / name)
        try:
            system.start(context.directory)
            grant(context.admin())
            found |= {(clients, name): measure(context, clients, options) for clients in options.clients}
        finally:
            children.stop_all()
    return found


def _cells(measured: Return) -> str:
    if measured is NOT_BACK:
        return f"over {ANSWER_SECONDS:.0f} s | unknown"
    return f"{measured.seconds:.2f} s | {measured.bystander_p99_s * 1000:.0f} ms"


def misses(found: dict[tuple[int, str], Return], clients: int) -> list[str]:
    ours, theirs = found.get((clients, "chronik")), found.get((clients, "kafka"))
    missed = []
    if ours and theirs and ours.seconds > theirs.seconds:
        missed.append(f"{clients} clients take {ours.seconds / theirs.seconds:.2f} times as long as with Kafka")
    if ours and ours.bystander_p99_s > P99_MAX_S:
        missed.append(f"beside {clients} clients, the p99 of a connected one is {ours.bystander_p99_s:.2f} s")
    return missed


def main(arguments: list[str]) -> int:
    options = parse(arguments)
    with tempfile.TemporaryDirectory(prefix="returning-") as name:
        found = measure_all(options, Path(name))
    print("| clients | system | all are back after | p99 of a connected client |\n|---:|---|---:|---:|")
    for (clients, system), one in sorted(found.items()):
        print(f"| {clients:,} | {system} | {_cells(one)} |")
    missed = [text for clients in options.clients for text in misses(found, clients)]
    for text in missed:
        print(f"missed: {text}")
    return int(bool(missed))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
