"""`chronik backup list` and `backup now` on real nodes, and what they say when the bucket fails or is emptied."""

import json
import time

import pytest

from broker.backup.archive import Archive
from broker.remote.bucket import open_bucket
from tests.integration.support.buckets import TIERED, VALUES, environment_of, wait_tier
from tests.integration.support.clients import make_topic, produce, producer_of
from tests.integration.support.commands import ctl
from tests.support.object_store import ObjectStore
from tests.support.processes import ProcessCluster, wait_until
from tests.support.restored import restored

pytestmark = [pytest.mark.area("commands"), pytest.mark.slow]

RARELY = {"CHRONIK_REMOTE_BACKUP_INTERVAL": "1h", "CHRONIK_REMOTE_BACKUP_KEEP": "7d"}


def values_in(archive, time_ms, topic):
    found = restored(archive, archive.at(time_ms))
    return list(found.records[found.image.topics[topic].partitions[0].group_id].values())


def test_each_node_makes_and_lists_backups_and_says_why_none_is_made(tmp_path):
    with ObjectStore() as store, ProcessCluster(tmp_path, 2, environment_of(store.config("prefix")) | RARELY) as cluster:
        archive = Archive(open_bucket(store.config("prefix")))
        make_topic(cluster, "orders", replicas=1)
        made = []
        for node in cluster.nodes.values():
            produce(producer_of(cluster), "orders", [b"order"])
            asked_ms = time.time_ns() // 1_000_000
            made.append(json.loads(ctl(cluster, f"backup now --format json --admin 127.0.0.1:{node.admin}")))
            assert made[-1]["time_ms"] >= asked_ms
        ctl(cluster, "topic delete orders --yes")
        assert "is complete up to" in ctl(cluster, "backup now")
        assert [values_in(archive, one["time_ms"], "orders") for one in made] == [[b"order"], [b"order"] * 2]

        for node in cluster.nodes.values():
            listed = json.loads(ctl(cluster, f"backup list --format json --admin 127.0.0.1:{node.admin}"))
            requested = [(one["number"], one["time_ms"]) for one in listed["backups"] if one["requested"] and not one["before_takeover"]]
            assert requested[:2] == [(one["number"], one["time_ms"]) for one in made]
            assert (listed["keep_ms"], listed["note"]) == (7 * 86_400_000, "")
        assert ctl(cluster, "backup list").count("made on request") == 3

        store.fail(403, seconds=600, verb="write", name="backup/")
        assert "no backup has everything up to now" in ctl(cluster, "backup now --timeout 3", code=1)
        store.recover()
        ctl(cluster, "backup now")
        assert "complete up to" in ctl(cluster, "remote status")


def test_an_emptied_prefix_is_filled_again_and_lost_tiered_records_are_a_problem_until_they_are_deleted(tmp_path):
    with ObjectStore() as store, ProcessCluster(tmp_path, 1, environment_of(store.config("prefix")) | RARELY) as cluster:
        archive = Archive(open_bucket(store.config("prefix")))
        make_topic(cluster, "orders", replicas=1)
        make_topic(cluster, "clicks", replicas=1, settings={**TIERED, "local.retention.bytes": "1"})
        produce(producer_of(cluster), "orders", [b"order"])
        produce(producer_of(cluster), "clicks", VALUES[:300])
        wait_tier(cluster, "local_start_offset", 100)
        ctl(cluster, "backup now")

        store.empty("prefix")
        assert "of clicks-0 is lost" in ctl(cluster, "backup now", code=1)
        assert "Backup: damaged; no restore is whole" in ctl(cluster, "remote status", code=1)
        assert "of clicks-0 is lost" in ctl(cluster, "backup list")
        wait_until("the problem", lambda: "backup_behind" in cluster.nodes[1].get("/health")[1])

        ctl(cluster, "topic delete clicks --yes")
        made = json.loads(ctl(cluster, "backup now --format json"))
        assert values_in(archive, made["time_ms"], "orders") == [b"order"]
        assert "complete up to" in ctl(cluster, "remote status")
        wait_until("the end of the problem", lambda: "backup_behind" not in cluster.nodes[1].get("/health")[1])
