"""Failed tasks of Celery are counted or kept, and cancelled or revoked ones do not begin."""

from collections import Counter
from importlib.util import find_spec

import pytest

from chronik._jobs.settings import KEEPS_FAILED
from tests.integration.jobs.celery.shop.workers import PATIENCE_S, Shop

pytestmark = pytest.mark.slow
ALONE = ("--without-mingle", "--without-gossip", "--heartbeat-interval", "1")
POOLS = ["prefork", "threads", "solo", *(["gevent"] if find_spec("gevent") else [])]
REJECT = "celery.exceptions.Reject"
LOST_EARLY = "billiard.exceptions.WorkerLostError in bad.early"


def shop_with_results(kafka, folder, **settings):
    (folder / "results").mkdir()
    return Shop(kafka, folder, result_backend=f"file://{folder}/results", worker_lost_wait=0.1, **settings)


def send_failing(shop, pool):
    """Returns the exception of each task that fails, by its id."""
    ways = {"key": "KeyError in {}", "retried": "TimeoutError in {}", "expected": None, "ignore": None}
    ways |= dict.fromkeys(("order 17 is unpaid", "order 18 is unpaid"), REJECT + " in {}: order * is unpaid")
    ways["order is empty"] = REJECT + " in {}: order is empty"
    if pool in ("prefork", "gevent"):
        ways["limit"] = "billiard.exceptions.TimeLimitExceeded in {}"
    if pool == "prefork":
        ways["kill"] = "billiard.exceptions.WorkerLostError in {}"
    failing = {}
    for task in ("bad.late", "bad.early"):
        for how, exception in ways.items():
            name = f"{task} {how}".replace(".", " ")
            shop.send(task, name, how, task_id=name, time_limit=0.5 if how == "limit" else None)
            if exception:
                failing[name] = exception.format(task)
    return failing


@pytest.mark.parametrize("pool", POOLS)
def test_failed_tasks_are_counted_by_name_and_exception_and_do_not_run_again(kafka, tmp_path, pool):
    with shop_with_results(kafka, tmp_path) as shop:
        kafka.configure_group(shop.group, {KEEPS_FAILED: "false"})
        failing = send_failing(shop, pool)
        shop.start("one", pool, "--concurrency", "2", *ALONE)
        dead = Counter(exception for exception in failing.values() if exception.startswith((f"{REJECT} in bad.late", LOST_EARLY)))
        shop.wait(lambda: shop.counts("start").keys() >= failing.keys() and shop.summary().failed >= len(failing) - dead.total())
        shop.wait_until_done()
        shop.wait(lambda: shop.summary().states["dead"] == dead.total())

        summary = shop.summary()
        assert {one.exception: one.failed for one in summary.failures if one.failed} == Counter(failing.values()) - dead
        assert {one.exception: one.states["dead"] for one in summary.failures if one.states} == dead
        assert f"{shop.group} {KEEPS_FAILED}=true" in summary.advice
        assert all(count == 1 + name.endswith("retried") for name, count in shop.counts("start").items())
        lines = next(one for one in summary.failures if one.exception == "KeyError in bad.early").last_failed.reason.splitlines()
        assert lines[:3] == ["KeyError in bad.early: 'email'", "", "Traceback (most recent call last):"]
        assert lines[3].endswith("in bad_early")


def test_a_failed_task_is_finished_if_its_throws_is_one_class_or_none(kafka, tmp_path):
    with Shop(kafka, tmp_path) as shop:
        shop.send("throws.class", "declared", "expected")
        shop.send("throws.class", "other", "key")
        shop.send("throws.none", "undeclared", "expected")
        shop.start("one", "threads", *ALONE)
        shop.wait(lambda: len(shop.counts("start")) == 3)
        shop.wait_until_done()
        assert {one.exception for one in shop.summary().failures} == {"KeyError in throws.class", "PermissionError in throws.none"}
        assert shop.counts("start").total() == 3


@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_failed_tasks_that_are_kept_have_their_results_after_a_resend(kafka, tmp_path, pool):
    with shop_with_results(kafka, tmp_path) as shop:
        kafka.configure_group(shop.group, {KEEPS_FAILED: "true"})
        failing = send_failing(shop, pool)
        shop.send("unknown", task_id="unknown")
        shop.start("one", pool, "--concurrency", "2", *ALONE)
        shop.wait(lambda: shop.jobs() == dict.fromkeys([*failing, "unknown"], "dead"))
        summary = shop.summary()
        exceptions = Counter([*failing.values(), "celery.exceptions.NotRegistered in unknown"])
        assert {one.exception: one.states["dead"] for one in summary.failures} == exceptions
        assert (summary.failed, summary.advice) == (0, None)
        assert shop.app.AsyncResult("bad early key").state == "FAILURE"

        (tmp_path / "mended").touch()
        assert shop.act("resend").changed == len(failing) + 1
        shop.wait(lambda: all(shop.app.AsyncResult(name).successful() for name in failing))
        assert [shop.app.AsyncResult(name).get() for name in failing] == list(failing)
        assert shop.counts("end") == Counter(failing.keys())


def test_a_task_that_fails_during_a_warm_shutdown_is_kept(kafka, tmp_path):
    with Shop(kafka, tmp_path) as shop:
        kafka.configure_group(shop.group, {KEEPS_FAILED: "true"})
        shop.send("wait_and_fail", "last", str(tmp_path / "go"), task_id="last")
        shop.start("one", "prefork", "--concurrency", "1", *ALONE)
        shop.wait(lambda: shop.begun() == {"last": True})
        shop.workers["one"].terminate()
        shop.wait(lambda: "Warm shutdown" in shop.log("one"))
        (tmp_path / "go").touch()
        assert shop.workers["one"].wait(PATIENCE_S) == 0
        shop.wait(lambda: shop.jobs() == {"last": "dead"})


@pytest.mark.parametrize("pool", [*POOLS, "recycling", "spawning"])
def test_a_cancelled_task_that_has_not_begun_never_begins(kafka, tmp_path, pool):
    """Celery gives a pool of processes more tasks than it has places, once it has replaced a process."""
    start_method = "spawn" if pool == "spawning" else "fork"
    with shop_with_results(kafka, tmp_path, worker_prefetch_multiplier=10, worker_pool_start_method=start_method) as shop:
        flags = (pool,) if pool in POOLS else ("prefork", "--max-tasks-per-child", "2")
        for number in range(6):
            shop.send("early", f"warm{number}")
        shop.send("work", "long", 0, str(tmp_path / "go"), task_id="long")
        cancelled = {"late": shop.send("work", "late", task_id="late"), "early": shop.send("early", "early", task_id="early")}
        shop.send("work", "last", task_id="last")
        shop.start("one", *flags, "--concurrency", "1", *ALONE)
        shop.wait(lambda: shop.counts("start")["long"])
        was_held = {name: shop.act("cancel", name).running for name in cancelled}
        shop.wait(lambda: all(name in shop.counts("lost") for name in cancelled if was_held[name]))
        (tmp_path / "go").touch()
        shop.wait(lambda: shop.counts("end")["last"])
        shop.wait_until_done()
        if pool not in ("solo", "gevent"):  # these are blocked, and give back what they have fetched ahead
            assert all(was_held.values())
            shop.wait(lambda: all(result.state == "REVOKED" for result in cancelled.values()))
        shop.wait(lambda: shop.app.control.inspect(["one@shop"], timeout=PATIENCE_S).reserved() == {"one@shop": []})
        assert not cancelled.keys() & (shop.counts("start") + shop.counts("end")).keys()
        assert not shop.summary().failures


@pytest.mark.parametrize("pool", POOLS)
def test_a_task_that_waits_in_the_worker_for_its_time_is_revoked_by_a_cancel(kafka, tmp_path, pool):
    """Delayed tasks of the first protocol wait there."""
    with shop_with_results(kafka, tmp_path, task_protocol=1) as shop:
        result = shop.send("work", "later", countdown=3600)
        shop.start("one", pool, *ALONE)
        shop.wait(lambda: "] received" in shop.log("one"))
        assert shop.act("cancel").running == 1
        shop.wait(lambda: result.state == "REVOKED")
        assert not shop.counts("start")


@pytest.mark.parametrize("pool", ["prefork", *POOLS[3:]])
def test_revoked_tasks_leave_the_lists(kafka, tmp_path, pool):
    """Celery counts the id of an expired task as revoked, too. No search is made for that."""
    with shop_with_results(kafka, tmp_path) as shop:
        shop.send("work", "expired", task_id="stays", expires=-1)
        shop.send("work", "long", 600, task_id="long")
        held = shop.send("work", "held", task_id="held")
        delayed = shop.send("work", "delayed", task_id="delayed", countdown=3600)
        shop.send("work", "stays", task_id="stays", countdown=3600)
        shop.start("one", pool, "--concurrency", "1", *ALONE)
        shop.wait(lambda: shop.jobs() == {"long": "running", "held": "running", "delayed": "delayed", "stays": "delayed"})
        held.revoke()
        delayed.revoke()
        shop.wait(lambda: shop.jobs() == {"long": "running", "stays": "delayed"})
        shop.wait(lambda: shop.counts("revoked") == {"held": 1, "delayed": 1, "stays": 1})
        assert shop.jobs() == {"long": "running", "stays": "delayed"}
        assert (held.state, delayed.state) == ("REVOKED", "REVOKED")
