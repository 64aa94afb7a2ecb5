"""Today's nodes start on the data of each release, and offer all of its names."""

import json
import tarfile
from concurrent.futures import ThreadPoolExecutor
from importlib.util import find_spec
from itertools import pairwise
from operator import itemgetter
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, ConfigResource
from kombu import Queue

from broker.metadata.levels import FEATURE_LEVEL, RELEASES
from tests.integration.support.clients import ADMIN, make_topic, settle_leaders
from tests.releases import additions, additions_0_4, additions_0_5, additions_0_6, additions_0_7, additions_0_8, celery_tasks, names, stored
from tests.support.processes import ROOT, ProcessCluster, wait_until
from tests.support.wire import Wire

pytestmark = [pytest.mark.slow, pytest.mark.cluster]
HERE = Path(__file__).parent
FORMAT_1 = "3d34bdca"
WITH_BUCKET = {"a70bd6ae": "0.3.0", "635cd293": "0.4.0", "07f031b9": "0.5.0", "21ceac7d": "0.6.0", "b3533404": "0.7.0", "df90de10": "0.8.0"}
SINCE_0_8 = ["df90de10"]
SINCE_0_7 = ["b3533404", *SINCE_0_8]
SINCE_0_6 = ["21ceac7d", *SINCE_0_7]
SINCE_0_5 = ["07f031b9", *SINCE_0_6]
SINCE_0_4 = ["635cd293", *SINCE_0_5]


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
    cluster = ProcessCluster(folder, environment={**stored.ENVIRONMENT, **remote, "CHRONIK_KAFKA__LOG_RETENTION_CHECK_INTERVAL_MS": "100"})
    if release in SINCE_0_5:
        additions_0_5.add_registry(cluster)
    with cluster:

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
    assert ("chronik config unset topic orders retention.ms" in cluster.log_tails(10_000)) == (release == FORMAT_1)


def test_the_cluster_keeps_its_level_and_its_bucket(cluster, release):
    status = json.loads(additions.ctl(cluster, "upgrade status --format json"))
    version = WITH_BUCKET.get(release, "0.2.0")
    has_newest_formats = version == RELEASES[FEATURE_LEVEL]
    assert (status["finalized"], status["can_go_back_to"]) == ((True, None) if has_newest_formats else (False, version))
    if release in WITH_BUCKET:
        assert additions.local_start_offset(cluster) >= additions.TIERED_MIN
        additions.wait_saved(cluster)
        assert "problems: 0" in additions.ctl(cluster, "remote verify")


def check_kept_backups(cluster):
    assert additions_0_4.values_of(cluster, "drafts-before") == additions_0_4.DRAFTS[:1]
    additions.ctl(cluster, "backup restore drafts")
    assert additions_0_4.values_of(cluster, "drafts") == additions_0_4.DRAFTS


def check_celery(cluster):
    """A consumer gets only the tasks that waited, and a caller finds the stored binding."""
    with celery_tasks.app_of(cluster.bootstrap) as app, app.connection() as connection:
        app.send_task("shop.work", ["new"], task_id="third")
        app.send_task("shop.encode", ["new"], exchange="media", routing_key="video.small", task_id="fourth")
        messages = celery_tasks.take(connection, celery_tasks.TASKS, 2) + celery_tasks.take(connection, Queue("videos"), 2)
    assert sorted((one.headers["task"], one.headers["id"], *one.payload[:2]) for one in messages) == [
        ("shop.encode", "fourth", ["new"], {}),
        ("shop.encode", "second", ["old"], {}),
        ("shop.work", "first", ["waiting"], {"price": "12 €"}),
        ("shop.work", "third", ["new"], {}),
    ]
    assert [json.loads(value)[0] for value in additions_0_4.values_of(cluster, "dlq.celery.workers")] == [["dead"]]


def test_what_0_4_added_is_whole(cluster, release):
    has_additions = release in SINCE_0_4
    assert (cluster.nodes[2].directory / "data" / "wal").is_symlink() == has_additions
    if has_additions:
        additions.ctl(cluster, "wait-sync")
        assert not list(cluster.nodes[2].directory.glob("disk/wal/@quarantine/*"))
        check_kept_backups(cluster)
        check_celery(cluster)


def finish_outbox(shop):
    """The recorded tables are SQLite's. Those of PostgreSQL must be the ones that tests/integration/jobs/topics/outbox works with."""
    assert shop.run("chronik outbox sql").startswith((shop.folder / "postgresql.sql").read_text())  # later releases only append updates
    assert shop.execute("select topic from chronik_outbox_plan where topic != '(cluster)'") == [("receipts",)]
    with shop.relaying() as metrics_url:
        shop.wait_relayed()
        assert shop.outbox_names(metrics_url) >= set(lines_of(shop.folder / "outbox.names"))
        shop.execute("update chronik_outbox set headers = null where headers = 'no JSON'")
        shop.run("chronik outbox retry")
        shop.wait_relayed()


def check_topics(cluster, shop, receipts):
    """A handler gets only the values that waited, in their order. The same type registers no new schema."""
    settings = json.loads(additions.ctl(cluster, "config show group packing --format json"))
    assert {one["name"]: one["value"] for one in settings}["share.key.order.enable"] == "true"
    found = shop.step("resume")
    assert found["handled"] == ["first", "second", "new"]
    assert found["sales"] == [
        ["dead", "ada", "web"],
        ["done", "ada", "web"],
        ["delayed", "7", None],
        ["first", "ada", None],
        ["second", "ada", None],
        ["new", "ada", None],
    ]
    assert found["dlq.packing"] == [["dead", "ada", "web"]]
    assert "out of stock" in found["reasons"][0]
    assert found["invoices"] == [["old", None, None], ["new", None, None]]
    assert found["receipts"] == receipts
    assert shop.ask_registry("/subjects/invoices-value/versions") == [1]
    assert additions_0_4.values_of(cluster, "memos") == additions_0_5.MEMOS[:1]
    assert additions_0_4.values_of(cluster, "memos-replaced") == additions_0_5.MEMOS


def check_position_and_export(shop):
    from deltalake import DeltaTable

    assert shop.step("read_on") == ["delayed", "first", "second", "new"]
    assert shop.export().keys() >= json.loads((shop.folder / "export.json").read_text()).keys()
    table = DeltaTable(shop.folder / "lake").to_pyarrow_table(engine="datafusion")
    rows = sorted(table.to_pylist(), key=itemgetter("_offset"))
    assert [row["name"] for row in rows] == ["dead", "done", "delayed", "first", "second", "new"]
    values = itemgetter("amount", "time", "customer", "signature", "note", "_error")
    assert values(rows[-1]) == values(rows[0])


def test_what_0_5_added_is_whole(cluster, release):
    folder = cluster.nodes[1].directory.parent / "shop"
    assert folder.is_dir() == (release in SINCE_0_5)
    if release in SINCE_0_5:
        shop = additions_0_5.Shop(cluster, ROOT, folder)
        finish_outbox(shop)
        receipts = [["sent", "ada", "web"], ["waiting", "ada", "web"], ["refused", "bob", None], ["held", "bob", "web"]]
        check_topics(cluster, shop, receipts)
        check_position_and_export(shop)


def described(cluster, group):
    return json.loads(additions.ctl(cluster, f"group describe {group} --format json"))


def wait_counted(cluster, group, **counts):
    def counted():
        assert described(cluster, group)["partitions"][0]["jobs"].items() >= counts.items()
        return True

    wait_until(f"the counts of {group}", counted)


def listed(cluster, state):
    jobs = json.loads(additions.ctl(cluster, f"jobs shipping --{state} --format json"))["jobs"]
    return sorted((one["key"], one["attempt"], one["exception"]) for one in jobs)


def check_jobs(cluster, warehouse):
    """Closed letters and cancelled jobs stay so. Each unfinished job runs once, and the ids of handled values still count."""
    assert listed(cluster, "dead") == [(key, 1, "chronik.Reject: no such address") for key in ("foreign", "open")]
    assert listed(cluster, "retrying") == [("retrying", 2, "ConnectionError: the carrier is down")]
    assert listed(cluster, "delayed") == [("delayed", 1, None)]
    assert listed(cluster, "waiting") == [("resent-later", 1, None)]
    wait_counted(cluster, "shipping", dead=5, cancelled=1, lost=0)
    assert warehouse.job_names() | warehouse.worker_names() >= set(lines_of(warehouse.folder / "names"))
    additions.ctl(cluster, "jobs shipping resend --yes")
    additions.ctl(cluster, "jobs shipping run-now --yes")
    warehouse.step("send_parcel_with_id")
    assert sorted(warehouse.step("handle", "ship", "6")) == [
        ["chosen", 1, False],
        ["delayed", 1, True],
        ["foreign", 1, False],
        ["open", 1, False],
        ["resent-later", 1, False],
        ["retrying", 2, False],
    ]
    wait_until("all jobs to be finished", lambda: described(cluster, "shipping")["lag"] == 0)
    assert listed(cluster, "dead") == []


def check_limits(cluster, warehouse):
    settings = {one["name"]: one["value"] for one in json.loads(additions.ctl(cluster, "config show group couriers --format json"))}
    assert settings["share.rate.limit"] == "deliveries:1/d"
    assert settings["share.rate.limit.declared"].startswith("deliveries:100/s")
    assert settings["share.key.concurrency.declared"].startswith("deliveries:2")
    with ThreadPoolExecutor() as pool:
        delivered = pool.submit(warehouse.step, "handle", "deliver", "2")
        wait_until("the operator's rate", lambda: "rate_limit" in json.dumps(described(cluster, "couriers")["waiting"]))
        additions.ctl(cluster, "config unset group couriers share.rate.limit")
        assert sorted(delivered.result()) == ["second", "third"]
    wait_until("the pause", lambda: described(cluster, "printing")["paused_topics"])
    additions.ctl(cluster, "group resume printing")
    assert warehouse.step("handle", "print_label", "1") == ["box:4"]
    wait_counted(cluster, "printing", replaced=2)


def check_schedules(cluster, warehouse):
    """An unfinished run is repeated, and a finished one is not. A state that is neither a run nor a success would set the rule anew."""
    recorded = json.loads((warehouse.folder / "schedules.json").read_text())
    repeated, late, *_ = warehouse.step("handle", "count_stock", "2")
    assert repeated == recorded["stock"][-1]["run"]["due_s"] < late
    assert warehouse.step("handle", "report", "1")[0] > recorded["report"][-1]["run"]["due_s"]
    for name, before in recorded.items():
        states = additions_0_6.schedule_states(cluster, name)
        assert states[: len(before)] == before
        for earlier, state in pairwise(states[len(before) - 1 :]):
            is_run = state["run"]["offset"] == state["offset"]
            is_success = state["succeeded_s"] > 0 and state["next_s"] == earlier["next_s"]
            assert state["rule"] == earlier["rule"] and (is_run or is_success)


def check_kept_records(cluster):
    """A backup may also have finished jobs from before the thinning."""
    for topic in additions_0_6.THINNED_TOPICS:
        assert set(additions_0_6.offsets_and_values(cluster, topic)) >= set(additions_0_6.KEPT_REMINDERS)
    assert [one["lag"] for one in described(cluster, "reminding")["partitions"]] == [2, 2]
    assert additions_0_6.offsets_and_values(cluster, "notes") == additions_0_6.KEPT_NOTES


def test_what_0_6_added_is_whole(cluster, release):
    folder = cluster.nodes[1].directory.parent / "warehouse"
    assert folder.is_dir() == (release in SINCE_0_6)
    if release in SINCE_0_6:
        warehouse = additions_0_6.Warehouse(cluster, ROOT, folder)
        for topic in additions_0_6.THINNED_TOPICS:
            assert additions_0_6.offsets_and_values(cluster, topic) == additions_0_6.KEPT_REMINDERS
        check_kept_records(cluster)
        check_jobs(cluster, warehouse)
        check_limits(cluster, warehouse)
        check_schedules(cluster, warehouse)


def check_positions(cluster, depot):
    """The replay runs its one job. The delayed job before it and the open letter stay, and finished jobs do not run again."""
    settings = {one["name"]: one["value"] for one in json.loads(additions.ctl(cluster, "config show group loading --format json"))}
    assert settings["share.keep.failed.enable"] == "true"
    assert settings["share.rate.limit.declared"].startswith("pallets:1000/d")
    assert "50" in settings["share.rate.limit.declared"]
    assert [depot.keys(state) for state in ("delayed", "dead", "waiting")] == [["delayed"], ["broken-open"], ["replayed"]]
    additions.ctl(cluster, "jobs loading run-now --yes")
    assert sorted(depot.step("handle", "2")) == [["delayed", False], ["replayed", False]]
    wait_until("all jobs to be finished", lambda: described(cluster, "loading")["lag"] == 0)


def test_what_0_7_added_is_whole(cluster, release):
    folder = cluster.nodes[1].directory.parent / "depot"
    assert folder.is_dir() == (release in SINCE_0_7)
    if release in SINCE_0_7:
        check_positions(cluster, additions_0_7.Depot(cluster, ROOT, folder))


def test_what_0_8_added_is_whole(cluster, release):
    """The started task does not run again. Its worker is gone, so it becomes a dead letter beside the failed one."""
    folder = cluster.nodes[1].directory.parent / "workshop"
    assert folder.is_dir() == (release in SINCE_0_8)
    if release in SINCE_0_8:
        workshop = additions_0_8.Workshop(cluster, ROOT, folder)
        wait_until("the dead letter of the started task", lambda: len(workshop.jobs("dead")) == 2)
        assert sorted(one["exception"].partition(":")[0] for one in workshop.jobs("dead")) == ["ValueError in workshop.fail", "WorkerLost"]
        assert workshop.jobs("waiting") == []


@pytest.mark.parametrize("saved_by", WITH_BUCKET)
def test_a_new_node_restores_the_backup(saved_by, tmp_path):
    recorded = unpacked(saved_by, tmp_path / "recorded")
    remote = additions.environment(recorded)
    cluster = ProcessCluster(tmp_path / "new", 1, {**stored.ENVIRONMENT, **remote})
    cluster.nodes[1].flags = ["--restore-from", remote["CHRONIK_REMOTE_URL"], "--take-over"]
    if saved_by in SINCE_0_5:
        additions_0_5.add_registry(cluster)
    with cluster:
        assert "Complete up to" in cluster.nodes[1].log.read_text()
        assert stored.read(cluster) == lines_of(recorded / "content")
        assert additions.read(cluster) == lines_of(recorded / "additions")
        assert additions.local_start_offset(cluster) >= additions.TIERED_MIN
        if saved_by in SINCE_0_4:
            check_kept_backups(cluster)
            check_celery(cluster)
        if saved_by in SINCE_0_5:
            shop = additions_0_5.Shop(cluster, ROOT, recorded / "shop")
            check_topics(cluster, shop, receipts=[["sent", "ada", "web"]])
        if saved_by in SINCE_0_6:
            check_kept_records(cluster)
            check_jobs(cluster, additions_0_6.Warehouse(cluster, ROOT, recorded / "warehouse"))
        if saved_by in SINCE_0_7:
            check_positions(cluster, additions_0_7.Depot(cluster, ROOT, recorded / "depot"))
        assert cluster.surprises() == []


@pytest.fixture(scope="module")
def offered_without_a_cluster(tmp_path_factory):
    return names.declared(ROOT) | names.supervised(ROOT, tmp_path_factory.mktemp("supervisor"))


def test_all_names_are_still_offered(cluster, release, offered_without_a_cluster):
    missing = set((HERE / f"{release}.names").read_text().splitlines()) - offered_without_a_cluster
    if not find_spec("taskiq"):  # it does not run on the newest Python
        missing = {name for name in missing if not name.startswith("python chronik.taskiq")}

    def complete():
        """Some fields and metrics appear with the first round of periodic work."""
        missing.difference_update(names.served(cluster))
        if missing and all(name.startswith("output of") for name in missing):
            missing.difference_update(names.printed(ROOT, cluster))
        assert not missing, "\n".join(sorted(missing))
        return True

    wait_until("all names of the release", complete)
