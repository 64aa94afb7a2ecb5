"""`python -m tests.chaos.damage --rounds 50`: damaged files of one of three real nodes, under load.

Each round kills the node, damages one of its files, and starts it again; files of old records are also damaged while the node runs. The cluster must
become healthy by itself. At the end the node scrubs all that may be damaged; then every record is checked, and the replicas are compared.
`tests.simulation.whole.damage` does the same a thousand times on simulated disks.
"""

from __future__ import annotations

import argparse
import re
import signal
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from random import Random

from tests.chaos.small_logs import PARTITIONS, SETTINGS, TOPICS, Load, finish, wait_healthy
from tests.support.harm import SEGMENT, choose, harm, remember
from tests.support.processes import NodeProcess, ProcessCluster, wait_until
from wal.filesystem import RealFileSystem

FILES = RealFileSystem()
SCRUBBING = {
    "CHRONIK_CLUSTER_STORAGE_SCRUB_INTERVAL_SECS": "5",
    "CHRONIK_CLUSTER_STORAGE_SCRUB_BYTES_PER_SECOND": str(64 << 20),  # well above the rate of the load
    "CHRONIK_KAFKA__REPLICA_LAG_TIME_MAX_MS": "5000",  # a node waits up to eight times as long for its turn to rebuild
}
"""Settings with which damage that nobody reads is found and healed within a minute."""
SCRUB_WAIT_S = 180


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


def active_segments(node: NodeProcess) -> set[Path]:
    """The newest segment of each partition of the load."""
    logs = node.directory / "data" / "wal"
    segments = (list((logs / topic).glob(f"wal_{partition}_*.log")) for topic in TOPICS for partition in range(PARTITIONS))
    return {max(paths) for paths in segments if paths}  # a replica that is being rebuilt may have none


def scrubbed_at(node: NodeProcess) -> float:
    """When the node's last round of scrubbing ended."""
    return float(re.search(r"(?m)^chronik_scrub_completed_timestamp_seconds (.*)", node.get("/metrics")[1])[1])


def wait_scrubbed(node: NodeProcess) -> None:
    """Wait until the node has checked all segments that exist now. It checks only sealed ones, so the load must run."""
    active = active_segments(node)
    wait_until("the active segments to be sealed", lambda: active.isdisjoint(active_segments(node)), SCRUB_WAIT_S)
    for which in ("the present round", "a whole round"):
        began = time.time()
        wait_until(f"the end of {which} of scrubbing", lambda began=began: scrubbed_at(node) > began, SCRUB_WAIT_S)


def run(rounds: int, seed: int, directory: Path) -> int:
    """Returns the number of anomalies."""
    random = Random(seed)
    counts: Counter[str] = Counter()
    with ProcessCluster(directory, 3, SETTINGS | SCRUBBING) as cluster:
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
        if not found:
            wait_scrubbed(node)
            wait_healthy(cluster)
            found = load.problems + cluster.surprises()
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
