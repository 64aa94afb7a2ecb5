"""A task without `acks_late` is known until it ends. It never runs twice, and is a dead letter if its worker dies."""

import os
import signal
import time
from collections import Counter
from importlib.util import find_spec

import psutil
import pytest

from broker.shares.state.attempts import ORPHAN_MS
from chronik._jobs.settings import KEEPS_FAILED
from tests.integration.jobs.celery.shop.workers import PATIENCE_S, Shop

pytestmark = pytest.mark.slow
ALONE = ("--concurrency", "1", "--without-mingle", "--without-gossip", "--heartbeat-interval", "1")
POOLS = ["prefork", "threads", "solo", *(["gevent"] if find_spec("gevent") else [])]
LOCK_S = 3
SHORT_LOCKS = {"group.share.record.lock.duration.ms": 1000 * LOCK_S, "group.share.min.record.lock.duration.ms": 1000}
LOST_PROCESS = "billiard.exceptions.WorkerLostError in once"


def start_one_task_in_each(shop, pools):
    """Each pool has a queue, a worker and a task of its name. The file `go` ends the tasks."""
    for pool in pools:
        shop.send("once", pool, 0, str(shop.folder / "go"), task_id=pool, queue=pool)
        shop.start(pool, pool, "--queues", pool, *ALONE)
    shop.wait(lambda: shop.counts("start").keys() >= set(pools))
    shop.wait(lambda: shop.begun() == dict.fromkeys(pools, True))


def kinds(letters):
    return {name: exception.partition(":")[0] for name, exception in letters.items()}


def test_the_task_of_a_killed_worker_is_a_dead_letter_and_can_be_resent(kafka, tmp_path):
    with Shop(kafka, tmp_path) as shop:
        start_one_task_in_each(shop, POOLS)
        shop.send("once", "next", task_id="next", queue="prefork")
        shop.wait(lambda: shop.begun().get("next") is False)
        for pool in POOLS:
            shop.kill(pool)
        shop.start("heir", "threads", "--queues", ",".join(POOLS), *ALONE)
        shop.wait(lambda: kinds(shop.open_letters()) == dict.fromkeys(POOLS, "WorkerLost"))
        shop.wait_until_done()
        assert shop.counts("start") == Counter([*POOLS, "next"])

        (tmp_path / "go").touch()
        assert shop.act("resend").changed == len(POOLS)
        shop.wait(lambda: shop.counts("end") == Counter([*POOLS, "next"]))


def test_a_running_task_leaves_its_place_to_the_next_and_late_ones_are_told_apart_too(kafka, tmp_path):
    with Shop(kafka, tmp_path, worker_prefetch_multiplier=1) as shop:
        for name, task in {"early": "once", "late": "work", "last": "once"}.items():
            shop.send(task, name, 0, str(tmp_path / name), task_id=name)
        shop.start("one", "prefork", *ALONE)
        shop.wait(lambda: shop.counts("start") and shop.begun() == {"early": True, "late": False})
        (tmp_path / "early").touch()
        shop.wait(lambda: shop.begun() == {"late": True})
        assert shop.jobs() == {"late": "running", "last": "waiting"}


@pytest.mark.parametrize("death", ["killed process", "stopped process group", "cold shutdown"])
def test_a_task_whose_process_ends_is_a_dead_letter(kafka, tmp_path, death):
    with Shop(kafka, tmp_path, worker_lost_wait=0.1) as shop:
        start_one_task_in_each(shop, ["prefork"])
        worker = shop.workers["prefork"]
        if death == "killed process":
            for child in psutil.Process(worker.pid).children():
                child.kill()
        elif death == "stopped process group":
            os.killpg(worker.pid, signal.SIGTERM)
        else:
            worker.send_signal(signal.SIGQUIT)
        shop.wait(lambda: shop.open_letters())
        assert kinds(shop.open_letters()) == {"prefork": LOST_PROCESS}
        assert shop.counts("start") == {"prefork": 1}


@pytest.mark.parametrize("pool", POOLS[1:])
def test_after_a_cold_shutdown_a_task_has_either_ended_or_a_letter(kafka, tmp_path, pool):
    with Shop(kafka, tmp_path) as shop:
        start_one_task_in_each(shop, [pool])
        shop.workers[pool].send_signal(signal.SIGQUIT)
        shop.wait(lambda: "Ctrl+C again" in shop.log(pool) or "Cold shutdown" in shop.log(pool))
        (tmp_path / "go").touch()
        shop.workers[pool].wait(PATIENCE_S)
        shop.wait_until_done()
        assert len(shop.counts("end")) + len(shop.open_letters()) == 1


def test_a_warm_shutdown_makes_no_letter(kafka, tmp_path):
    with Shop(kafka, tmp_path) as shop:
        start_one_task_in_each(shop, POOLS)
        for pool in POOLS:
            shop.workers[pool].terminate()
        shop.wait(lambda: all("Warm shutdown" in shop.log(pool) for pool in POOLS))
        (tmp_path / "go").touch()
        assert [shop.workers[pool].wait(PATIENCE_S) for pool in POOLS] == [0] * len(POOLS)
        assert (shop.jobs(), shop.counts("end")) == ({}, Counter(POOLS))


@pytest.mark.parametrize("pool", ["prefork", *POOLS[3:]])
def test_a_terminated_or_cancelled_task_makes_no_letter(kafka, tmp_path, pool):
    with Shop(kafka, tmp_path, worker_lost_wait=0.1) as shop:
        start_one_task_in_each(shop, [pool])
        shop.app.control.revoke(pool, terminate=True)
        shop.wait(lambda: not shop.jobs())
        shop.send("once", "cancelled", 0, str(tmp_path / "go"), task_id="cancelled", queue=pool)
        shop.wait(lambda: shop.begun() == {"cancelled": True})
        assert shop.act("cancel").running == 1
        shop.wait(lambda: shop.counts("lost")["cancelled"])
        (tmp_path / "go").touch()
        shop.wait(lambda: shop.counts("end")["cancelled"])
        assert shop.stop(pool) == 0
        assert (shop.jobs(), shop.counts("revoked")) == ({}, {pool: 1})


@pytest.mark.chronik(settings=SHORT_LOCKS)
def test_changes_of_leader_and_a_long_outage_neither_repeat_a_task_nor_make_a_letter(kafka_cluster, tmp_path):
    pools = ["prefork", "solo"]
    with Shop(kafka_cluster, tmp_path) as shop:
        start_one_task_in_each(shop, pools)
        shop.start("idle", "threads", "--queues", ",".join(pools), *ALONE)
        shop.wait_until_ready("idle")
        kafka_cluster.drop_connections()
        kafka_cluster.restart(kafka_cluster.kill(leader_of=(f"{shop.namespace}.prefork", 0)))
        for node in (1, 2, 3):
            kafka_cluster.kill(node)
        (tmp_path / "go").touch()
        shop.wait(lambda: shop.counts("end") == Counter(pools))
        time.sleep(LOCK_S + ORPHAN_MS / 1000)
        kafka_cluster.restart()
        shop.wait_until_done()
        assert (shop.counts("start"), shop.dead_letters()) == (Counter(pools), [])


@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_a_worker_that_cannot_reach_the_leader_gives_back_what_it_has_fetched(kafka, tmp_path, pool):
    """Another worker may get these tasks meanwhile, so each could run twice."""
    with Shop(kafka, tmp_path) as shop:
        start_one_task_in_each(shop, [pool])
        shop.send("once", "fetched", task_id="fetched", queue=pool)
        shop.wait(lambda: shop.begun().get("fetched") is False)
        with kafka.fail("ShareAcknowledge", "NOT_LEADER_OR_FOLLOWER") as fault:
            shop.wait(lambda: fault.hits > 1)
            (tmp_path / "go").touch()
            shop.wait(lambda: "[fetched] is left to another worker" in shop.log(pool))
        shop.wait_until_done()
        assert (shop.counts("end"), shop.dead_letters()) == ({pool: 1, "fetched": 1}, [])


def test_a_worker_that_was_taken_for_dead_discards_the_letters_of_its_tasks_when_they_end(kafka, tmp_path):
    with Shop(kafka, tmp_path) as shop:
        kafka.configure_group(shop.group, {KEEPS_FAILED: "true"})
        shop.send("once", "good", 0, str(tmp_path / "go"), task_id="good")
        shop.send("wait_and_fail", "bad", str(tmp_path / "go"), task_id="bad")
        shop.start("one", "prefork", *ALONE, "--concurrency", "2")
        shop.wait(lambda: len(shop.counts("start")) == 2 and shop.begun() == {"good": True, "bad": True})
        shop.workers["one"].send_signal(signal.SIGSTOP)
        kafka.drop_connections()
        shop.wait(lambda: kinds(shop.open_letters()) == {"good": "WorkerLost", "bad": "WorkerLost"})
        shop.workers["one"].send_signal(signal.SIGCONT)
        (tmp_path / "go").touch()
        shop.wait(lambda: kinds(shop.open_letters()) == {"bad": "KeyError in wait_and_fail"})
        assert shop.counts("start") == {"good": 1, "bad": 1}


@pytest.mark.chronik(users={"operator": "secret", "worker": "secret"}, acls=True)
@pytest.mark.parametrize("may_read", [True, False])
def test_a_worker_that_may_not_read_the_letters_logs_the_command_that_discards_one(kafka, tmp_path, may_read):
    with Shop(kafka, tmp_path, "worker") as shop:
        kafka.allow("worker", "Create", "Write", "Read", "alter_configs", topic=f"{shop.namespace}.", prefix=True)
        kafka.allow("worker", "Create", "Read" if may_read else "Describe", topic=f"dlq.{shop.group}")
        kafka.allow("worker", "Read", "alter_configs", group=shop.group)
        kafka.allow("operator", "Read", group=shop.group)
        kafka.allow("operator", "Read", topic=f"dlq.{shop.group}")
        kafka.allow("operator", "Read", topic=f"{shop.namespace}.threads")
        start_one_task_in_each(shop, ["threads"])
        shop.workers["threads"].send_signal(signal.SIGSTOP)
        kafka.drop_connections()
        shop.wait(shop.open_letters)
        shop.workers["threads"].send_signal(signal.SIGCONT)
        (tmp_path / "go").touch()
        advice = f"chronik jobs {shop.group} discard {shop.namespace}.threads:0:0"
        shop.wait(lambda: not shop.open_letters() or advice in shop.log("threads"))
        assert bool(shop.open_letters()) != may_read
