"""`python -m tests.simulation.whole.damage --damages 1000`: damaged files on one of three complete nodes.

Each time a random file of that node gets a flipped bit, a block with old content, or loses its end: while the node is down, or, if it is a segment,
while it runs. The node must notice before it votes or serves, and the cluster must become whole by itself. Then that node leads all partitions,
and every acknowledged record is read from it. At the end no damage may be left in its logs. The seed decides everything.
"""

from __future__ import annotations

import argparse
import logging
import multiprocessing
import sys
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from chronik._base.errors import DamageError
from tests.simulation.invariants import Broken
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.cluster import HEAL_US, STEP_US, TOPICS, WholeCluster
from tests.support.harm import SEGMENT, Earlier, choose, harm, remember
from wal.entry import META_GROUP
from wal.settings import BLOCK_BYTES
from wal.tools.contents import Place, Span, read_contents
from wal.twofold import copy_of

DAMAGES_PER_RUN = 10
REBUILT_US = 360 * SECOND_US
"""Nodes take turns to rebuild what their background checks have found."""
TWOFOLD = ("data/format", "data/node.json", "data/incarnation")


class Damaged(WholeCluster):
    """Three nodes, one of which gets damaged files."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed, nodes=3)
        self.last = ""
        self.damaged = self.random.choice(list(self.nodes.values()))

    def run_damages(self, count: int) -> None:
        """Raises Broken."""
        scheduler, random = self.scheduler, self.random
        with self._running():
            for _ in range(count):
                earlier = {node: remember(process.files, process.files.paths(), random) for node, process in self.nodes.items()}
                self._resume()
                scheduler.run_until(scheduler.now_us + random.randrange(STEP_US, 4 * SECOND_US))
                self._damage(earlier)
                self._heal()
                self._check_copies()
                self._lead_all()
                self.check_records()
                self._heal()
            self._check_logs()

    def run_without_metadata(self) -> None:
        """The metadata of node 1 is damaged while node 3 is away, so nobody can replace it. The partitions need node 1 then. Raises Broken."""
        first, second, third = self.nodes.values()
        with self._running():
            meta = first.groups[META_GROUP]
            first.clock.run(lambda: first.driver.elections.quarantine(meta, DamageError("damaged by the test")))
            self._wait("the damage is on disk", lambda: bool(meta.log.durable.quarantined))
            for process in (first, second, third):
                process.crash()
            first.start()
            second.start()
            groups = {producer.group for producers in self.topics.values() for producer in producers}
            led = lambda group: any(process.up and process.groups[group].serving for process in (first, second))  # noqa: E731
            self._wait("the partitions have leaders", lambda: all(map(led, groups)))
            third.start()
            self._wait("the metadata has a leader", lambda: third.serving)
            first.crash()
            first.start()
            self._heal()

    def run_old_metadata(self) -> None:
        """Entries of `__meta` are damaged that node 1 has applied long ago. Another node may need them. Raises Broken."""
        process = self.nodes[1]
        with self._running():
            group = process.groups[META_GROUP]
            self._wait("entries are in a segment", lambda: bool(group.log.durable.segments.all()))
            self.scheduler.run_until(self.scheduler.now_us + 5 * SECOND_US)
            process.crash()
            process.files.flip_bit("data/wal/__meta/wal_0_00000001.log", BLOCK_BYTES + 200)
            process.start()
            self._heal()
            if process.groups[META_GROUP].core.replica == group.core.replica:
                raise Broken("NotNoticed: the damaged replica of __meta was not replaced")

    def _wait(self, what: str, condition: Callable[[], bool], limit_us: int = HEAL_US) -> None:
        deadline_us = self.scheduler.now_us + limit_us
        while not condition():
            if self.scheduler.now_us > deadline_us:
                raise Broken(f"NoProgress: not true after {limit_us // SECOND_US} s: {what}")
            self.scheduler.run_until(self.scheduler.now_us + STEP_US)

    @contextmanager
    def _running(self) -> Iterator[None]:
        """All nodes run and have their topics. At the end every record is checked."""
        self.scheduler.after_event = self.invariants.after_event
        try:
            for process in self.nodes.values():
                process.start()
            for name in TOPICS:
                self.scheduler.at(SECOND_US, partial(self.administrator.create, name, 1))
            self._heal()
            yield
            self.check_records()
        finally:
            for process in self.nodes.values():
                process.clock.alive = False

    def _resume(self) -> None:
        for producers in self.topics.values():
            for producer in producers:
                producer.paused = False
                if producer.idle:
                    producer.next_batch()

    def _lead_all(self) -> None:
        """Transfer all partitions to the damaged node."""
        groups = sorted({producer.group for producers in self.topics.values() for producer in producers})

        def leads() -> bool:
            if self.why_not_settled():  # a transfer would delay the repair
                return False
            for process in self.nodes.values():
                for group in filter(None, map(process.groups.get, groups)):
                    if group.serving and process is not self.damaged:
                        process.clock.run(partial(group.transfer_leadership, self.damaged.id))
            return all(group in self.damaged.groups and self.damaged.groups[group].serving for group in groups)

        self._wait("the damaged node leads", leads)

    def _check_logs(self) -> None:
        """Raise Broken if damage stays in a partition of the damaged node. What no consumer reads is left to the background checks."""
        files = self.damaged.files

        def whole() -> bool:
            logs = [contents for name in TOPICS for contents in read_contents(files, Place("data", name))]
            return len(logs) == len(TOPICS) and all(row.checksum == "ok" for contents in logs for row in contents.rows(files, Span()))

        if not whole():
            self._resume()  # the background checks read only sealed segments
            self.scheduler.run_until(self.scheduler.now_us + HEAL_US // 3)
            self._heal()
            self._wait("no damage is left", whole, REBUILT_US)
            self._heal()

    def _check_copies(self) -> None:
        """Raise Broken if a file that is kept twice was not repaired: the next damage would be fatal."""
        for process in self.nodes.values():
            for path in TWOFOLD:
                file, copy = (process.files.open(name).pread(4096, 0) for name in (path, copy_of(path)))
                if file != copy and file != copy.partition(b" ")[0]:  # only the copy of `incarnation` has a checksum
                    raise Broken(f"NotRepaired: {path} of node {process.id} differs from its copy")

    def _damage(self, earlier: dict[int, Earlier]) -> None:
        random = self.random
        process = self.damaged
        files = process.files
        kind, path = choose(files, files.paths(), random)
        running = kind == SEGMENT and random.random() < 0.5
        if not running:
            process.crash("random")
            if not files.exists(path) or not files.size(path):  # the power failure has undone its creation
                kind, path = choose(files, files.paths(), random)
        how = harm(files, path, random, earlier[process.id], not running)
        self.last = f"{how} in {path} of node {process.id}{' while it runs' if running else ''}"
        self.counts[f"{kind}: {how}"] += 1
        self.scheduler.trace(self.last)
        if not running:
            self.scheduler.at(random.randrange(10_000, 3 * SECOND_US), process.start)


def run_seed(job: tuple[int, int]) -> tuple[int, Counter[str], str]:
    """Run (seed, damages). Returns the seed, what was damaged, and the error, "" for none."""
    seed, count = job
    cluster = Damaged(seed)
    try:
        cluster.run_damages(count)
    except Exception:  # noqa: BLE001 - reported with its seed
        return seed, cluster.counts, f"seed {seed}: after {cluster.last}:\n{traceback.format_exc()}"
    return seed, cluster.counts, ""


def run(damages: int, first: int = 0, processes: int = 2) -> list[str]:
    """Run seeds until there were this many damages. Prints what was damaged. Returns the errors."""
    jobs = [(seed, DAMAGES_PER_RUN) for seed in range(first, first - (-damages // DAMAGES_PER_RUN))]
    counts: Counter[str] = Counter()
    errors = []
    with multiprocessing.Pool(processes, logging.disable) as pool:  # the nodes would log each damage
        for _, found, error in pool.imap_unordered(run_seed, jobs):
            counts.update({name: number for name, number in found.items() if ": " in name})
            if error:
                errors.append(error)
                print(error, flush=True)
    for name, number in sorted(counts.items()):
        print(f"  {name}: {number}")
    print(f"{counts.total()} damages, {len(errors)} of {len(jobs)} runs failed")
    return errors


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--damages", type=int, default=1000)
    parser.add_argument("--first", type=int, default=0, help="first seed")
    parser.add_argument("--processes", type=int, default=2)
    options = parser.parse_args()
    return 1 if run(options.damages, options.first, options.processes) else 0


if __name__ == "__main__":
    sys.exit(main())
