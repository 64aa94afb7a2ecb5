"""An operator meets the problems of a bucket on real nodes, follows the advice of each, and sees it end."""

import json
import shutil
import time

import pytest

from broker.backup.archive import Archive
from broker.remote.bucket import open_bucket
from tests.integration.support.buckets import GROUPS, OFTEN, TIERED, VALUES, environment_of, restoring, wait_saved, wait_tier
from tests.integration.support.clients import consume, make_topic, produce, producer_of, reassign
from tests.integration.support.commands import ctl
from tests.support.object_store import ObjectStore
from tests.support.processes import ProcessCluster, wait_until

RELEASED = {**TIERED, "local.retention.bytes": "1"}


@pytest.fixture
def store(monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    with ObjectStore() as running:
        yield running


def problems(cluster):
    found = json.loads(cluster.nodes[1].get("/health")[1]).get("problems", ())
    return {one["code"]: f"{one['reason']}; {one['action']}" for one in found if one["code"].startswith("remote_")}


def wait_problem(cluster, code):
    wait_until(code, lambda: code in problems(cluster))
    return problems(cluster)


def wait_no_problem(cluster):
    wait_until("the end of all problems", lambda: not problems(cluster))


def wait_needed(cluster, *urls):
    def reported():
        rows = json.loads(cluster.nodes[1].get("/admin/remote")[1]).get("partitions")
        return rows and rows[0]["other_urls"] == list(urls)

    wait_until(f"the status to name {urls}", reported)


def tiered_names(store, prefix):
    return [name for name in list(store.objects) if name.startswith(f"{prefix}/topics/")]


def back_up(cluster, remote):
    wait_saved(cluster, Archive(open_bucket(remote)))


@pytest.mark.slow
def test_a_copy_of_the_bucket_is_enough_through_two_restores(tmp_path, store):
    store.object_lock = store.versioned = store.one_write_a_second = True
    original, copy, own, last = map(store.config, ("original", "copy", "own", "last"))
    with ProcessCluster(tmp_path / "old", 1, environment_of(original)) as old:
        make_topic(old, "ticks", replicas=1)
        make_topic(old, "clicks", replicas=1, settings=RELEASED)
        produce(producer_of(old), "clicks", VALUES[:400])
        wait_tier(old, "local_start_offset", 200)
        back_up(old, original)
    store.copy("original", "copy")

    with restoring(tmp_path / "second", 2, copy.url, environment_of(own)) as second:
        asked = len(store.requests)
        assert consume(second, "clicks", 400) == VALUES[:400]
        assert not [one for one in store.requests[asked:] if one.name.startswith("original/")]
        store.empty("original")
        for node in second.nodes.values():
            node.kill()
            node.flags = []
        second.start()
        reassign(second, "clicks", {0: [2]})
        second.wait_leader("clicks", node=2)
        assert consume(second, "clicks", 400) == VALUES[:400]
        produce(producer_of(second), "clicks", VALUES[400:800])
        wait_tier(second, "local_start_offset", 600)
        back_up(second, own)
        wait_needed(second, copy.url)
        assert f"{copy.url} has older tiered records" in ctl(second, "remote status clicks")

        store.copy("own", "last")
        without_bucket = {name: value for name, value in environment_of(last).items() if not name.endswith(("_URL", "_BACKUP_INTERVAL"))}
        with restoring(tmp_path / "third", 1, last.url, without_bucket) as third:
            assert consume(third, "clicks", 800) == VALUES[:800]
            wait_needed(third, copy.url, last.url)

        store.copy("copy/topics", "own/topics")
        wait_needed(second)
        store.empty("copy")
        assert "problems: 0" in ctl(second, "remote verify")
        assert second.surprises() == []

    store.empty("last")
    store.copy("own", "last")
    store.empty("own")
    replacing = restoring(tmp_path / "fourth", 1, last.url, without_bucket | {"CHRONIK_REMOTE_URL": last.url})
    replacing.nodes[1].flags.append("--take-over")
    with replacing as fourth:
        assert consume(fourth, "clicks", 800) == VALUES[:800]
        wait_needed(fourth)


@pytest.mark.long
def test_uploads_go_on_under_a_lock_and_each_problem_ends_with_its_cause(tmp_path, store):
    store.undeletable = ""
    environment = environment_of(store.config()) | {"CHRONIK_REMOTE_BACKUP_INTERVAL": "0"}
    with ProcessCluster(tmp_path / "first", 1, environment) as cluster:
        producer = producer_of(cluster)
        make_topic(cluster, "clicks", replicas=1, settings={**TIERED, "local.retention.ms": "1000"})
        producer.produce("clicks", VALUES[0], timestamp=int(time.time() * 1000) + 3_000_000)
        produce(producer, "clicks", VALUES[1:400])
        wait_tier(cluster, "local_start_offset", 200)

        store.fail(503, verb="write", name="topics/")
        produce(producer, "clicks", VALUES[400:600])
        assert "503 SlowDown" in wait_problem(cluster, "remote_failing")["remote_failing"]
        store.recover()
        wait_no_problem(cluster)

        ctl(cluster, "config set topic clicks retention.bytes=3000000")
        assert "AccessDenied" in wait_problem(cluster, "remote_not_deleted")["remote_not_deleted"]
        ctl(cluster, "config set topic clicks retention.bytes=-1")
        produce(producer, "clicks", VALUES[600:])
        wait_tier(cluster, "local_start_offset", 1000)
        assert list(problems(cluster)) == ["remote_not_deleted"]

        with ProcessCluster(tmp_path / "second", 1, environment) as stranger:
            make_topic(stranger, "clicks", replicas=1, settings=RELEASED)
            produce(producer_of(stranger), "clicks", VALUES[:300])
            (text,) = wait_problem(stranger, "remote_not_owner").values()
            assert "it belongs to cluster" in text and "remote take-over" not in text
            assert "another prefix" in ctl(stranger, "remote take-over --yes", code=1)
            stranger.nodes[1].terminate()
            stranger.nodes[1].environment["CHRONIK_REMOTE_URL"] = store.config("another").url
            stranger.start()
            wait_tier(stranger, "local_start_offset", 100)
            wait_no_problem(stranger)

        first = min(tiered_names(store, "prefix"))
        store.undeletable = None
        wait_no_problem(cluster)
        assert first not in store.objects

        ctl(cluster, "config set topic clicks remote.storage.enable=false cleanup.policy=compact")
        assert "compact,delete" in wait_problem(cluster, "remote_not_compacted")["remote_not_compacted"]
        ctl(cluster, "config set topic clicks cleanup.policy=compact,delete")
        ctl(cluster, "topic delete-records clicks --all --yes")
        wait_no_problem(cluster)
        assert cluster.surprises() == []


@pytest.mark.slow
def test_nothing_counts_as_uploaded_while_the_mount_is_lost(tmp_path):
    bucket = tmp_path / "bucket"
    with ProcessCluster(tmp_path, 1, {**GROUPS, **OFTEN, "CHRONIK_REMOTE_URL": f"file://{bucket}"}) as cluster:
        make_topic(cluster, "clicks", replicas=1, settings=RELEASED)
        produce(producer_of(cluster), "clicks", VALUES[:300])
        wait_tier(cluster, "local_start_offset", 100)
        cluster.nodes[1].kill()
        bucket.rename(tmp_path / "mounted")
        bucket.mkdir()
        cluster.start()
        produce(producer_of(cluster), "clicks", VALUES[300:700])
        assert "mount the directory again" in wait_problem(cluster, "remote_not_owner")["remote_not_owner"]
        assert not list(bucket.iterdir())

        (tmp_path / "mounted").rename(bucket)
        wait_tier(cluster, "local_start_offset", 500)
        wait_no_problem(cluster)
        assert consume(cluster, "clicks", 700) == VALUES[:700]

        wait_until("the last upload", lambda: not json.loads(cluster.nodes[1].get("/admin/remote")[1])["partitions"][0]["pending_bytes"])
        max((bucket / "owners").iterdir()).write_text("garbage")
        produce(producer_of(cluster), "clicks", VALUES[700:])
        assert "delete owners/, and run chronik remote take-over" in wait_problem(cluster, "remote_failing")["remote_failing"]
        shutil.rmtree(bucket / "owners")
        ctl(cluster, "remote take-over --yes")
        wait_tier(cluster, "local_start_offset", 1000)
        wait_no_problem(cluster)
        assert "problems: 0" in ctl(cluster, "remote verify")
