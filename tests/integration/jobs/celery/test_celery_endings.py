"""Each way in which a task of Celery can end settles it, and only its own failures use up its attempts."""

import signal
import socket
from importlib.util import find_spec

import pytest

from chronik._kafka.client.administration.group_members import describe_members
from tests.integration.jobs.celery.shop.workers import PATIENCE_S, Shop
from tests.integration.jobs.topics.support import client_of, reasons

pytestmark = pytest.mark.slow
ALONE = ("--without-mingle", "--without-gossip", "--heartbeat-interval", "1")
ENDINGS = ["success", "failure", "retry", "ignore", "reject", "requeue", "exit", "cancelled"]


def kind_of(reason):
    """Celery treats an exit as a lost worker; only some pools pass the exception on."""
    return reason.partition(" in ")[0].rpartition(".")[2].replace("SystemExit", "WorkerLostError")


@pytest.mark.parametrize("pool", ["prefork", "threads", "solo", *(["gevent"] if find_spec("gevent") else [])])
def test_each_ending_settles_its_task(kafka, tmp_path, pool):
    with Shop(kafka, tmp_path, worker_lost_wait=0.1) as shop:
        kafka.configure_group(shop.group, {"share.redelivery.backoff.ms": 0, "share.keep.failed.enable": "false"})
        for name in ENDINGS:
            shop.send("end", name, task_id=name)
        shop.send("end", "expired", expires=0.001)
        shop.send("unknown")
        shop.send("add", 1, 2, serializer="pickle")
        requeued = {"requeue": "Reject", "exit": "WorkerLostError"}
        if pool in ("threads", "gevent"):  # they end the worker of the pool solo
            shop.send("end", "memory", task_id="memory")
            shop.send("unstored", "unstored", task_id="unstored")
            requeued |= {"memory": "MemoryError", "unstored": "OSError", "cancelled": "WorkerLostError"}
        if pool == "prefork":
            shop.send("unstored", "unstored")
            shop.send("end", "soft limit", soft_time_limit=0.5)
        shop.start("one", pool, "--concurrency", "2", *ALONE)
        if pool in ("prefork", "gevent"):
            shop.send("end", "hard limit", time_limit=0.5)
            endless = shop.send("end", "no limit")
            shop.wait(lambda: shop.counts("start")["no limit"])
            endless.revoke(terminate=True)
        shop.wait(lambda: shop.counts("start")["retry"] == 3)
        shop.wait_until_done()

        assert {note["name"]: kind_of(note["reason"]) for note in shop.notes("release")}.items() >= requeued.items()
        assert sorted(map(kind_of, reasons(kafka, shop.group, 3))) == ["ContentDisallowed", "NotRegistered", "Reject"]
        assert "expired" not in shop.counts("start")
        retries = [dict(record.headers) for record in kafka.records(f"{shop.namespace}.celery") if record.key == b"retry"]
        marks = [(one.get("chronik.failure"), one.get("chronik.failures")) for one in retries]
        assert marks == [(None, None), (b"KeyError in end: 'sku'", b"1"), (b"KeyError in end: 'sku'", b"2")]
        with client_of(kafka) as client:
            assert f"{socket.gethostname()}:{shop.workers['one'].pid}:celery:" in str(describe_members(client, shop.group))


def test_prefetching_and_shutdowns_cost_no_attempt(kafka, tmp_path):
    with Shop(kafka, tmp_path) as shop:
        shop.send("work", "running", 0, str(tmp_path / "go"))
        for number in range(3):
            shop.send("work", number, 0, str(tmp_path / "go"))

        def start(name):
            shop.start(name, "prefork", "--concurrency", "1", *ALONE)
            shop.wait(lambda: shop.log(name).count("] received") == 4)
            shop.wait(lambda: shop.app.control.inspect([f"{name}@shop"], timeout=PATIENCE_S).active()[f"{name}@shop"])
            return shop.workers[name]

        start("killed")
        shop.kill("killed")
        start("cold").send_signal(signal.SIGQUIT)
        shop.workers["cold"].wait(PATIENCE_S)
        start("warm").terminate()
        shop.wait(lambda: "Warm shutdown" in shop.log("warm"))
        (tmp_path / "go").touch()
        shop.start("last", "solo", *ALONE)
        shop.wait_until_done()
        assert [note["attempt"] for note in shop.notes("accept")] == [1] * 4
        assert all(note["again"] for note in shop.notes("end"))


def test_a_task_whose_error_ends_its_worker_uses_an_attempt_and_the_limit_holds(kafka, tmp_path):
    with Shop(kafka, tmp_path) as shop:
        kafka.configure_group(shop.group, {"share.delivery.count.limit": 2, "share.redelivery.backoff.ms": 0})
        shop.send("end", "memory", task_id="memory")
        shop.start("first", "solo", *ALONE)
        assert shop.workers["first"].wait(PATIENCE_S) != 0
        shop.send("busy", "busy")
        shop.start("second", "solo", *ALONE)
        shop.wait_until_done()
        assert [(note["name"], note["attempt"]) for note in shop.notes("accept")] == [("memory", 2)]
        assert shop.dead_letters() == ["busy"]
        assert shop.counts("start")["busy"] == 2
