"""The recorded content that 0.4.0 added: a kept backup, a restored topic, the stamps of folders on another disk, and Celery's tasks."""

import json
import subprocess
import sys
from contextlib import closing

from tests.integration.support.clients import make_topic, produce, producer_of, wait_applied
from tests.releases import celery_tasks
from tests.releases.additions import FOREVER, ctl
from tests.releases.stored import consumer_of, records_of

DRAFTS = [b"first", b"second"]


def write(cluster, sources):
    """Afterwards `drafts` is only in older backups, and `drafts-before` has its first record."""
    make_topic(cluster, "drafts", settings=FOREVER)
    times = []
    for value in DRAFTS:
        produce(producer_of(cluster), "drafts", [value])
        times.append(json.loads(ctl(cluster, "backup now --format json"))["time_ms"])
    ctl(cluster, f"backup restore drafts --at {times[0]} --as drafts-before")
    ctl(cluster, "topic delete drafts --yes")
    wait_applied(cluster)
    subprocess.run([sys.executable, "-P", celery_tasks.__file__, sources, cluster.bootstrap], check=True, timeout=300)


def move_to_other_disk(node):
    """Links make a node count in its stamps. These are relative, so they hold wherever the recording is unpacked."""
    (node.directory / "disk").mkdir()
    for name in ("journal", "wal"):
        (node.directory / "data" / name).rename(node.directory / "disk" / name)
        (node.directory / "data" / name).symlink_to(f"../disk/{name}")


def values_of(cluster, topic):
    with closing(consumer_of(cluster)) as consumer:
        return [one.value() for one in records_of(consumer, [(topic, 0)])]
