"""Time until a large consumer group (KIP-848) has settled, on one node of Chronik and then of Apache Kafka: `python -m benchmarks.settling`.

A group has settled when its members have equal shares of all partitions, and the committed offsets of them. Members are played by one process, each
on a connection of its own. Like real clients they keep the interval that the coordinator returns, and confirm a new assignment at once. Both brokers
have their default group settings, and are warmed up by the same rounds with frequent heartbeats.
"""

from __future__ import annotations

import argparse
import heapq
import resource
import selectors
import time
from collections.abc import Generator, Iterable
from contextlib import closing
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple
from uuid import uuid4

import psutil

from benchmarks import jars
from benchmarks.processes import Children
from benchmarks.quotas import ONE_NODE
from benchmarks.systems.base import System
from benchmarks.systems.chronik import Chronik
from benchmarks.systems.kafka import Kafka
from chronik._kafka.client.administration import groups, topics
from chronik._kafka.client.administration.offsets import LATEST, list_offsets
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.errors import check
from chronik._kafka.protocol._generated.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse
from chronik._kafka.protocol._generated.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics, OffsetFetchResponse
from chronik._kafka.protocol.message import Message

TOPICS = [f"topic-{number}" for number in range(10)]
TIMEOUT_SECONDS = 120
WARM_INTERVAL_MS = 100


class Ask(NamedTuple):
    request: Message
    response: type[Message]
    version: int


Script = Generator[Ask | int, Any, None]
"""Yields requests, and pauses in ms."""


class Members:
    """One group. `owned`: the partitions of each running member, by its number."""

    def __init__(self, bootstrap: str, count: int, partitions: int, interval_ms_max: int) -> None:
        self.group, self.partitions, self.interval_ms_max = uuid4().hex, partitions, interval_ms_max
        self.connections = [Connection(*parse_servers(bootstrap)[0], TIMEOUT_SECONDS) for _ in range(count)]
        self.selector = selectors.DefaultSelector()
        for number, connection in enumerate(self.connections):
            connection.versions()
            self.selector.register(connection, selectors.EVENT_READ, number)
        self.owned: dict[int, set[tuple[bytes, int]]] = {}
        self.leaving: set[int] = set()
        self.scripts: dict[int, Script] = {}
        self.asked: dict[int, Ask] = {}
        self.pauses: list[tuple[float, int]] = []

    def close(self) -> None:
        self.selector.close()
        for connection in self.connections:
            connection.close()

    def _member(self, number: int) -> Script:
        own: dict[str, Any] = {"group_id": self.group, "member_id": uuid4().hex, "member_epoch": 0}
        news: dict[str, Any] = {"rebalance_timeout_ms": 300_000, "subscribed_topic_names": TOPICS, "topic_partitions": []}
        self.owned[number] = set()
        while number not in self.leaving:
            response = yield Ask(ConsumerGroupHeartbeatRequest(**own, **news), ConsumerGroupHeartbeatResponse, 1)
            check(response.error_code, "heartbeat", response.error_message)
            own["member_epoch"], news = response.member_epoch, {}
            if response.assignment is not None:
                news["topic_partitions"] = response.assignment.topic_partitions
                yield from self._take(number, own, response.assignment.topic_partitions)
            elif number not in self.leaving:
                yield min(response.heartbeat_interval_ms, self.interval_ms_max)
        self.owned[number] = set()
        yield Ask(ConsumerGroupHeartbeatRequest(**own | {"member_epoch": -1}), ConsumerGroupHeartbeatResponse, 1)
        del self.owned[number]
        self.leaving.remove(number)

    def _take(self, number: int, own: dict[str, Any], assigned: list[Any]) -> Script:
        places = {(topic.topic_id, partition) for topic in assigned for partition in topic.partitions}
        if places - self.owned[number]:
            wanted = [OffsetFetchRequestTopics(topic_id=topic.topic_id, partition_indexes=topic.partitions) for topic in assigned]
            response = yield Ask(OffsetFetchRequest(groups=[OffsetFetchRequestGroup(**own, topics=wanted)]), OffsetFetchResponse, 10)
            check(response.groups[0].error_code, "offsets")
        self.owned[number] = places

    def _resume(self, number: int, response: Message | None) -> None:
        try:
            step = self.scripts[number].send(response)
        except StopIteration:
            return
        if isinstance(step, Ask):
            self.asked[number] = step
            self.connections[number].start(step.request, step.version)
        else:
            heapq.heappush(self.pauses, (time.perf_counter() + step / 1000, number))

    def _settled(self) -> bool:
        sizes = list(map(len, self.owned.values()))
        if self.leaving or not sizes:
            return not self.leaving
        balanced = sum(sizes) == self.partitions and max(sizes) - min(sizes) <= 1
        return balanced and len(set().union(*self.owned.values())) == self.partitions

    def change(self, joining: Iterable[int] = (), leaving: Iterable[int] = ()) -> float:
        """Return the seconds until the group has settled."""
        start = time.perf_counter()
        self.leaving.update(leaving)
        self.pauses = sorted((start if number in self.leaving else end, number) for end, number in self.pauses)
        for number in joining:
            self.scripts[number] = self._member(number)
            self._resume(number, None)
        while not self._settled():
            if time.perf_counter() > start + TIMEOUT_SECONDS:
                raise TimeoutError(f"the group has not settled after {TIMEOUT_SECONDS} s")
            while self.pauses and self.pauses[0][0] <= time.perf_counter():
                self._resume(heapq.heappop(self.pauses)[1], None)
            for key, _ in self.selector.select(0.005):
                _, response, version = self.asked.pop(key.data)
                self._resume(key.data, self.connections[key.data].finish(response, version))
        return time.perf_counter() - start


def one_round(system: System, count: int, partitions: int, interval_ms_max: int) -> dict[str, float]:
    (broker,) = map(psutil.Process, system.pids().values())
    with closing(Members(system.bootstrap, count, partitions, interval_ms_max)) as members:
        with Client(parse_servers(system.bootstrap), TIMEOUT_SECONDS) as client:
            groups.committed(client, members.group)  # waits for the coordinator
        cpu_seconds = sum(broker.cpu_times()[:2])
        found = {"all members join": members.change(joining=range(count))}
        found["a tenth leaves"] = members.change(leaving=range(count // 10))
        found["a tenth joins"] = members.change(joining=range(count // 10))
        found["CPU of the broker"] = sum(broker.cpu_times()[:2]) - cpu_seconds
        members.change(leaving=range(count))
    return found


def measure(system: System, options: argparse.Namespace) -> dict[str, float]:
    each = options.partitions // len(TOPICS)
    with Client(parse_servers(system.bootstrap), TIMEOUT_SECONDS) as client:
        for name in TOPICS:
            topics.create(client, name, each, 1, {})
            list_offsets(client, {(name, number): LATEST for number in range(each)})  # waits for the leaders
    warm_at = time.perf_counter() + options.warm_seconds
    while time.perf_counter() < warm_at:
        one_round(system, options.members, options.partitions, WARM_INTERVAL_MS)
    rounds = [one_round(system, options.members, options.partitions, 1000 * TIMEOUT_SECONDS) for _ in range(options.rounds)]
    return {name: median(one[name] for one in rounds) for name in rounds[0]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--members", type=int, default=1_000)
    parser.add_argument("--partitions", type=int, default=10_000, help=f"of all {len(TOPICS)} topics together")
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--warm-seconds", type=int, default=30)
    parser.add_argument("--jars", type=Path, default=jars.JARS, help=f"folder with the jars of another Kafka than {jars.VERSION}")
    options = parser.parse_args()
    jars.JARS = options.jars
    if options.partitions % len(TOPICS) or min(options.members, options.partitions) < 10 or options.rounds < 1:
        parser.error(f"use at least 10 members and one round, and a multiple of {len(TOPICS)} partitions")
    if jars.missing():
        parser.error(f"Apache Kafka cannot run: {jars.missing()}")
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    children = Children()
    children.guard()
    results = []
    for system in (Chronik(children), Kafka(children)):
        system.nodes, system.settings = 1, ONE_NODE
        with TemporaryDirectory() as directory:
            try:
                system.start(Path(directory, system.name))
                results.append(measure(system, options))
            finally:
                system.stop()
    own, kafka = results
    for name in own:
        print(f"{name}: Chronik {own[name]:.2f} s, Kafka {kafka[name]:.2f} s, ratio {own[name] / kafka[name]:.2f}")


if __name__ == "__main__":
    main()
