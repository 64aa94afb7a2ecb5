"""The console on three nodes: its cost while unused, the time until each view shows, and its cost for a producer. `python -m benchmarks.console`

Throughput is measured in turns with and without an open view. A user's browser runs elsewhere, so then only its requests are repeated, every 5 s.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from threading import Event

import httpx
import psutil
from confluent_kafka import Producer

from benchmarks.browser import chromium, find_chromium
from benchmarks.processes import Children
from benchmarks.systems.base import StartError
from benchmarks.systems.chronik import Chronik
from chronik._kafka.client.administration import groups, topics
from chronik._kafka.client.connection.client import Client, parse_servers

TOPIC_PARTITIONS = 100
VIEWS = ["", "topics", "groups", "groups/g0", "schemas", "mirrors", "raft", "raft/t0/0", "requests"]
VIEWS += [f"topics/t0/{tab}" for tab in ("records", "partitions", "consumers", "settings")] + [f"access/{tab}" for tab in ("users", "acls", "quotas")]
POLLED = {"overview": ("overview", "history"), "topics": ("topics",), "groups": ("groups",), "live tail": ("records",)}
POLL_S = 5
UNUSED = """
import tracemalloc, fastapi, h11, admin_api.access, admin_api.connections, broker.node.parts.member, broker.serving.services
from broker.network import phases, stats
tracemalloc.start()
import admin_api.console, admin_api.registry, broker.node.administration.gateway_host
from broker.node.health import history
times = iter(range(0, 10**9, 10_000))
kept = history.History(stats.NetworkStats(), phases.Sampler(), lambda: next(times), lambda: history.Levels(0, 0))
for number in range(2 * history.SAMPLES):
    kept.run(number)
print(tracemalloc.get_traced_memory()[0])
"""


def fill(bootstrap: str, partitions: int, group_count: int) -> None:
    names = [f"t{number}" for number in range(max(1, partitions // TOPIC_PARTITIONS))]
    with Client(parse_servers(bootstrap), 120) as client:
        for name in names:
            topics.create(client, name, TOPIC_PARTITIONS, 3, {})
        topics.create(client, "load", 6, 3, {"retention.bytes": str(64 << 20), "segment.bytes": str(32 << 20)})
        for number in range(group_count):
            groups.commit(client, f"g{number}", {(names[number % len(names)], partition): 0 for partition in range(10)})
    producer = Producer({"bootstrap.servers": bootstrap})
    for number in range(10_000):
        producer.produce("t0", b'{"order": %d}' % number, partition=number % TOPIC_PARTITIONS)
    if producer.flush(60):
        raise StartError("the cluster did not take the records")


def time_views(url: str) -> None:
    with chromium() as browser:
        page = browser.new_page()

        def load(view: str) -> float:
            page.goto("about:blank")
            start = time.perf_counter()
            page.goto(f"{url}#/{view}")
            page.wait_for_function("() => document.querySelector('h1') && !document.querySelector('.loading')")
            elapsed = time.perf_counter() - start
            if page.get_by_role("button", name="Try again").count():
                raise StartError(f"#/{view} shows an error: {page.get_by_role('alert').first.inner_text()}")
            return elapsed

        print(f"first view, with the start of the gateway: {load(''):.2f} s")
        for view in VIEWS:
            print(f"#/{view}: {median(load(view) for _ in range(3)):.2f} s")


def records_per_second(producer: Producer, seconds: float, meanwhile: Callable[[], object]) -> float:
    done = Event()

    def poll() -> None:
        meanwhile()
        while not done.wait(POLL_S):
            meanwhile()

    with ThreadPoolExecutor(1) as pool:
        polling, value, count, start = pool.submit(poll), bytes(200), 0, time.perf_counter()
        while time.perf_counter() < start + seconds:
            try:
                producer.produce("load", value)
                count += 1
            except BufferError:
                producer.poll(0.005)
        done.set()
        rate = (count - producer.flush(60)) / (time.perf_counter() - start)
        polling.result()
    return rate


def compare_producers(bootstrap: str, url: str, rounds: int) -> None:
    producer = Producer({"bootstrap.servers": bootstrap, "linger.ms": 5})
    rates: dict[str, list[float]] = {name: [] for name in ("closed", *POLLED)}
    with httpx.Client(base_url=f"{url}api/", timeout=60, trust_env=False) as http:

        def ask(path: str) -> None:
            body = {"topic": "load"} if path == "records" else None
            http.request("POST" if body else "GET", path, json=body, headers={"Chronik-Console": "1"}).raise_for_status()

        def measure(name: str) -> float:
            return records_per_second(producer, POLL_S, lambda: list(map(ask, POLLED.get(name, ()))))

        measure("closed")
        for number in range(rounds):
            for name in sorted(rates, reverse=bool(number % 2)):
                rates[name].append(measure(name))
    for name, found in rates.items():
        spread = f"{min(found):,.0f} to {max(found):,.0f}"
        print(f"producer, console {name}: {median(found):,.0f} records/s ({spread}), ratio {median(found) / median(rates['closed']):.3f}")


def helpers_megabytes(system: Chronik) -> float:
    children = (child for pid in system.pids().values() for child in psutil.Process(pid).children())
    return sum(child.memory_info().rss for child in children) / 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--partitions", type=int, default=10_000)
    parser.add_argument("--groups", type=int, default=1_000)
    parser.add_argument("--rounds", type=int, default=4, help="of the producer, 25 s each")
    arguments = parser.parse_args()
    if not find_chromium():
        parser.error("chromium is not on the PATH")
    children = Children()
    children.guard()
    system = Chronik(children)
    with TemporaryDirectory() as directory:
        try:
            system.start(Path(directory, system.name))
            fill(system.bootstrap, arguments.partitions, arguments.groups)
            own = int(subprocess.check_output([sys.executable, "-c", UNUSED])) / 1e6
            print(f"unused: {own:.1f} MB of modules and samples in a node, {helpers_megabytes(system):.0f} MB in helper processes")
            url = f"http://127.0.0.1:{system.ports[min(system.ports)][2]}/console/"
            time_views(url)
            print(f"in use: {helpers_megabytes(system):.0f} MB in helper processes")
            if arguments.rounds:
                compare_producers(system.bootstrap, url, arguments.rounds)
        finally:
            children.stop_all()


if __name__ == "__main__":
    main()
