"""The handlers of a process share a thread and their connections, and do not hold each other up."""

import asyncio
import logging
import sys
from contextlib import ExitStack, closing
from urllib.parse import urlsplit

import kombu
import psutil
import pytest

import chronik
import chronik.celery
from chronik._cluster import redirection
from chronik._kafka.client.sharing.consumer import ShareConsumer
from tests.integration.jobs.topics.support import CHRONIK, PATIENCE_S, client_of, started, wait_for_text
from tests.integration.support.older import older_version
from tests.support.conditions import until
from tests.support.processes import ProcessCluster

FIFTY = """
import os, chronik
jobs = chronik.Topic("jobs", str)
for number in range(50):
    @jobs.handler(group=f"g{number}")
    def work(job, record):
        os.write(1, f"did {job} {record.group}\\n".encode())
"""
FORKING = """
import os, time, chronik
@chronik.Topic("jobs", str).handler(group="g")
def work(job):
    if not os.fork():
        os.setsid()  # or it would end with its parent
        print("the child runs")
    time.sleep(600)
"""
FOR_EVER = {"group.share.max.record.lock.duration.ms": 3_600_000}
EARLIEST = {"share.auto.offset.reset": "earliest"}


@pytest.fixture
def _patient_fetches(monkeypatch):
    """A response that waited behind the fetch of an idle handler would never come."""
    monkeypatch.setattr("chronik._kafka.client.sharing.session.WAIT_MS", 3_600_000)
    monkeypatch.setattr("chronik._kafka.client.sharing.pump.SILENCE_S", 3600)
    monkeypatch.setattr("chronik._kafka.client.sharing.consumer.CLOSE_S", 1)


async def take_turns(url, is_over):
    topics = [chronik.Topic(name, int, url=url) for name in "abc"]
    seen = []
    handlers = [topic.handler(group=topic.name)(lambda number: seen.append(number)) for topic in topics]
    async with chronik.running(*handlers):
        sent = []
        while not is_over(sent):
            sent.append(len(sent))
            await topics[len(sent) // 2 % 3].asend(sent[-1])
            await until(lambda: seen == sent)


@pytest.mark.slow
def test_fifty_idle_handlers_take_little_also_after_an_outage_of_all_nodes(kafka_cluster, tmp_path):
    kafka_cluster.create_topic("jobs", partitions=3)
    (tmp_path / "app.py").write_text(FIFTY)
    log = tmp_path / "log"

    def work_and_rest(process, job):
        kafka_cluster.produce("jobs", job)
        kafka_cluster.wait_for(lambda: all(f"did {job} g{number}\n" in log.read_text() for number in range(50)), PATIENCE_S)
        kafka_cluster.wait_for(lambda: process.num_threads() <= 10 and len(process.net_connections()) <= 20, PATIENCE_S)

    with started(tmp_path, kafka_cluster.celery_url(), *CHRONIK, "run", "app") as worker:
        work_and_rest(psutil.Process(worker.pid), "first")
        for node in (1, 2, 3):
            kafka_cluster.kill(node)
        wait_for_text(kafka_cluster, log, "no broker can be reached")
        kafka_cluster.restart()
        work_and_rest(psutil.Process(worker.pid), "second")
        worker.terminate()
        assert worker.wait(PATIENCE_S) == 0


@pytest.mark.usefixtures("_patient_fetches")
async def test_a_job_passes_the_waiting_fetches_of_other_handlers(kafka):
    await take_turns(None, lambda sent: len(sent) == 12)


@pytest.mark.slow
@pytest.mark.usefixtures("_patient_fetches")
async def test_so_it_does_with_a_node_that_responds_in_order(tmp_path, monkeypatch):
    monkeypatch.setattr(redirection, "active", [])  # a shared broker may run
    cluster = ProcessCluster(tmp_path, 1, {"CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "1"})
    cluster.nodes[1].program = older_version(tmp_path / "older", "07f031b9")
    with cluster:
        await take_turns(cluster.bootstrap, lambda sent: len(sent) == 12)


@pytest.mark.slow
@pytest.mark.chronik(users={"shop": "secret"}, tls=True, settings={"connections.max.reauth.ms": 5000})
async def test_a_shared_connection_renews_its_login(kafka, caplog):
    caplog.set_level(logging.INFO, "chronik")
    now_s = asyncio.get_running_loop().time
    end_s = now_s() + 8
    await take_turns(None, lambda _: now_s() > end_s)
    assert "is lost" not in caplog.text


@pytest.mark.chronik(tls="mutual", acls=True)
def test_consumers_with_different_certificates_each_have_their_own_rights(kafka):
    with ExitStack() as stack:
        for user in ("shop", "mail"):
            kafka.allow(user, "all", topic=user, group=user, prefix=True)
            kafka.allow(user, "all", topic=f"dlq.{user}", prefix=True)
            url = urlsplit(kafka.celery_url(user))._replace(path=f"/{user}").geturl()
            queue = stack.enter_context(kombu.Connection(url)).SimpleQueue("jobs")
            queue.put(user)
            assert queue.get(timeout=PATIENCE_S).payload == user


@pytest.mark.chronik(settings=FOR_EVER)
@pytest.mark.parametrize("crashes", [False, True])
def test_a_consumer_that_ends_gives_its_locks_back_and_leaves_the_connection_to_the_others(kafka, crashes):
    def consumer(topic, on_jobs=lambda: None):
        one = ShareConsumer(client, "g", lambda *_: None, on_jobs, logging.getLogger("g"))
        one.limit(2)
        one.subscribe([topic])
        return closing(one)

    kafka.configure_group("g", EARLIEST | {"share.record.lock.duration.ms": 3_600_000})
    kafka.produce("jobs", "job")
    kafka.produce("others", "other")
    with client_of(kafka) as client, consumer("others") as staying:
        kafka.wait_for(staying.take, PATIENCE_S)
        with consumer("jobs", lambda: crashes and 1 / 0) as ending:
            kafka.wait_for(lambda: ending.failure if crashes else ending.take(), PATIENCE_S)
        staying.subscribe(["jobs"])
        assert kafka.wait_for(staying.take, PATIENCE_S).record.value == b"job"


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="it forks")
@pytest.mark.chronik(settings=FOR_EVER)
def test_a_forked_child_does_not_keep_the_locks_of_its_killed_parent(kafka, tmp_path):
    kafka.configure_group("g", {"share.record.lock.duration.ms": 3_600_000})
    kafka.produce("jobs", "job")
    (tmp_path / "app.py").write_text(FORKING)
    seen = []
    with started(tmp_path, kafka.celery_url(), *CHRONIK, "run", "app") as worker:
        wait_for_text(kafka, tmp_path / "log", "the child runs")
        (child,) = [one for one in psutil.Process(worker.pid).children() if "app" in one.cmdline()]
    try:
        kafka.run(chronik.Topic("jobs", str).handler(group="g")(seen.append), timeout=PATIENCE_S)
    finally:
        child.kill()
    assert seen == ["job"]
