"""Counts the instructions of three secured nodes for one small Produce and its Fetch: `python -m benchmarks.instructions`. Needs valgrind.

The load of the machine hardly changes the count. One record is under way at a time, so nothing is shared between requests. Callgrind slows the nodes
down about thirty times, which would give periodic work too much weight. So heartbeats are made rarer, the timers of the event loop are not counted,
and what idle nodes execute in the same time is subtracted. The kernel is not counted either.
"""

from __future__ import annotations

import argparse
import re
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

import chronik
from benchmarks.client.job import PROMPT
from benchmarks.context import Context, WorkloadError
from tools.harness.children import Children
from tools.harness.systems.base import log_tail
from tools.harness.systems.chronik import OtherVersion
from tools.harness.systems.security import PREFIX, Security, grant

RECORD = bytes(range(250))
WARM_RECORDS = 200
PAUSE_S = 0.02
"""Lets the slower follower finish, so that its messages do not travel with those of the next record."""
WAIT_S = 60
CALLGRIND = ("valgrind", "--tool=callgrind", "--instr-atstart=no", "--fair-sched=yes", "--toggle-collect=uv__run_timers", "--collect-atstart=yes")
TIMERS = {"CHRONIK_CLUSTER_RAFT_HEARTBEAT_INTERVAL_MS": "4000", "CHRONIK_CLUSTER_RAFT_ELECTION_TIMEOUT_MS": "40000"}


class CountedNodes(OtherVersion):
    """Nodes under callgrind, which writes its profiles to `profiles`."""

    def __init__(self, children: Children, program: Sequence[str], profiles: Path) -> None:
        super().__init__(children, [*CALLGRIND, f"--callgrind-out-file={profiles}/callgrind.%p", *program])
        self._profiles = profiles
        self._dumps = 0

    def environment(self, node: int) -> Mapping[str, str]:
        return {**super().environment(node), **TIMERS}

    def control(self, *command: str) -> None:
        for pid in self.pids().values():
            subprocess.run(["vgdb", f"--pid={pid}", *command], check=True, capture_output=True)

    def take_count(self) -> int:
        """Return the instructions of all nodes since the last call."""
        self.control("dump")
        self._dumps += 1
        texts = [(self._profiles / f"callgrind.{pid}.{self._dumps}").read_text(errors="replace") for pid in self.pids().values()]
        return sum(int(total) for text in texts for total in re.findall(r"^totals: (\d+)", text, re.MULTILINE))


class Clients:
    """A producer, and a consumer that waits at the end of the topic."""

    def __init__(self, nodes: CountedNodes, topic: str) -> None:
        self._topic = topic
        self._producer = Producer({**nodes.access(), **PROMPT, "enable.idempotence": True})
        self._consumer = Consumer({**nodes.access(), "log_level": 0, "group.id": PREFIX, "enable.auto.commit": False, "fetch.wait.max.ms": 30_000})
        self._consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])

    def exchange(self, records: int) -> None:
        for _ in range(records):
            self._producer.produce(self._topic, RECORD)
            unanswered = self._producer.flush(WAIT_S)
            message = self._consumer.poll(WAIT_S)
            if unanswered or message is None:
                raise WorkloadError(f"a record was not {'acknowledged' if unanswered else 'consumed'} within {WAIT_S} s")
            if message.error():
                raise WorkloadError(str(message.error()))
            time.sleep(PAUSE_S)


def measure(nodes: CountedNodes, context: Context, records: int) -> float:
    """Return the instructions for one record."""
    grant(context.admin())
    clients = Clients(nodes, context.create_topic(partitions=1))
    clients.exchange(WARM_RECORDS)
    nodes.control("instrumentation", "on")
    clients.exchange(3)
    nodes.take_count()
    start = time.monotonic()
    clients.exchange(records)
    busy = nodes.take_count()
    busy_s = time.monotonic() - start
    time.sleep(busy_s / 2)
    idle = nodes.take_count()
    idle_s = time.monotonic() - start - busy_s
    return (busy - idle * busy_s / idle_s) / records


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--records", type=int, default=200)
    parser.add_argument("--program", type=shlex.split, default=chronik.program(), help="command line of another version's chronik-server")
    parser.add_argument("--profiles", type=Path, help="keep callgrind's files in this directory; those of the load end with .2")
    arguments = parser.parse_args()
    if arguments.records < 1:
        parser.error("--records must be at least 1")
    if shutil.which("valgrind") is None:
        sys.exit("error: `valgrind` is not on the PATH; install it")
    children = Children()
    children.guard()
    with TemporaryDirectory() as name:
        directory = Path(name)
        profiles = (arguments.profiles or directory).resolve()
        profiles.mkdir(parents=True, exist_ok=True)
        nodes = CountedNodes(children, arguments.program, profiles)
        nodes.security = Security.create(directory / "certificates")
        try:
            nodes.start(directory)
            count = measure(nodes, Context(nodes, children, directory), arguments.records)
        except WorkloadError as error:
            logs = [f"node {node}:\n{log_tail(nodes.node_directory(node) / 'node.log')}" for node in nodes.ports]
            sys.exit("\n".join([*logs, f"error: {error}"]))
        finally:
            nodes.stop()
    print(f"{count:,.0f} instructions for a Produce and its Fetch, on three nodes")


if __name__ == "__main__":
    main()
