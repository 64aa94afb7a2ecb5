"""`python -m tests.chaos.networks --rounds 32`: the network of three real nodes is cut or slowed down under load, in every way of `directions`.

Each round cuts off the leader of a partition, heals the network, and waits until the cluster is healthy by itself. Reports how long a leader without
a majority still serves, and the longest waits of a producer and of a consumer group. At the end every record is checked,
also those of clients without settings (`tests.chaos.defaults`).
Uses network namespaces where possible, otherwise proxies.
"""

from __future__ import annotations

import argparse
import itertools
import json
import re
import signal
import sys
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from random import Random
from typing import NamedTuple

from confluent_kafka import Consumer
from confluent_kafka.admin import AdminClient, NewTopic

from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.protocol._generated import list_offsets
from tests.chaos import namespaces
from tests.chaos.history import check
from tests.chaos.namespaces import CLIENT, Cuts
from tests.chaos.proxies import Proxies
from tests.chaos.run import CLIENT as SETTINGS
from tests.chaos.run import TOPIC, Load, Tail, default_clients, read_final
from tests.chaos.small_logs import wait_healthy
from tests.support.processes import NodeProcess, ProcessCluster, wait_until

NODES = 3
PARTITIONS = 3
KINDS = ("alone", "link", "deaf", "mute", "half link", "flapping", "flapping link", "gone", "slow", "slow link", "rejecting")
WITHOUT_MAJORITY = ("alone", "deaf", "mute")
"""Kinds after which the leader has no majority, but can be asked."""
CUT_SECONDS = 6.0
SERVED_SECONDS_MAX = 1.3
REPLACED_SECONDS_MAX = 2.0
WAIT_SECONDS_MAX = 3.0
SLACK_SECONDS_MAX = 7.0
"""However far the nodes extend their timeouts, a client must make progress within ten seconds."""
ENVIRONMENT = {"CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "1"}
_LEADER = re.compile(r"(\S+): Became leader for term (\d+)")
_SLACK = re.compile(r"^chronik_raft_timeout_slack_ms (\S+)$", re.MULTILINE)


def directions(kind: str, victim: int, other: int) -> list[tuple[int, int]]:
    """What is cut, as (sender, receiver). `victim` leads a partition, `other` follows it."""
    others = [node for node in range(1, NODES + 1) if node != victim]
    sent, received = [(victim, node) for node in others], [(node, victim) for node in others]
    match kind:
        case "alone" | "flapping" | "slow":
            return sent + received
        case "gone":
            return [*sent, *received, (victim, CLIENT), (CLIENT, victim)]
        case "deaf" | "rejecting":
            return received
        case "mute":
            return sent
        case "half link":
            return [(victim, other)]
    return [(victim, other), (other, victim)]  # "link", "flapping link" and "slow link"


class Group:
    """A consumer group with one member. Remembers when records of each partition arrived."""

    def __init__(self, load: Load) -> None:
        self.arrived_at: dict[int, list[float]] = {partition: [] for partition in range(load.partitions)}
        self._load = load

    def run(self) -> None:
        consumer = Consumer({"bootstrap.servers": self._load.bootstrap, "group.id": "waits", "auto.commit.interval.ms": 500, **SETTINGS})
        consumer.subscribe([TOPIC])
        while not self._load.stop.is_set():
            for message in consumer.consume(500, 0.02):
                if message.error() is None:
                    self.arrived_at[message.partition()].append(time.monotonic())
        consumer.close()


def longest_wait(times: dict[int, list[float]], start: float, end: float) -> float:
    """The longest time without a record of one partition, between two moments."""
    moments = ([start, *(moment for moment in one if start < moment < end), end] for one in times.values())
    return max(later - earlier for one in moments for earlier, later in itertools.pairwise(one))


def end_offset(connection: Connection, partition: int) -> int:
    """Return -1 unless the node responds as the leader of the partition."""
    asked = list_offsets.ListOffsetsPartition(partition_index=partition, timestamp=-1)
    request = list_offsets.ListOffsetsRequest(replica_id=-1, topics=[list_offsets.ListOffsetsTopic(name=TOPIC, partitions=[asked])])
    result = connection.send(request, list_offsets.ListOffsetsResponse, 5).topics[0].partitions[0]
    return -1 if result.error_code else result.offset


def is_served(connection: Connection, partition: int) -> bool:
    return end_offset(connection, partition) >= 0


def seconds_served(cluster: ProcessCluster, victim: int, partition: int, cuts: Cuts | Proxies, cut: list[tuple[int, int]]) -> tuple[float, float]:
    """Cut the network. Returns the seconds until the leader refuses, and until another node has committed an entry and serves.

    The old leader must not serve again before the network is healed.
    """
    with ExitStack() as stack:
        others = {number: stack.enter_context(Connection(node.host, node.kafka)) for number, node in cluster.nodes.items()}
        connection = others.pop(victim)
        wait_until(f"node {victim} to serve", lambda: is_served(connection, partition), 10)
        cuts.cut(*cut)
        start = time.monotonic()
        while is_served(connection, partition):
            time.sleep(0.01)
        served, replaced = time.monotonic() - start, CUT_SECONDS
        while time.monotonic() < start + CUT_SECONDS:
            assert not is_served(connection, partition), f"node {victim} serves without a majority"
            if replaced == CUT_SECONDS and any(is_served(other, partition) for other in others.values()):
                replaced = time.monotonic() - start
            time.sleep(0.05)
    return served, replaced


def check_no_stale_end(cluster: ProcessCluster, victim: int, partition: int, cuts: Cuts, cut: list[tuple[int, int]]) -> None:
    """Close the leader's port to its followers, which then elect at once. It must tell no end below one that its successor has told."""
    with ExitStack() as stack:
        others = {number: stack.enter_context(Connection(node.host, node.kafka)) for number, node in cluster.nodes.items()}
        connection = others.pop(victim)
        cuts.reject(*cut)
        end_s = time.monotonic() + CUT_SECONDS
        while time.monotonic() < end_s:
            newest = max(end_offset(other, partition) for other in others.values())
            if newest >= 0:
                told = end_offset(connection, partition)
                assert not 0 <= told < newest, f"node {victim} tells the end {told} after {newest}"
            time.sleep(0.02)


def round_trip_ms(node: NodeProcess, other: int) -> int:
    """As the node has measured it; 0 if it gets no answers."""
    return next(int(one.get("round_trip_ms", 0)) for one in json.loads(node.get("/admin/cluster/members")[1]) if one["node_id"] == other)


def slack_seconds(cluster: ProcessCluster) -> float:
    """The most by which a node has extended its timeouts."""
    matches = (_SLACK.search(node.get("/metrics")[1]) for node in cluster.nodes.values())
    return max(float(match[1]) for match in matches) / 1000


def is_calm(cluster: ProcessCluster) -> bool:
    """A slow network extends the timeouts, as overload does. The limits of a cut apply when they are ordinary again."""
    return slack_seconds(cluster) == 0


def flap(cluster: ProcessCluster, cuts: Cuts | Proxies, cut: list[tuple[int, int]], random: Random) -> float:
    """Cut and heal the network again and again. Returns the highest slack, in seconds.

    TCP delivers responses late after each short cut, so the nodes extend their timeouts as on a slow network. It can also miss a short
    time between two cuts. For the nodes, these are then one cut, and they replace the leader later by the slack.
    """
    slack = 0.0
    end = time.monotonic() + 2 * CUT_SECONDS
    while time.monotonic() < end:
        cuts.cut(*cut)
        slack = max(slack, slack_seconds(cluster))
        time.sleep(random.uniform(0.05, 1.5))
        cuts.heal()
        time.sleep(random.uniform(0.05, 1.5))
    return slack


class Round(NamedTuple):
    """What happened in a round. The times are in seconds, and 0 where they do not apply."""

    summary: str
    served: float
    replaced: float
    slack: float


def one_round(cluster: ProcessCluster, cuts: Cuts | Proxies, kind: str, random: Random) -> Round:
    """Cut and heal the network."""
    partition = random.randrange(PARTITIONS)
    victim = cluster.wait_leader(TOPIC, partition)
    other = random.choice([node for node in cluster.nodes if node != victim])
    cut, served, replaced = directions(kind, victim, other), 0.0, 0.0
    slack = 0.0
    if kind in WITHOUT_MAJORITY:
        served, replaced = seconds_served(cluster, victim, partition, cuts, cut)
    elif kind == "rejecting":
        check_no_stale_end(cluster, victim, partition, cuts, cut)
    elif kind.startswith("slow"):
        cuts.slow_down(*cut)
        time.sleep(CUT_SECONDS)
        wait_until("slow answers", lambda: round_trip_ms(cluster.nodes[victim], other) >= 2 * namespaces.DELAY_MS)
    elif kind.startswith("flapping"):
        slack = flap(cluster, cuts, cut, random)
    else:
        cuts.cut(*cut)
        time.sleep(CUT_SECONDS)
    cuts.heal()
    summary = f"{kind}: node {victim}" + (f" and node {other}" if "link" in kind else "")
    return Round(summary, served, replaced, slack)


def two_leaders(cluster: ProcessCluster) -> Iterator[str]:
    """Terms of a group with more than one leader."""
    found: dict[tuple[str, str], set[int]] = defaultdict(set)
    for node in cluster.nodes.values():
        for group, term in _LEADER.findall(node.log.read_text(errors="replace")):
            found[group, term].add(node.node)
    yield from (f"{group} has the leaders {sorted(nodes)} in term {term}" for (group, term), nodes in found.items() if len(nodes) > 1)


def network(directory: Path, proxies: bool) -> tuple[ProcessCluster, Cuts | Proxies]:
    """Nodes that are not started yet, and the network between them."""
    if proxies:
        cluster = ProcessCluster(directory, NODES, ENVIRONMENT)
        return cluster, Proxies(cluster)
    cuts = Cuts(NODES)
    cluster = ProcessCluster(directory, NODES, ENVIRONMENT, host_of=namespaces.address)
    for node in cluster.nodes.values():
        node.program = [*namespaces.prefix(node.node), *node.program]
    return cluster, cuts


def run(rounds: int, seed: int, directory: Path, kinds: tuple[str, ...], timed: bool, proxies: bool) -> int:
    """Returns the number of anomalies. `timed`: waits above the limits are anomalies, too."""
    random, found = Random(seed), list[str]()
    cluster, cuts = network(directory, proxies)
    with cluster, default_clients(cluster, directory) as defaults:
        defaults.start()
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap, **SETTINGS})
        admin.create_topics([NewTopic(TOPIC, PARTITIONS, NODES)])[TOPIC].result(30)
        load = Load(cluster.bootstrap, PARTITIONS, rate=300)
        group = Group(load)
        threads = [threading.Thread(target=work, daemon=True) for work in (load.run, Tail(load).run, group.run)]
        for thread in threads:
            thread.start()
        wait_until("the first records", lambda: all(group.arrived_at.values()))
        for number in range(rounds):
            if timed:
                wait_until("ordinary timeouts", lambda: is_calm(cluster), 120)
            start = time.monotonic()
            summary, served, replaced, slack = one_round(cluster, cuts, kinds[number % len(kinds)], random)
            healed = time.monotonic()
            wait_healthy(cluster)
            healthy = time.monotonic()
            wait_until("records after the cut", lambda healthy=healthy: min(map(max, group.arrived_at.values())) > healthy)  # type: ignore[misc]
            waits = [longest_wait(times, start, time.monotonic()) for times in (load.acknowledged_at, group.arrived_at)]
            summary += f"; served {served:.2f} s, new leader after {replaced:.2f} s, slack {slack:.2f} s, "
            summary += f"producer waited {waits[0]:.2f} s, consumer {waits[1]:.2f} s, healthy after {healthy - healed:.1f} s"
            print(f"round {number + 1}/{rounds}, {summary}", flush=True)
            wait_max = WAIT_SECONDS_MAX + min(slack, SLACK_SECONDS_MAX)
            if timed and (served > SERVED_SECONDS_MAX or replaced > REPLACED_SECONDS_MAX or max(waits) > wait_max):
                found.append(f"too long: {summary}")
            if load.fatal:
                found.append(f"the producer gave up: {load.fatal}")
                break
        load.stop.set()
        for thread in threads:
            thread.join(90)
        final = read_final(cluster.bootstrap, PARTITIONS)
        for partition, history in load.histories.items():
            history.final = final[partition]
            found += [f"partition {partition}: {text}" for text in check(history)]
        found += [*defaults.anomalies(), *two_leaders(cluster), *cluster.surprises()]
    print(*found[:20], sep="\n")
    print(f"acknowledged to clients without settings: {defaults.acknowledged}")
    print(f"{rounds} rounds, {load.acknowledged()} records acknowledged, {len(found)} anomalies")
    return len(found)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=32)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--kinds", default=",".join(KINDS), help="comma-separated; the default has all")
    parser.add_argument("--untimed", action="store_true", help="for slow machines: only check records and leaders")
    parser.add_argument("--dir", type=Path, help="keep the data here")
    parser.add_argument("--proxies", action="store_true", help="use them although namespaces are possible")
    options = parser.parse_args()
    kinds = tuple(options.kinds.split(","))
    if reason := "--proxies" if options.proxies else namespaces.why_unusable():
        print(f"SKIPPED: the kinds 'gone' and 'rejecting'. Proxies stand in for namespaces ({reason}), and have no firewall")
        kinds = tuple(kind for kind in kinds if kind not in ("gone", "rejecting"))
        if not kinds:
            return 0
    else:
        namespaces.enter("tests.chaos.networks", sys.argv[1:])
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that no node is left behind
    with tempfile.TemporaryDirectory(prefix="chronik-networks-") as directory:
        return 1 if run(options.rounds, options.seed, options.dir or Path(directory), kinds, not options.untimed, bool(reason)) else 0


if __name__ == "__main__":
    sys.exit(main())
