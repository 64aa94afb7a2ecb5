"""`python -m tests.chaos.damage --rounds 50`: damaged files of one of three real nodes, under load.

Each round kills the node, damages one of its files, and starts it again; files of old records are also damaged while the node runs. The cluster must
become healthy by itself. At the end every record is checked, and the replicas are compared. `tests.simulation.whole.damage` does the same a
thousand times on simulated disks.
"""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from random import Random

from tests.chaos.small_logs import SETTINGS, Load, finish, wait_healthy
from tests.harm import SEGMENT, choose, harm, remember
from tests.processes import NodeProcess, ProcessCluster
from wal.filesystem import RealFileSystem

FILES = RealFileSystem()


def paths_of(node: NodeProcess) -> list[str]:
    return sorted(str(path) for path in (node.directory / "data").rglob("*") if path.is_file())


def one_round(node: NodeProcess, random: Random) -> str:
    """Damage one file. Returns what happened."""
    while True:
        try:  # the node creates and deletes files meanwhile
            earlier = remember(FILES, paths_of(node), random)
            time.sleep(random.uniform(0.2, 3))
            kind, path = choose(FILES, paths_of(node), random)
            running = kind == SEGMENT and random.random() < 0.5
            if not running:
                node.kill()
            how = harm(FILES, path, random, earlier, not running)
        except FileNotFoundError:
            if not node.running:
                node.start()
            continue
        if not running:
            node.start()
        return f"{kind}: {how}{' while it runs' if running else ''}"


def run(rounds: int, seed: int, directory: Path) -> int:
    """Returns the number of anomalies."""
    random = Random(seed)
    counts: Counter[str] = Counter()
    settings = {**SETTINGS, "CHRONIK_CLUSTER_STORAGE_SCRUB_INTERVAL_SECS": "5"}  # damage that nobody reads is found by the checks
    with ProcessCluster(directory, 3, settings) as cluster:
        load = Load(cluster.bootstrap)
        load.start()
        started = time.monotonic()
        found: list[str] = []
        node = cluster.nodes[random.randrange(1, 4)]  # always the same, because damage to old records may be found much later
        for number in range(rounds):
            what = one_round(node, random)
            counts[what] += 1
            moment = time.monotonic()
            cluster.wait_ready()
            load.wait_written(time.monotonic())
            wait_healthy(cluster)
            print(f"round {number + 1}/{rounds}, node {node.node}, {what}: healthy after {time.monotonic() - moment:.1f} s", flush=True)
            found = load.problems + cluster.surprises()
            if found:
                break
        found = finish(cluster, load, found)
        print(f"{rounds} rounds in {time.monotonic() - started:.0f} s, {load.acknowledged} records acknowledged, {len(found)} anomalies")
    return len(found)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=50)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--dir", type=Path, help="parent of the temporary directory with the data")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that no node is left behind
    with tempfile.TemporaryDirectory(prefix="chronik-damage-", dir=options.dir) as directory:
        return 1 if run(options.rounds, options.seed, Path(directory)) else 0


if __name__ == "__main__":
    sys.exit(main())
