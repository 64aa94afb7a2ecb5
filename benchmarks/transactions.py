"""The cost of a transaction with offsets on three nodes, beside another installation. `python -m benchmarks.transactions --other PATH/.venv`

Each librdkafka producer writes one record, adds a group's offset, and commits. Its transactions go to three partitions and three groups in
turn, so that the coordinator leads a third of each. Each installation has its own nodes, and they take turns.

It prints what the three nodes together do for each transaction, their idle work included: Raft entries, synchronous writes, messages between nodes,
wake-ups of threads, and CPU time. The first three hold on a busy machine, too. It needs Linux, and `ss` of iproute2.
"""

from __future__ import annotations

import argparse
import socket
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from benchmarks.client.paced_transactions import PARTITIONS, Workers
from benchmarks.single.__main__ import report
from benchmarks.single.counts import Counts, ask_kernel, ask_nodes
from tools.harness.children import Children
from tools.harness.systems.base import wait_until
from tools.harness.systems.chronik import Chronik, OtherVersion

TOPIC = "output"
TOPICS = (TOPIC, "__consumer_offsets", "__transaction_state")
SETTINGS = dict.fromkeys(("num.partitions", "offsets.topic.num.partitions", "transaction.state.log.num.partitions"), str(PARTITIONS))


class Bench:
    """The producers of one installation, whose nodes run."""

    def __init__(self, system: Chronik, options: argparse.Namespace) -> None:
        self._system = system
        self._workers = Workers({"bootstrap.servers": system.bootstrap}, TOPIC, options.producers, options.rate)

    def measure(self, count: int) -> Counts:
        """Let each producer commit `count` transactions."""
        before = self._ask_nodes() | ask_kernel(self._system)
        taken = self._workers.run(count)
        after = ask_kernel(self._system) | self._ask_nodes()
        figures = {name: (after[name] - before[name]) / len(taken) for name in before}
        figures["duration ms"] = 1000 * median(taken)
        return figures

    def _ask_nodes(self) -> Counts:
        of_topics = [ask_nodes(self._system, topic, PARTITIONS) for topic in TOPICS]
        return of_topics[0] | {"entries": sum(counts["entries"] for counts in of_topics)}


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def running(children: Children, environment: Path) -> Iterator[Chronik]:
    """Run the nodes of an installation in a folder of their own, so that they import no code of this checkout."""
    with TemporaryDirectory() as folder:
        system = OtherVersion(children, ["env", "--chdir", folder, str(environment / "bin/chronik-server")])
        system.settings = SETTINGS
        try:
            system.start(Path(folder) / "nodes")
            wait_until("the ports of all nodes", lambda: all(_is_listening(ports[0]) for ports in system.ports.values()))
            yield system
        finally:
            system.stop()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--other", type=Path, help="the virtual environment of another installation")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--producers", type=int, default=5)
    parser.add_argument("--transactions", type=int, default=60, help="of each producer in a round")
    parser.add_argument("--rate", type=float, default=50, help="transactions a second of all producers; 0 has no limit")
    options = parser.parse_args()
    environments = [Path(sys.prefix), *([options.other.absolute()] if options.other else [])]
    children = Children()
    children.guard()
    with ExitStack() as stack:
        benches = [Bench(stack.enter_context(running(children, environment)), options) for environment in environments]
        rounds = [[bench.measure(options.transactions) for bench in benches] for _ in range(options.rounds)]
        benches.clear()  # ends the producers before their nodes
    report([one[0] for one in rounds], [one[1] for one in rounds if options.other])


if __name__ == "__main__":
    main()
