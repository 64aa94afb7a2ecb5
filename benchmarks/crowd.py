"""Restarts the nodes of a secured cluster one by one under a crowd of real clients: each with SIGTERM, then each with kill -9.

All clients must be served again after each restart. In the end, the log must have each record of each client, once and in order. Needs Go.
"""

import argparse
import shutil
import sys
import tempfile
import time
from collections import defaultdict
from functools import partial
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import NewTopic  # type: ignore[attr-defined]

from benchmarks.comparison.crowd import Crowd
from benchmarks.context import Context
from tools.harness.children import Children
from tools.harness.systems.base import wait_until
from tools.harness.systems.chronik import Chronik
from tools.harness.systems.security import PREFIX, Security, grant

PARTITIONS = 12
EVERY_MS = 1_000
WAIT_S = 120


def create_topic(context: Context, nodes: list[int]) -> str:
    """Each node must be a preferred leader. The cluster's own placement would pass over one that is still starting."""
    rotations = [nodes[first:] + nodes[:first] for first in range(len(nodes))]
    topic = NewTopic(f"{PREFIX}crowd", PARTITIONS, replica_assignment=rotations * (PARTITIONS // len(nodes)))
    admin = context.admin()
    admin.create_topics([topic])[topic.topic].result(WAIT_S)
    return str(topic.topic)


def has_returned(context: Context, topic: str, node: int) -> bool:
    """Whether all replicas are in sync, and `node` leads again, so that its clients must connect to it."""
    admin = context.admin()
    try:
        partitions = admin.list_topics(topic, timeout=10).topics[topic].partitions.values()
    except KafkaException:
        return False  # the client has asked the node that is still starting
    return all(len(one.isrs) == 3 for one in partitions) and any(one.leader == node for one in partitions)


def read_sequences(context: Context, topic: str) -> dict[int, list[int]]:
    """The sequence numbers in the log, by client."""
    consumer = Consumer({**context.system.access(), "group.id": f"{PREFIX}check", "enable.auto.commit": False, "enable.partition.eof": True})
    consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])
    found: dict[int, list[int]] = defaultdict(list)
    ended: set[int | None] = set()
    while len(ended) < PARTITIONS:
        message = consumer.poll(WAIT_S)
        assert message is not None, f"only the partitions {ended} could be read"
        error = message.error()
        if error is None:
            client, sequence = map(int, (message.value() or b"").split())
            found[client].append(sequence)
        elif error.code() == KafkaError._PARTITION_EOF:
            ended.add(message.partition())
        else:
            raise KafkaException(error)
    consumer.close()
    return found


def run(context: Context, system: Chronik, clients: int) -> list[str]:
    """Returns the problems."""
    system.start(context.directory)
    grant(context.admin())
    topic = create_topic(context, list(system.ports))
    crowd = Crowd(context, topic, PARTITIONS, clients, EVERY_MS)
    print(f"{clients} clients are served after {crowd.call_roll():.1f} s", flush=True)
    for how, end in (("SIGTERM", system.stop_node), ("kill -9", system.kill_node)):
        for node in system.ports:
            began = time.monotonic()
            end(node)
            system.restart(node)
            wait_until(f"node {node} to lead again", partial(has_returned, context, topic, node), WAIT_S)
            crowd.call_roll()
            print(f"{how} of node {node}: it leads again, and all clients are served, after {time.monotonic() - began:.1f} s", flush=True)
    counts = crowd.finish()
    found = read_sequences(context, topic)
    print(f"{sum(counts)} records were acknowledged, and {sum(map(len, found.values()))} are in the log")
    wrong = [client for client, count in enumerate(counts) if found[client] != list(range(count))]
    problems = [f"client {client} sent {counts[client]} records, but the log has {found[client]}" for client in wrong]
    logs = [(system.node_directory(node) / "node.log").read_text() for node in system.ports]
    return problems + [line for log in logs for line in log.splitlines() if "[ERROR]" in line or "[CRITICAL]" in line]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clients", type=int, default=1000)
    clients = parser.parse_args().clients
    if not shutil.which("go"):
        parser.error("`go` is not on the PATH; install it")
    directory, children = Path(tempfile.mkdtemp(prefix="crowd-")), Children()
    print(f"files, kept after a failure: {directory}", flush=True)
    children.guard()
    system = Chronik(children)
    system.security = Security.create(directory / "certificates")
    problems = run(Context(system, children, directory), system, clients)
    children.stop_all()
    print(*problems[:20], f"problems: {len(problems)}", sep="\n")
    if not problems:
        shutil.rmtree(directory)
    return int(bool(problems))


if __name__ == "__main__":
    sys.exit(main())
