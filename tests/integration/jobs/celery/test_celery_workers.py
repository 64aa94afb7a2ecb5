"""Real Celery workers with each pool: long tasks, kills, shutdowns, remote control and events."""

import signal
import time
from collections import Counter
from importlib.util import find_spec

import pytest
from celery import chain, chord
from celery.exceptions import MaxRetriesExceededError, NotRegistered, Reject
from kombu.exceptions import ContentDisallowed, DecodeError, OperationalError

from chronik._celery.channel import Channel
from chronik._kafka.client.administration import groups
from chronik._kafka.client.connection.client import Client, parse_servers
from tests.integration.jobs.celery.shop.workers import PATIENCE_S, Shop

pytestmark = pytest.mark.slow
POOLS = ["prefork", "threads", "solo", *(["gevent"] if find_spec("gevent") else [])]
QUIET = ("--without-mingle", "--without-gossip", "--without-heartbeat")
LOCK_S = 6
DURABLE = {"control_queue_durable": True, "control_queue_exclusive": False, "event_queue_durable": True, "event_queue_exclusive": False}


@pytest.mark.chronik(settings={"group.share.record.lock.duration.ms": 1000 * LOCK_S, "group.share.min.record.lock.duration.ms": 1000})
def test_a_long_task_runs_once_in_each_pool_although_nodes_die(kafka_cluster, tmp_path):
    with Shop(kafka_cluster, tmp_path) as shop:
        for pool in POOLS:
            shop.send("work", pool, 0, str(tmp_path / "go"), queue=pool)
            shop.start(pool, pool, "--queues", pool, "--concurrency", "1", *QUIET)
        shop.wait(lambda: len(shop.notes("start")) == len(POOLS))
        began_s = time.monotonic()
        shop.start("idle", "threads", "--queues", ",".join(POOLS), *QUIET)
        shop.wait_until_ready("idle")
        for pool in POOLS[:2]:
            node = kafka_cluster.kill(leader_of=(f"{shop.namespace}.{pool}", 0))
            for queue in POOLS:
                shop.send("early", f"{queue} without {pool}'s node", queue=queue, countdown=1)
            shop.wait(lambda: sum(f"without {pool}'s" in name for name in shop.counts("end")) >= 2)  # noqa: B023
            kafka_cluster.restart(node)
        time.sleep(max(began_s + 2 * LOCK_S - time.monotonic(), 0))
        (tmp_path / "go").touch()
        shop.wait_until_done()
        assert shop.counts("start") == Counter(POOLS)
        assert len(shop.counts("end")) == 3 * len(POOLS)


def test_every_part_goes_on_after_all_nodes_were_killed(kafka_cluster, tmp_path):
    """Each part meets the outage: beat and a caller fail to send, and a task of each pool ends meanwhile."""
    schedule = {"tick": {"task": "early", "args": ["tick"], "schedule": 0.5, "options": {"queue": "solo", "ignore_result": True}}}
    with Shop(kafka_cluster, tmp_path, result_backend="rpc://", beat_schedule=schedule, broker_transport_options={"timeout": 2}) as shop:
        shop.start("beat", command="beat")
        shop.start("monitor", None, "--dump", command="events")
        for pool in POOLS:
            shop.start(pool, pool, "--queues", pool, "--concurrency", "2", "--task-events")
        shop.wait(lambda: shop.counts("end")["tick"] and "task succeeded" in shop.log("monitor"))
        shop.wait_until_ready(*POOLS)
        for pool in POOLS:
            shop.send("work", pool, 0, str(tmp_path / "go"), queue=pool)
        shop.wait(lambda: len(shop.notes("start")) == len(POOLS))
        awaited = [shop.send("work", "awaited", 0, str(tmp_path / "back"), queue=pool) for pool in POOLS]

        for node in (1, 2, 3):
            kafka_cluster.kill(node)
        (tmp_path / "go").touch()
        with pytest.raises(OperationalError):
            shop.send("add", 1, 1, queue="solo")
        with pytest.raises(OperationalError):
            shop.app.control.ping(timeout=1)
        shop.wait(lambda: "Message Error" in shop.log("beat"))
        back_s = time.time()
        kafka_cluster.restart()
        (tmp_path / "back").touch()

        shop.wait(lambda: sum(note["name"] == "tick" and note["at"] > back_s for note in shop.notes("end")) >= 5)
        assert [one.get(PATIENCE_S) for one in awaited] == [None] * len(POOLS)
        results = [shop.send("add", 20, 22, queue=pool) for pool in POOLS]
        assert [one.get(PATIENCE_S) for one in results] == [42] * len(POOLS)
        assert len(shop.app.control.ping([f"{pool}@shop" for pool in POOLS], timeout=PATIENCE_S)) == len(POOLS)
        shop.wait(lambda: all(f"task succeeded: add({one.id})" in shop.log("monitor") for one in results))
        assert all(process.poll() is None for process in shop.workers.values())


@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_a_task_that_kills_its_workers_is_a_dead_letter_and_prefetched_ones_live(kafka, tmp_path, pool):
    with Shop(kafka, tmp_path, worker_prefetch_multiplier=10, result_backend="rpc://") as shop:
        kafka.configure_group(shop.group, {"share.delivery.count.limit": 3, "share.redelivery.backoff.ms": 0})
        result = shop.send("poison", "poison", link_error=errback(shop, "poison"))
        for number in range(5):
            shop.send("work", number)
        for attempt in range(3):  # the first crash is not counted
            shop.start(f"victim{attempt}", pool, "--concurrency", "1", *QUIET)
            assert shop.workers[f"victim{attempt}"].wait(PATIENCE_S) == -signal.SIGKILL
        shop.start("last", pool, "--concurrency", "1", *QUIET)
        shop.wait_until_done()
        assert shop.dead_letters() == ["poison"]
        assert shop.counts("start") == Counter({"poison": 3}) + Counter(range(5))
        assert isinstance(result.get(PATIENCE_S, propagate=False), MaxRetriesExceededError)
        assert shop.counts("errback") == Counter(["poison"])


def test_workers_obey_the_rate_of_one_queue_and_its_keys_take_turns(kafka, tmp_path):
    with Shop(kafka, tmp_path) as shop:
        kafka.configure_group(shop.group, {"share.rate.limit": f"{shop.namespace}.crm:10/s", "share.key.concurrency": "2"})
        for _ in range(300):
            shop.send("early", "busy", queue="crm", headers={"chronik_key": "busy"})
            shop.send("early", "free", queue="mail")
        shop.send("flaky", "quiet", 0, queue="crm", headers={"chronik_key": 7})
        began_s = time.monotonic()
        for name in ("a", "b"):
            shop.start(name, "threads", "--queues", "crm,mail", *QUIET)
        shop.wait(lambda: shop.counts("end")["quiet"] and shop.counts("end")["free"] == 300 and shop.counts("end")["busy"] >= 20)
        assert shop.counts("end")["busy"] <= 10 * (time.monotonic() - began_s)
        assert [note["name"] for note in shop.notes("end") if note["name"] != "free"].index("quiet") < 200
        assert Counter(record.key for record in kafka.records(f"{shop.namespace}.crm")) == {b"busy": 300, b"7": 2}, "a retry keeps its key"


def errback(shop, name):
    return shop.app.signature("errback", kwargs={"name": name})


def test_callers_errbacks_chains_and_chords_learn_of_each_kind_of_dead_task(kafka, tmp_path):
    (tmp_path / "results").mkdir()
    with Shop(kafka, tmp_path, result_backend=f"file://{tmp_path}/results") as shop:
        kafka.configure_group(shop.group, {"share.delivery.count.limit": 4, "share.redelivery.backoff.ms": 300})
        app = shop.app
        errors = {"busy": MaxRetriesExceededError, "lost": MaxRetriesExceededError, "refuse": Reject, "unknown": NotRegistered}
        arguments = {name: (name, False) if name == "refuse" else (name,) for name in errors}
        results = {name: shop.send(name, *arguments[name], link_error=errback(shop, name)) for name in errors}
        pickled = shop.send("add", 1, 2, serializer="pickle", link_error=errback(shop, "pickled"))
        chained = chain(app.signature("busy", ["chained"]), app.signature("add", [1]), app=app)()
        joined = chord([app.signature("add", [1, 1]), app.signature("busy", ["joined"])], app=app)(app.signature("total"))
        shop.start("one", "prefork", "--concurrency", "2", "--without-mingle", "--without-gossip")

        def outcome(result):
            return type(result.get(PATIENCE_S, propagate=False, interval=0.05))

        assert {name: outcome(result) for name, result in results.items()} == errors
        assert (outcome(pickled), outcome(chained)) == (ContentDisallowed, MaxRetriesExceededError)
        shop.wait(joined.failed)
        shop.wait_until_done()
        assert shop.counts("errback") == Counter(list(errors))
        first, second, third = (note["at"] for note in shop.notes("start") if note["name"] == "busy")
        assert second - first >= 0.3 and third - second >= 0.6
        assert len(kafka.records(f"dlq.{shop.group}")) == 7
        assert "is a dead letter" in shop.log("one")


def test_the_caller_decides_whether_the_failure_of_a_dead_task_is_stored(kafka, tmp_path):
    (tmp_path / "results").mkdir()
    with Shop(kafka, tmp_path, result_backend=f"file://{tmp_path}/results") as shop:
        kafka.configure_group(shop.group, {"share.delivery.count.limit": 3, "share.redelivery.backoff.ms": 0})
        results = [shop.send(task, "dead", ignore_result=is_ignored) for task in ("ignored", "busy") for is_ignored in (False, True)]
        shop.start("one", "solo", *QUIET)
        shop.wait(lambda: len(shop.dead_letters()) == len(results))
        assert [one.state for one in results] == ["FAILURE", "PENDING"] * 2


def test_a_task_that_cannot_be_decoded_is_a_dead_letter(kafka, tmp_path):
    """Celery itself acknowledges such a task, and so drops it."""
    (tmp_path / "results").mkdir()
    with Shop(kafka, tmp_path, result_backend=f"file://{tmp_path}/results") as shop:
        bodies = {
            "unknown-type": (b'[[{"__type__": "order", "__value__": 17}], {}, {}]', {}),
            "cut-off": (b"[[1, 2", {}),
            "not-compressed": (b"[[1, 2], {}, {}]", {"compression": "application/x-gzip"}),
        }
        with shop.app.producer_or_acquire() as producer:
            for name, (body, headers) in bodies.items():
                producer.publish(body, "celery", content_type="application/json", headers={"task": "add", "id": name} | headers)
        after = shop.send("add", 1, 2)
        shop.start("one", "solo", *QUIET)
        assert after.get(PATIENCE_S, interval=0.05) == 3
        shop.wait_until_done()
        assert [one.value for one in kafka.records(f"dlq.{shop.group}")] == [body for body, _ in bodies.values()]
        assert all(shop.app.AsyncResult(name).failed() for name in bodies)
        assert isinstance(shop.app.AsyncResult("unknown-type").result, DecodeError)


@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_a_warm_shutdown_ends_the_running_task_and_leaves_the_prefetched_ones(kafka, tmp_path, pool):
    with Shop(kafka, tmp_path) as shop:
        shop.send("work", "running", 0, str(tmp_path / "go"))
        for number in range(3):
            shop.send("work", number)
        shop.start("first", pool, "--concurrency", "1", *QUIET)
        shop.wait(lambda: shop.notes("start"))
        inspect = shop.app.control.inspect(["first@shop"], timeout=PATIENCE_S)
        shop.wait(lambda: inspect.active()["first@shop"])  # before that, Celery's pool would drop the task's result
        shop.workers["first"].terminate()
        shop.wait(lambda: "Warm shutdown" in shop.log("first"))
        (tmp_path / "go").touch()
        assert shop.workers["first"].wait(PATIENCE_S) == 0
        assert shop.counts("end")["running"] == 1
        shop.start("second", "solo", *QUIET)
        shop.wait_until_done()
        assert shop.counts("start") == Counter(["running", 0, 1, 2])
        assert "Traceback" not in shop.log("first")


@pytest.mark.parametrize("queues", [{}, DURABLE], ids=["exclusive", "durable"])
def test_canvas_delays_control_and_events_leave_nothing_behind(kafka, tmp_path, queues):
    (tmp_path / "results").mkdir()
    schedule = {"tick": {"task": "early", "args": ["tick"], "schedule": 0.5}}
    with Shop(kafka, tmp_path, result_backend=f"file://{tmp_path}/results", broadcast="all", beat_schedule=schedule, **queues) as shop:
        app = shop.app
        shop.start("one", "prefork", "--concurrency", "2", "--task-events")
        shop.start("beat", command="beat")
        shop.wait_until_ready("one")
        shop.wait(lambda: shop.counts("end")["tick"] >= 2)
        shop.kill("beat")

        def add(*numbers):
            return app.signature("add", numbers)

        assert chain(add(1, 2), add(10), app=app)().get(PATIENCE_S, interval=0.05) == 13
        assert chord([add(1, 1), add(2, 2)], app=app)(app.signature("total")).get(PATIENCE_S, interval=0.05) == 6

        sent_s = time.time()
        shop.send("flaky", "flaky", 1)
        shop.send("refuse", "requeued", True)
        shop.send("refuse", "rejected", False)
        far = shop.send("early", "far", countdown=86_400)
        inspect = app.control.inspect(["one@shop"], timeout=PATIENCE_S)
        assert inspect.ping() == {"one@shop": {"ok": "pong"}}
        assert not any(one["request"]["id"] == far.id for one in inspect.scheduled()["one@shop"])
        app.control.revoke("never")
        shop.send("early", "revoked", task_id="never", countdown=1)
        shop.wait(lambda: kafka.lag(shop.group) == 1 and {"flaky", "requeued"} <= shop.counts("end").keys())
        assert next(note["at"] for note in shop.notes("end") if note["name"] == "flaky") >= sent_s + 1
        assert shop.dead_letters() == ["rejected"]
        assert not {"revoked", "far", "rejected"} & shop.counts("end").keys()

        shop.start("two", "threads")
        shop.wait_until_ready("two")
        shop.wait(lambda: app.control.inspect(["two@shop"], timeout=PATIENCE_S).ping())
        assert "mingle: searching for neighbors" in shop.log("two")
        shop.send("early", "everywhere", exchange="all", routing_key="any")
        shop.wait(lambda: {note["worker"] for note in shop.notes("end") if note["name"] == "everywhere"} == {"one@shop", "two@shop"})
        assert shop.stop("two") == 0
        assert _first_success(shop, lambda: shop.send("add", 20, 22))["result"] == "42"
        assert shop.stop("one") == 0

    with Client(parse_servers(kafka.bootstrap_servers)) as client:
        names = {one.name.replace(shop.namespace, "") for one in client.metadata().topics if not one.is_internal}
        assert names == {".celery", "._messages", "._bindings", "dlq..workers"}
        assert [(row["group"], row["state"]) for row in groups.all_groups(client)[0]] == [(shop.group, "Empty")]


def _first_success(shop, send):
    found = []
    with shop.app.connection() as connection:
        receiver = shop.app.events.Receiver(connection, {"task-succeeded": found.append})
        with receiver.consumer_context(wakeup=False) as (listening, _, _):
            sent = send()
            while not any(event["uuid"] == sent.id for event in found):
                listening.drain_events(timeout=PATIENCE_S)
    return next(event for event in found if event["uuid"] == sent.id)


@pytest.mark.chronik(users={"web": "secret", "worker": "secret"}, acls=True, tls=True)
def test_rpc_results_over_tls_with_the_acls_of_the_guide(kafka, tmp_path):
    with Shop(kafka, tmp_path, "worker", result_backend="rpc://") as shop:
        for user in ("web", "worker"):
            kafka.allow(user, "Create", "Write", "Read", topic=f"{shop.namespace}.", prefix=True)
        kafka.allow("worker", "alter_configs", topic=f"{shop.namespace}.", prefix=True)
        kafka.allow("worker", "Create", "Describe", topic=f"dlq.{shop.group}")
        kafka.allow("worker", "Read", "alter_configs", group=shop.group)
        shop.start("one", "threads")
        results = [shop.send("add", number, 1) for number in range(50)]
        shop.wait(results[0].ready)
        assert [one.get(PATIENCE_S) for one in results] == list(range(1, 51))
        assert shop.stop("one") == 0
        assert "AUTHORIZATION" not in shop.log("one")


def test_a_reply_that_comes_before_its_consumer_is_kept_in_a_durable_queue(kafka, tmp_path, monkeypatch):
    publish = Channel.basic_publish

    def publish_and_stall(*arguments, **options):
        publish(*arguments, **options)
        time.sleep(0.5)

    with Shop(kafka, tmp_path, **DURABLE) as shop:
        shop.start("one", "solo")
        shop.wait_until_ready("one")
        monkeypatch.setattr(Channel, "basic_publish", publish_and_stall)
        monkeypatch.setattr("kombu.pidbox.oid_from", lambda _: "same")  # the queue's name comes from an address in memory, which often repeats
        inspect = shop.app.control.inspect(["one@shop"], timeout=PATIENCE_S)
        assert [inspect.ping() for _ in range(3)] == [{"one@shop": {"ok": "pong"}}] * 3
