"""Finished jobs leave the disks, the bucket and the backups of real nodes, while delayed ones stay. The client is confluent-kafka."""

import json
import time
from dataclasses import replace

import pytest

from broker.backup.archive import Archive
from broker.remote.bucket import open_bucket
from chronik._jobs.delays import DELIVER_AT
from chronik._kafka.client.administration import share_groups
from chronik._kafka.client.connection.client import Client, parse_servers
from tests.integration.backup.test_topic_restore import read, work_off, write
from tests.integration.support.buckets import GROUPS, OFTEN, TIERED, environment_of, restoring, wait_saved, wait_tier
from tests.integration.support.clients import disk_bytes, make_topic, producer_of
from tests.integration.support.commands import ctl
from tests.integration.support.console import opened
from tests.support.processes import ProcessCluster, wait_until
from tools.harness.browser import chromium

pytestmark = [pytest.mark.area("backup"), pytest.mark.slow]
MIB = 1 << 20
JOBS = {"share.group.id": "workers", "file.delete.delay.ms": "0"}
DELAYED = [(0, b"later"), (101, b"later"), (202, b"later")]


def send_jobs(cluster, topic, settings, size):
    ctl(cluster, "config set group workers share.retention.hold.enable=true")
    make_topic(cluster, topic, 1, len(cluster.nodes), JOBS | settings)
    producer = producer_of(cluster)
    for offset, value in DELAYED:
        write(producer, topic, [value], headers={DELIVER_AT: str(int(time.time()) + 365 * 86_400)})
        write(producer, topic, [b"%*d" % (size, offset + number) for number in range(100)])


def values_of(cluster, topic):
    return [(offset, value) for offset, _, _, value, _ in read(cluster, topic)]


def described(cluster, topic):
    return json.loads(ctl(cluster, f"topic describe {topic} --format json"))


def test_only_delayed_jobs_outlast_the_retention_also_on_a_node_that_was_away(tmp_path):
    with ProcessCluster(tmp_path, 3, GROUPS | OFTEN) as cluster:
        nodes = cluster.nodes
        send_jobs(cluster, "jobs", {"retention.ms": "1000"}, 70_000)
        wait_until("the notice", lambda: all("keeps 20." in node.get("/health")[1] for node in nodes.values()))
        assert "MiB beyond its retention, for group 'workers', whose handler has never run" in ctl(cluster, "topic describe jobs")
        assert any('chronik_retention_held_bytes{topic="jobs"}' in node.get("/metrics")[1] for node in nodes.values())
        nodes[3].kill()
        work_off(cluster, "jobs", 300)
        wait_until("free disks", lambda: disk_bytes(nodes[1], "jobs") + disk_bytes(nodes[2], "jobs") < MIB)
        nodes[3].start()
        wait_until("the third node", lambda: "jobs-0: thinned" in nodes[3].log.read_text())
        folder = nodes[3].directory / "data/wal/jobs"  # what recovery has put into the trash stays there for a minute
        wait_until("its disk", lambda: sum(path.stat().st_size for path in folder.iterdir()) < MIB)
        assert values_of(cluster, "jobs") == DELAYED
        wait_until("the new figure", lambda: 0 < described(cluster, "jobs")["held_bytes"] < MIB)
        assert described(cluster, "jobs")["held_for"] == ["unfinished jobs of group 'workers'"]
        assert cluster.surprises() == []


def test_the_console_says_for_whom_a_topic_is_kept(tmp_path):
    with ProcessCluster(tmp_path, 1, GROUPS | OFTEN) as cluster, chromium() as browser:
        send_jobs(cluster, "jobs", {"retention.ms": "1000"}, 1_000)
        wait_until("the figure", lambda: described(cluster, "jobs")["held_bytes"])
        with opened(browser, f"http://127.0.0.1:{cluster.nodes[1].admin}") as console:
            console.open("topics/jobs/partitions")
            console.sees("are kept beyond the retention", "For group 'workers', whose handler has never run.")
            console.photograph("held topic")


def test_backups_shrink_and_restore_the_delayed_jobs(tmp_path, minio):
    minio = replace(minio, url=f"{minio.url}/backups")
    archive = Archive(open_bucket(minio))
    environment = environment_of(minio)
    topics = {"plain": {}, "tiered": TIERED}

    def saved_bytes():
        with Client(parse_servers(cluster.bootstrap), 60) as client:  # a partition without a new entry is visited only once an hour
            share_groups.reset(client, "ticks", {(topic, 0): 303 for topic in topics})
        wait_saved(cluster, archive)
        return sum(one.size_bytes for chain in archive.newest().chains.values() for one in (*chain.pieces, *(chain.spans or ())))

    with ProcessCluster(tmp_path / "old", 1, environment) as cluster:
        make_topic(cluster, "ticks", 1, 1)
        for topic, settings in topics.items():
            send_jobs(cluster, topic, settings, 20_000)
            work_off(cluster, topic, 300)
        assert saved_bytes() > 11 * MIB
        before_ms = archive.newest().time_ms
        for topic in topics:
            ctl(cluster, f"topic alter {topic} --config retention.ms=1000")
        wait_until("a small backup", lambda: saved_bytes() < MIB // 10)
        for topic in topics:
            ctl(cluster, f"backup restore {topic} --as {topic}-copy --timeout 60")
            assert values_of(cluster, f"{topic}-copy") == DELAYED
        ctl(cluster, f"backup restore tiered --as earlier --at {before_ms} --timeout 60")
        assert len(values_of(cluster, "earlier")) == 303
        assert "problems: 0" in ctl(cluster, "remote verify")
        assert cluster.surprises() == []
    keys = {name: value for name, value in environment.items() if not name.endswith(("_URL", "_BACKUP_INTERVAL"))}
    with restoring(tmp_path / "new", 1, minio.url, keys) as cluster:
        for topic in topics:
            assert values_of(cluster, topic) == DELAYED
            assert [one["lag"] for one in described(cluster, topic)["groups"] if one["group"] == "workers"] == [3]


def test_replaced_objects_leave_the_bucket(tmp_path, minio):
    minio = replace(minio, url=f"{minio.url}/tiers")
    bucket = open_bucket(minio)
    environment = environment_of(minio)
    del environment["CHRONIK_REMOTE_BACKUP_INTERVAL"]
    with ProcessCluster(tmp_path, 1, environment) as cluster:
        send_jobs(cluster, "jobs", TIERED, 20_000)
        work_off(cluster, "jobs", 300)
        wait_tier(cluster, "uploaded_offset", 200)
        uploaded = {one for one in bucket.list() if one.name.startswith("topics/")}
        ctl(cluster, "topic alter jobs --config retention.ms=1000")
        wait_until("their deletion", lambda: uploaded and uploaded.isdisjoint(bucket.list()))
        assert "problems: 0" in ctl(cluster, "remote verify")


def test_the_restore_of_a_group_says_which_jobs_are_gone(tmp_path, minio):
    minio = replace(minio, url=f"{minio.url}/groups")
    archive = Archive(open_bucket(minio))
    with ProcessCluster(tmp_path, 1, environment_of(minio)) as cluster:
        send_jobs(cluster, "jobs", {}, 10)
        work_off(cluster, "jobs", 300)
        wait_saved(cluster, archive)
        before_ms = archive.newest().time_ms
        ctl(cluster, "jobs workers cancel jobs:0:101 --yes")
        ctl(cluster, "topic alter jobs --config retention.ms=1000")
        wait_until("the thinning", lambda: values_of(cluster, "jobs") == DELAYED[::2])
        assert "retention has deleted 1 of the records" in ctl(cluster, f"backup restore --group workers --at {before_ms} --yes")
        with Client(parse_servers(cluster.bootstrap), 60) as client:
            assert share_groups.positions(client, "workers")["jobs", 0].lag == 2
