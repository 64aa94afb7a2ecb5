"""Delayed jobs and open letters stay while 0.6.0 and this version share a cluster, a backup or a mirror."""

import pytest

import chronik
from tests.integration.backup.test_topic_restore import restore, save, with_bucket
from tests.integration.jobs.test_queue_positions import KEEP, Queue, counts, data, lags_of
from tests.integration.support.buckets import GROUPS, OFTEN, restoring
from tests.integration.support.commands import ctl
from tests.integration.support.nodes import in_sync
from tests.integration.support.older import RELEASE_0_6, older_version
from tests.support.processes import wait_until

pytestmark = [pytest.mark.area("jobs", "backup"), pytest.mark.long, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    return older_version(tmp_path_factory.mktemp("older"), RELEASE_0_6)


def running(program, directory, nodes=1):
    cluster = with_bucket(directory, nodes)
    for node in cluster.nodes.values():
        node.program = program
    return cluster


def switch(cluster, numbers, program):
    for number in numbers:
        wait_until("all replicas to be in sync", lambda: in_sync(cluster))
        node = cluster.nodes[number]
        assert node.terminate() == 0
        node.program = program
        node.start()
        node.wait_ready()
    wait_until("all replicas to be in sync", lambda: in_sync(cluster))


def used_queue(cluster, name):
    """It has two delayed jobs, a finished one, a closed letter and an open one."""
    queue = Queue(cluster, name).create()
    queue.work("a", "bad1", "bad2")
    queue.discard("bad1")
    return queue


def check_whole(queue):
    assert (queue.work("next"), queue.states(), queue.letters()) == (["next"], {"delayed": 2}, ["bad2"])


@pytest.mark.parametrize("upgraded", [[2], [1, 2, 3]], ids=len)
def test_a_cluster_goes_back_after_a_reset_a_deletion_and_restores(released, tmp_path, upgraded):
    with running(released, tmp_path, 3) as cluster:
        replayed, _, restored = (used_queue(cluster, name) for name in ("replayed", "deleted", "restored"))
        at_ms = save(cluster)
        switch(cluster, upgraded, chronik.program())

        assert counts(data(cluster, "group reset replayed --to-offset 2"), "kept_jobs") == (3, 2, 0)
        assert "1 open dead letter" in ctl(cluster, "group delete deleted --yes")
        restored.work("b")
        is_mixed = len(upgraded) < len(cluster.nodes)  # a restore by the last release opens closed letters
        preview = ctl(
            cluster, f"backup restore dlq.restored --at {at_ms} {KEEP} --dry-run", admin=f"{cluster.nodes[2].host}:{cluster.nodes[2].admin}"
        )
        assert ("closed dead letters may be open again" in preview) == is_mixed
        for topic in ("restored", "dlq.restored"):
            restore(cluster, f"{topic} --at {at_ms} {KEEP} --yes")
            ctl(cluster, f"topic delete {topic}-replaced --yes")

        switch(cluster, upgraded, released)
        assert (replayed.work(), replayed.states()) == (["a", "bad1", "bad2"], {})
        assert "deleted" not in ctl(cluster, "group list")
        assert (restored.work("next"), restored.states()) == (["next"], {"delayed": 2})
        assert restored.letters() == ["bad2"] or (is_mixed and restored.letters() == ["bad1", "bad2"])
        assert not cluster.surprises()


def test_a_backup_of_the_last_release_is_restored(released, tmp_path):
    with running(released, tmp_path / "old") as old:
        used_queue(old, "saved")
        at_ms = save(old)
        switch(old, [1], chronik.program())
        ctl(old, "upgrade finalize --yes")
        for topic in ("saved", "dlq.saved"):
            ctl(old, f"topic delete {topic} --yes")
            restore(old, f"{topic} --at {at_ms}")
        check_whole(Queue(old, "saved"))
        assert not old.surprises()


def test_a_cluster_is_restored_from_a_backup_of_the_last_release(released, tmp_path):
    with running(released, tmp_path / "old") as old:
        used_queue(old, "saved")
        save(old)
    with restoring(tmp_path / "new", 1, f"file://{tmp_path}/old/bucket", GROUPS | OFTEN) as new:
        check_whole(Queue(new, "saved"))
        assert not new.surprises()


@pytest.mark.parametrize("older", ["source", "target"])
def test_a_mirror_between_the_versions_loses_no_job(released, tmp_path, older):
    programs = {"source": chronik.program(), "target": chronik.program(), older: released}
    with running(programs["source"], tmp_path / "source") as source, running(programs["target"], tmp_path / "target") as target:
        used_queue(source, "moved")
        ctl(target, f"mirror create old --from {source.bootstrap} --topics moved,dlq.moved")
        wait_until("the copy of the position", lambda: lags_of(target, "moved") == [5])
        answer = ctl(target, "mirror promote old --quiet-for 1ms --yes --timeout 60")
        if older == "source":
            assert "up to 3 jobs of group moved will run again" in answer and "up to 2 closed dead letters" in answer
        queue = Queue(target, "moved")
        assert queue.letters() == ["bad1", "bad2"]
        assert (queue.work("next"), queue.states()) == (["a", "bad1", "bad2", "next"], {"delayed": 2})
        assert not source.surprises() and not target.surprises()
