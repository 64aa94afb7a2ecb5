"""A single node keeps its bucket in a new container, and a copy of its disk does not get it."""

import shutil
from pathlib import Path

import pytest

from broker.backup.archive import Archive
from broker.config import RemoteConfig
from broker.remote.bucket import open_bucket
from tests.integration.support.buckets import wait_saved
from tests.integration.support.clients import make_topic
from tests.support.processes import ProcessCluster, wait_until


@pytest.mark.skipif(not Path("/proc/sys/kernel/random/boot_id").exists(), reason="only Linux tells whether a directory is the same")
@pytest.mark.long
def test_a_new_host_name_keeps_the_prefix_only_with_the_same_directory(tmp_path):
    url = f"file://{tmp_path}/bucket"
    archive = Archive(open_bucket(RemoteConfig(url=url)))
    with ProcessCluster(tmp_path / "nodes", 1, {"CHRONIK_REMOTE_URL": url, "CHRONIK_REMOTE_BACKUP_INTERVAL": "1s"}) as cluster:
        node = cluster.nodes[1]

        def start_as(host):
            node.flags = ["--advertised-node-addr", f"{host}:{node.raft}"]
            node.start()
            node.wait_ready()

        make_topic(cluster, "ticks", replicas=1)
        wait_saved(cluster, archive)
        node.terminate()
        start_as("localhost")
        wait_saved(cluster, archive)
        node.terminate()

        shutil.copytree((node.directory / "data").rename(tmp_path / "original"), node.directory / "data")
        objects = archive.bucket.list()
        start_as("127.0.0.1")
        wait_until("the refusal", lambda: "from other addresses" in node.get("/health")[1])
        assert archive.bucket.list() == objects
