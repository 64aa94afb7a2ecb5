"""Today's nodes start on the data of each release, and offer all of its names."""

import json
import tarfile
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, ConfigResource

from tests.integration.support import ADMIN, make_topic, settle_leaders
from tests.processes import ROOT, ProcessCluster, wait_until
from tests.releases import additions, names, stored
from tests.wire import Wire

pytestmark = pytest.mark.cluster
HERE = Path(__file__).parent
FORMAT_1 = "3d34bdca"
WITH_BUCKET = ["a70bd6ae"]


@pytest.fixture(scope="module", params=[FORMAT_1, "c7e7c31e", "54cb00bf", *WITH_BUCKET])
def release(request):
    return request.param


def unpacked(release, folder):
    with tarfile.open(HERE / f"{release}.tar.xz") as archive:
        archive.extractall(folder, filter="data")
    return folder


def lines_of(path):
    return path.read_text().splitlines()


@pytest.fixture(scope="module")
def cluster(release, tmp_path_factory):
    """The recorded cluster on today's code, after retention has run and clients have written once more."""
    folder = unpacked(release, tmp_path_factory.mktemp(release))
    remote = additions.environment(folder) if release in WITH_BUCKET else {}
    with ProcessCluster(folder, environment={**stored.ENVIRONMENT, **remote, "CHRONIK_KAFKA__LOG_RETENTION_CHECK_INTERVAL_MS": "100"}) as cluster:

        def expired():
            with Wire(cluster.nodes[cluster.wait_leader("expiring")].kafka) as wire:
                return wire.earliest("expiring") == (0, 2 * len(stored.CODECS))

        wait_until("the retention that the user has set to act", expired)
        wait_until("the end of the conversion", lambda: not list(folder.glob("*/data/converted_topics")))
        settle_leaders(cluster)
        cluster.recorded, cluster.found = lines_of(folder / "content"), stored.read(cluster)
        if release in WITH_BUCKET:
            cluster.recorded += lines_of(folder / "additions")
            cluster.found += additions.read(cluster)
            additions.ctl(cluster, "remote take-over --yes")  # with other ports and directories, the nodes are a copy of the cluster
        stored.write(cluster, 2)
        yield cluster
        assert cluster.surprises() == []


def settings_of(cluster, topic):
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, **ADMIN})
    (answer,) = admin.describe_configs([ConfigResource("topic", topic)]).values()
    return {name: one.value for name, one in answer.result(60).items()}


def test_records_transactions_and_offsets_are_whole(cluster, release):
    assert len(cluster.recorded) == 31 + (additions.LINES if release in WITH_BUCKET else 0)
    assert cluster.found == cluster.recorded
    wait_until("the new records behind the old ones", lambda: len(stored.read(cluster)) == 47)


def test_old_topics_keep_their_records_and_new_ones_get_the_default(cluster, release):
    assert settings_of(cluster, "orders").items() >= {("retention.ms", "-1"), ("max.message.bytes", "2000000")}
    assert settings_of(cluster, "expiring")["retention.ms"] == "1000"
    assert settings_of(cluster, make_topic(cluster, "new"))["retention.ms"] == "604800000"
    assert ("kraft-ctl config unset topic orders retention.ms" in cluster.log_tails(10_000)) == (release == FORMAT_1)


def test_the_cluster_keeps_its_level_and_its_bucket(cluster, release):
    status = json.loads(additions.ctl(cluster, "upgrade status --format json"))
    assert not status["finalized"]
    assert status["can_go_back_to"] == ("0.3.0" if release in WITH_BUCKET else "0.2.0")
    if release in WITH_BUCKET:
        assert additions.local_start_offset(cluster) >= additions.TIERED_MIN
        additions.wait_saved(cluster)
        assert "problems: 0" in additions.ctl(cluster, "remote verify")


@pytest.mark.parametrize("saved_by", WITH_BUCKET)
def test_a_new_node_restores_the_backup(saved_by, tmp_path):
    recorded = unpacked(saved_by, tmp_path / "recorded")
    remote = additions.environment(recorded)
    cluster = ProcessCluster(tmp_path / "new", 1, {**stored.ENVIRONMENT, **remote})
    cluster.nodes[1].flags = ["--restore-from", remote["CHRONIK_REMOTE_URL"], "--take-over"]
    with cluster:
        assert "Complete up to" in cluster.nodes[1].log.read_text()
        assert stored.read(cluster) == lines_of(recorded / "content")
        assert additions.read(cluster) == lines_of(recorded / "additions")
        assert additions.local_start_offset(cluster) >= additions.TIERED_MIN
        assert cluster.surprises() == []


@pytest.fixture(scope="module")
def offered_without_a_cluster(tmp_path_factory):
    return names.declared(ROOT) | names.supervised(ROOT, tmp_path_factory.mktemp("supervisor"))


def test_all_names_are_still_offered(cluster, release, offered_without_a_cluster):
    missing = set((HERE / f"{release}.names").read_text().splitlines()) - offered_without_a_cluster

    def complete():
        """Some fields and metrics appear with the first round of periodic work."""
        missing.difference_update(names.served(cluster))
        if missing and all(name.startswith("output of") for name in missing):
            missing.difference_update(names.printed(ROOT, cluster))
        assert not missing, "\n".join(sorted(missing))
        return True

    wait_until("all names of the release", complete)
