"""All front ends use the same cluster, and go easy on it while it is away."""

import asyncio
import socket
import subprocess
import sys
import time
from importlib.util import find_spec
from pathlib import Path

import pyarrow as pa
import pytest
from celery import Celery

import chronik
import chronik.celery
from chronik._cluster import redirection
from tests.integration.jobs.topics.support import PATIENCE_S, Order

CTL = [sys.executable, "-P", str(Path(chronik.__file__).with_name("ctl.py"))]


@pytest.fixture(autouse=True)
def _no_context(monkeypatch, tmp_path):
    monkeypatch.setenv("CHRONIKCTL_CONFIG", str(tmp_path / "contexts"))


def use_all_functions(kafka):
    chronik.Topic("orders", dict).send({"id": 1})
    chronik.write_topic("orders", pa.table({"id": [2]}))
    assert chronik.read_topic("orders").read_all()["id"].to_pylist() == [1, 2]
    assert chronik.sql("select sum(id) from orders").fetchall() == [(3,)]
    assert len(kafka.records("orders")) == 2
    if find_spec("taskiq"):  # the newest Python lacks it
        from chronik.taskiq import ChronikBroker

        asyncio.run(ChronikBroker().register_task(lambda: None, "nothing").kiq())
        assert len(kafka.records("taskiq")) == 1


@pytest.mark.slow
@pytest.mark.chronik(users={"shop": "secret"}, tls=True)
def test_two_variables_serve_all_functions_and_the_commands(kafka, monkeypatch):
    monkeypatch.setenv("CHRONIK_URL", kafka.celery_url())
    monkeypatch.setenv("CHRONIK_REGISTRY_URL", kafka.schema_registry_url)
    with monkeypatch.context() as patch:
        patch.setattr(redirection, "active", [])
        use_all_functions(kafka)
        chronik.Topic("typed", Order, schema=True).send(Order(7))
        assert chronik.sql("select number from typed").fetchall() == [(7,)]
    assert "orders" in subprocess.check_output([*CTL, "topic", "describe", "orders"], text=True)
    assert "typed-value" in subprocess.check_output([*CTL, "schema", "list"], text=True)


def test_a_test_cluster_keeps_all_functions_and_celery_from_production(kafka, monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as production:
        address = f"127.0.0.1:{production.getsockname()[1]}"
        for name in ("CHRONIK_URL", "CHRONIK_REGISTRY_URL", "CHRONIKCTL_BOOTSTRAP_SERVERS", "CHRONIKCTL_REGISTRY"):
            monkeypatch.setenv(name, address)
        use_all_functions(kafka)
        assert chronik.write_topic("orders", pa.table({"id": [3]}), bootstrap_servers=address, user="root", password="secret") == 1
        with Celery(broker=f"chroniks://root:secret@{address}/shop", set_as_current=False) as app:
            app.send_task("add", (1, 2))
        assert len(kafka.records("shop.celery")) == 1
        production.setblocking(False)
        with pytest.raises(BlockingIOError):
            production.accept()


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_handler_a_reader_and_a_send_back_off_while_all_nodes_are_down_and_then_go_on(kafka_cluster, monkeypatch, caplog):
    numbers = chronik.Topic("numbers", int, timeout=10 * PATIENCE_S)
    handled = set()
    read = set()
    attempts = []
    connect = socket.create_connection

    @numbers.handler(group="counting")
    async def handle(number):
        handled.add(number)

    async def follow():
        async for record in numbers.read(follow=True):
            read.add(record.value)
            if record.value == 2:
                return

    def noting(address, *arguments):
        attempts.append(time.monotonic())
        return connect(address, *arguments)

    def is_calm():
        """Three loops ask three nodes, and one asks the leader: ten connections a second, where quick retries open a hundred."""
        return len(attempts) >= 40 and attempts[-1] - attempts[-40] >= 3

    async with chronik.running(handle) as handlers:
        await numbers.asend(1)
        following = asyncio.create_task(follow())
        await kafka_cluster.async_wait_for(lambda: handled == read == {1}, PATIENCE_S)
        for node in (1, 2, 3):
            kafka_cluster.kill(node)
        monkeypatch.setattr(socket, "create_connection", noting)
        sending = asyncio.create_task(numbers.asend(2))
        await kafka_cluster.async_wait_for(lambda: handlers.problem and "Reading waits" in caplog.text and "Trying again" in caplog.text, PATIENCE_S)
        await kafka_cluster.async_wait_for(is_calm, PATIENCE_S)
        await asyncio.to_thread(kafka_cluster.restart)
        await kafka_cluster.async_wait_for(lambda: handled == read == {1, 2}, PATIENCE_S)
        await asyncio.gather(sending, following)
