"""The cost of a single job on three nodes, beside another installation. `python -m benchmarks.single --other PATH/.venv`

Each installation has its own nodes, worker and caller. They take turns, and the nodes and the worker that are not measured stay idle.

- job: one blocking caller sends 50 jobs a second to an empty plain handler. It prints the median time from the send to the handler's start.
- send: the same caller sends without a pause, to a topic without a handler.

Both also print what the three nodes together do for each job, their idle work included: Raft entries, synchronous writes, messages between nodes,
wake-ups of threads, and CPU time. The first three hold on a busy machine, too.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from benchmarks.peers import journal
from benchmarks.single.counts import Counts, ask_kernel, ask_nodes
from tools.harness.children import ROOT, Children
from tools.harness.systems.base import StartError, log_tail, wait_until
from tools.harness.systems.chronik import OtherVersion

APP = "benchmarks.single.app"
RATE = 50
SENDS_PER_S = 250
"""A round without a pause has so many sends for each of its seconds."""
TARGETS = {"job: CPU ms": "at most 0.65", "job: start ms": "at most 0.85", "send: a second": "at least 1.2"}
"""They are ratios to 0.6.0."""


class Bench:
    """Runs the nodes, the worker and the caller of one installation. They work in `folder`, so that they import no other code of this checkout."""

    def __init__(self, children: Children, environment: Path, folder: Path, options: argparse.Namespace) -> None:
        for package in ("benchmarks", "tools"):
            (folder / package).symlink_to(ROOT / package)
        in_folder = ["env", "--chdir", str(folder)]
        self._children = children
        self._folder = folder
        self._options = options
        self._python = [*in_folder, str(environment / "bin/python")]
        self._system = OtherVersion(children, [*in_folder, str(environment / "bin/chronik-server")])
        self._system.settings = {"num.partitions": str(options.partitions)}
        self._journal = journal.Journal(folder / "journal")
        self._next = 0

    @contextmanager
    def running(self) -> Iterator[Bench]:
        with ExitStack() as stack:
            stack.callback(self._system.stop)
            self._system.start(self._folder / "nodes")
            variables = {
                "CHRONIK_URL": f"chronik://{self._system.bootstrap.replace(',', ';')}",
                "BENCH_CONCURRENCY": str(self._options.concurrency),
                journal.VARIABLE: str(self._folder / "journal"),
                "PYTHONDONTWRITEBYTECODE": "",
            }
            log = stack.enter_context((self._folder / "worker.log").open("ab"))
            self._worker = self._children.start([*self._python, "-m", "chronik._command", "run", APP], output=log, environment=variables)
            stack.callback(self._children.kill, self._worker)
            pipe = subprocess.PIPE
            self._caller = self._children.start([*self._python, "-m", APP], source=pipe, output=pipe, errors=None, environment=variables)
            stack.callback(self._children.kill, self._caller)
            self._send(RATE, RATE)
            self._send(SENDS_PER_S, 0)
            yield self

    def measure_jobs(self) -> Counts:
        first = self._next
        count = round(self._options.seconds * RATE)
        with self._counting("jobs", count) as figures:
            self._send(count, RATE)
        waits_s = [self._journal.begun[number] - self._journal.sent[number] for number in range(first, first + count)]
        figures["start ms"] = 1000 * median(waits_s)
        return {f"job: {name}": value for name, value in figures.items()}

    def measure_sends(self) -> Counts:
        count = round(self._options.seconds * SENDS_PER_S)
        with self._counting("unhandled", count) as figures:
            seconds = self._send(count, 0)
        figures["a second"] = count / seconds
        return {f"send: {name}": value for name, value in figures.items()}

    @contextmanager
    def _counting(self, topic: str, jobs: int) -> Iterator[Counts]:
        """The result is filled in at the end of the block."""
        figures: Counts = {}
        before = ask_nodes(self._system, topic, self._options.partitions) | ask_kernel(self._system)
        yield figures
        after = ask_kernel(self._system) | ask_nodes(self._system, topic, self._options.partitions)
        figures.update({name: (after[name] - before[name]) / jobs for name in before})

    def _send(self, count: int, rate: int) -> float:
        """Return the caller's seconds. With a rate, it first waits until the jobs have begun."""
        numbers = range(self._next, self._next + count)
        self._next = numbers.stop
        assert self._caller.stdin and self._caller.stdout
        self._caller.stdin.write(f"{numbers.start} {count} {rate}\n".encode())
        self._caller.stdin.flush()
        answer = self._caller.stdout.readline()
        if not answer:
            raise StartError("the caller has failed")
        if rate:
            wait_until("the jobs", lambda: self._have_begun(numbers), pause_seconds=1 / rate)
        return float(answer)

    def _have_begun(self, numbers: range) -> bool:
        if self._worker.poll() is not None:
            raise StartError(f"the worker has ended:\n{log_tail(self._folder / 'worker.log')}")
        return self._journal.count_begun(numbers) == len(numbers)


def report(own: list[Counts], other: list[Counts]) -> None:
    """Print the medians of the rounds, and the spread of their ratios."""
    print("| | this | other | ratio | target |\n|---|---:|---:|---|---|" if other else "| | this |\n|---|---:|")
    for name in own[0]:
        cells = [name, f"{median(one[name] for one in own):.2f}"]
        if other:
            ratios = [ours[name] / theirs[name] for ours, theirs in zip(own, other, strict=True)]
            spread = f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
            cells += [f"{median(one[name] for one in other):.2f}", spread, TARGETS.get(name, "")]
        print("|", " | ".join(cells), "|")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--other", type=Path, help="the virtual environment of another installation")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=4, help="of each measurement")
    parser.add_argument("--partitions", type=int, default=1)
    parser.add_argument("--concurrency", type=int, default=100, help="of the handler")
    options = parser.parse_args()
    environments = [Path(sys.prefix), *([options.other.absolute()] if options.other else [])]
    children = Children()
    children.guard()
    with ExitStack() as stack:
        benches = []
        for environment in environments:
            folder = Path(stack.enter_context(TemporaryDirectory()))
            benches.append(stack.enter_context(Bench(children, environment, folder, options).running()))
        rounds = []
        for _ in range(options.rounds):
            jobs = [bench.measure_jobs() for bench in benches]
            rounds.append([figures | bench.measure_sends() for figures, bench in zip(jobs, benches, strict=True)])
    report([one[0] for one in rounds], [one[1] for one in rounds if options.other])


if __name__ == "__main__":
    main()
