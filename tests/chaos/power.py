"""`python -m tests.chaos.power --cycles 50`: power failures of real nodes on real file systems, while logs are written, deleted and compacted.

Each cycle cuts the power of one node, of two, or of all at once, sometimes again while they recover. A disk then loses everything that was not
fsynced (`tests.chaos.disks`). The cluster must become healthy by itself, without a damaged replica. At the end every record is checked, and the
replicas are compared. Needs root and loop devices.
"""

from __future__ import annotations

import argparse
import contextlib
import signal
import sys
import tempfile
import time
from pathlib import Path
from random import Random

from tests.chaos.disks import Disk, why_unusable
from tests.chaos.small_logs import SETTINGS, Load, finish, wait_healthy
from tests.support.processes import ProcessCluster

DISK_MIB = 768
RATE = 40
"""Records per second and partition. What is kept must fit on the disks, also if a slow machine takes an hour."""
KINDS = ("one", "all", "one", "again", "one", "majority", "one", "all again")


def cut(cluster: ProcessCluster, disks: dict[int, Disk], victims: list[int], random: Random) -> None:
    for victim in victims:
        disks[victim].cut(random)
    for victim in victims:
        cluster.nodes[victim].kill()
    for victim in victims:
        disks[victim].restore()


def one_cycle(cluster: ProcessCluster, disks: dict[int, Disk], kind: str, random: Random) -> str:
    """Cut the power, and start the nodes again. Returns what happened."""
    ids = list(cluster.nodes)
    victims = ids if kind.startswith("all") else random.sample(ids, 2 if kind == "majority" else 1)
    cut(cluster, disks, victims, random)
    if kind.endswith("again"):
        for victim in victims:
            cluster.nodes[victim].start()
        time.sleep(random.uniform(0, 4))
        cut(cluster, disks, victims, random)
    time.sleep(random.choice((0, 0, random.uniform(0, 3))))
    for victim in victims:
        cluster.nodes[victim].start()
    return f"{kind}: {', '.join(map(str, victims))}"


def quarantined(cluster: ProcessCluster) -> list[str]:
    """Log lines about damaged replicas: a power failure must not damage anything."""
    return [line for node in cluster.nodes.values() for line in node.log.read_text(errors="replace").splitlines() if "quarantined" in line]


def run(cycles: int, seed: int, directory: Path, kinds: tuple[str, ...] = KINDS, skip_fsync: bool = False) -> int:
    """Returns the number of anomalies. `skip_fsync`: the nodes do not call fsync, so there must be some."""
    random = Random(seed)
    cluster = ProcessCluster(directory, 3, SETTINGS, faulty_disks=skip_fsync)
    with contextlib.ExitStack() as stack:
        disks = {id_: stack.enter_context(Disk(directory / f"disk-{id_}", node.directory / "data", DISK_MIB)) for id_, node in cluster.nodes.items()}
        for node in cluster.nodes.values() if skip_fsync else ():
            node.faults(skip_fsync=True)
        stack.enter_context(cluster)
        load = Load(cluster.bootstrap, RATE)
        load.start()
        started = time.monotonic()
        found: list[str] = []
        for cycle in range(cycles):
            time.sleep(random.uniform(0, 4))
            summary = one_cycle(cluster, disks, kinds[cycle % len(kinds)], random)
            moment = time.monotonic()
            cluster.wait_ready()
            load.wait_written(time.monotonic())
            wait_healthy(cluster)
            found = load.problems + quarantined(cluster) + cluster.surprises()
            healthy_s = time.monotonic() - moment
            print(f"cycle {cycle + 1}/{cycles}, {summary}: healthy after {healthy_s:.1f} s, {load.acknowledged} acknowledged", flush=True)
            if found:
                break
        found = finish(cluster, load, found)
        print(f"{cycle + 1} cycles in {time.monotonic() - started:.0f} s, {load.acknowledged} records acknowledged, {len(found)} anomalies")
    return len(found)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cycles", type=int, default=50)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--dir", type=Path, help="parent of the temporary directory with the disks: 2.5 GB")
    parser.add_argument("--skip-fsync", action="store_true", help="run nodes that do not call fsync: records must be lost")
    options = parser.parse_args()
    if reason := why_unusable():
        print(f"SKIPPED: {reason}")
        return 0
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that no node and no mount is left behind
    with tempfile.TemporaryDirectory(prefix="chronik-power-", dir=options.dir) as directory:
        return 1 if run(options.cycles, options.seed, Path(directory), skip_fsync=options.skip_fsync) else 0


if __name__ == "__main__":
    sys.exit(main())
