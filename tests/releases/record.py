"""Records a release, once: `python -m tests.releases.record NAME SOURCES`, with the folder of its unpacked sources.

NAME.names lists its names. NAME.tar.xz has the data directories of three nodes, two of them killed, and `content`: what a client read from them.
Since 0.3.0 it also has `bucket`, with tiered records and a backup, and `additions`: what a client saw of `tests.releases.additions`.
Since 0.4.0 the cluster also has `tests.releases.additions_0_4`, and node 2 has folders in `disk`.
Since 0.5.0 it also has `tests.releases.additions_0_5`, and `shop` has the files of that application.
Since 0.6.0 it also has `tests.releases.additions_0_6`, whose files are in `warehouse`.
Since 0.7.0 it also has `tests.releases.additions_0_7`.
Since 0.8.0 it also has `tests.releases.additions_0_8`, whose worker runs until the nodes have stopped.
"""

import sys
import tarfile
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from tests.integration.support.buckets import OFTEN
from tests.releases import additions, additions_0_4, additions_0_5, additions_0_6, additions_0_7, additions_0_8, names, stored
from tests.support.processes import ProcessCluster, wait_until

HERE = Path(__file__).parent
SETTLE_S = 15
"""Some metrics appear with the first round of periodic work."""


def record(name, sources, folder):
    is_first = not (sources / "chronik").is_dir()
    has_bucket = (sources / "broker" / "remote").is_dir()
    has_celery = (sources / "chronik" / "celery.py").is_file()
    has_topics = (sources / "chronik" / "_topics").is_dir()
    has_schedules = (sources / "chronik" / "_topics" / "schedules").is_dir()
    has_positions = (sources / "broker" / "shares" / "operators" / "positions.py").is_file()
    has_started_tasks = (sources / "raft" / "calls.py").is_file()
    remote = additions.environment(folder) if has_bucket else {}
    cluster = ProcessCluster(folder, environment={**stored.ENVIRONMENT, **OFTEN, **remote, "PYTHONPATH": str(sources)})
    for node in cluster.nodes.values():
        node.program = [sys.executable, "-P", "-m", "cli.main" if is_first else "chronik"]
    if has_topics:
        additions_0_5.add_registry(cluster)
    with ExitStack() as workers, cluster:
        stored.create_topics(cluster, {} if is_first else {"retention.ms": "-1"})
        stored.write(cluster, 0)
        if has_bucket:
            additions.write(cluster)
        if has_celery:
            additions_0_4.write(cluster, sources)
        if has_topics:
            additions_0_5.write(cluster, sources, folder / "shop")
        if has_schedules:
            additions_0_6.write(cluster, sources, folder / "warehouse")
        if has_positions:
            additions_0_7.write(cluster, sources, folder / "depot")
        for node in cluster.nodes.values():
            node.terminate()  # moves the records to segments
        if has_celery:
            additions_0_4.move_to_other_disk(cluster.nodes[2])
        cluster.start()
        stored.write(cluster, 1)
        wait_until("both commits", lambda: sum("committed" in line for line in stored.read(cluster)) == 2)
        (folder / "content").write_text("\n".join(stored.read(cluster)))
        if has_bucket:
            (folder / "additions").write_text("\n".join(additions.read(cluster)))
            additions.wait_saved(cluster)
        if has_started_tasks:
            workers.enter_context(additions_0_8.Workshop(cluster, sources, folder / "workshop").working())
        time.sleep(SETTLE_S)
        found = names.declared(sources) | names.served(cluster) | (set() if is_first else names.printed(sources, cluster))
        cluster.nodes[1].terminate()
    found |= set() if is_first else names.supervised(sources, folder)
    (HERE / f"{name}.names").write_text("".join(f"{line}\n" for line in sorted(found) if not names.ONLY_WITH_PROBLEMS.search(line)))
    with tarfile.open(HERE / f"{name}.tar.xz", "w:xz", preset=1) as archive:
        for pattern in ("content", "additions", "bucket", "shop", "warehouse", "depot", "workshop", "node-*/data", "node-*/disk"):
            for path in folder.glob(pattern):
                archive.add(path, path.relative_to(folder))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        record(sys.argv[1], Path(sys.argv[2]).resolve(), Path(temporary))
