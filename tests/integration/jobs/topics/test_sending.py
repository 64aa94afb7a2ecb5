"""`send` stores a value once, or says why not."""

import asyncio
import json
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from uuid import UUID

import pytest

import chronik
from chronik._cluster import redirection
from chronik._topics import link
from tests.integration.jobs.topics.support import PATIENCE_S, Order, settings, values
from tools.harness.ports import free_base

orders = chronik.Topic("orders", Order)


def test_a_value_is_plain_json_with_its_key_and_headers(kafka):
    orders.send(Order(1), key="ada", headers={"text": "é", "raw": b"\xff"})
    (stored,) = kafka.records("orders")
    assert (stored.key, json.loads(stored.value)) == (b"ada", {"number": 1, "amount": "1.10"})
    assert stored.headers == (("text", "é".encode()), ("raw", b"\xff"))
    assert int(settings(kafka, "topic", "orders")["retention.ms"]) > 50 * 365 * 86_400_000


def test_keys_and_headers_that_were_read_are_sent_unchanged(kafka):
    for key in (17, UUID(int=1), b"\xff\x00", None):
        orders.send(Order(1), key=key, headers={"raw": b"\xfe"})
    copies = chronik.Topic("copies", Order)
    for record in orders.read():
        copies.send(record.value, key=record.key, headers=record.headers)
    assert [one[4:] for one in kafka.records("copies")] == [one[4:] for one in kafka.records("orders")]
    assert [one.key for one in kafka.records("orders")] == [b"17", str(UUID(int=1)).encode(), b"\xff\x00", None]


def test_threads_and_event_loops_share_a_topic(kafka):
    async def some(first):
        await asyncio.gather(*(orders.asend(Order(number)) for number in range(first, first + 200)))

    with ThreadPoolExecutor(8) as threads:
        loops = [threads.submit(asyncio.run, some(first)) for first in (0, 200, 400)]
        list(threads.map(orders.send, map(Order, range(600, 700))))
        for loop in loops:
            loop.result()
    assert sorted(one.number for one in values(orders)) == list(range(700))


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_the_child_of_a_fork_sends(kafka):
    orders.send(Order(0))
    child = os.fork()
    if not child:
        try:
            orders.send(Order(1))
            asyncio.run(orders.asend(Order(2)))
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    orders.send(Order(3))
    assert [one.number for one in values(orders)] == [0, 1, 2, 3]


def test_many_values_keep_the_order_of_their_keys(kafka):
    kafka.create_topic("orders", 3)
    orders.send_many(map(Order, range(6000)), key=lambda order: order.number % 7)
    asyncio.run(orders.asend_many(map(Order, range(6000, 6100)), key=lambda order: order.number % 7))
    records = list(orders.read())
    for key in range(7):
        assert [one.value.number for one in records if one.key == str(key)] == list(range(key, 6100, 7))


def test_an_error_among_many_says_how_many_were_stored(kafka):
    texts = chronik.Topic("texts", str)
    with pytest.raises(chronik.SendError, match=r"max\.message\.bytes.*The first 2 values were stored") as refused:
        texts.send_many(["a", "b", "x" * 2_000_000, "c"])
    assert (refused.value.sent, refused.value.may_be_stored, values(texts)) == (2, False, ["a", "b"])
    with pytest.raises(chronik.InvalidValueError) as invalid:
        orders.send_many([*map(Order, range(5001)), Order("x")])
    assert invalid.value.__notes__ == ["The first 5000 values were stored in topic orders; the error came at index 5001"]
    assert len(values(orders)) == invalid.value.sent == 5000


async def test_a_value_that_is_too_large_fails_alone(kafka):
    texts = chronik.Topic("texts", str)
    results = await asyncio.gather(*map(texts.asend, ["a", "x" * 2_000_000, "b"]), return_exceptions=True)
    assert [type(one) for one in results] == [type(None), chronik.SendError, type(None)]
    assert values(texts) == ["a", "b"]


def test_a_send_outlasts_an_outage_of_all_nodes(kafka_cluster):
    patient = chronik.Topic("orders", Order, timeout=PATIENCE_S)
    patient.send(Order(0))
    for node in (1, 2, 3):
        kafka_cluster.kill(node)
    restart = threading.Timer(1, kafka_cluster.restart)
    restart.start()
    patient.send(Order(1))
    restart.join()
    assert values(patient) == [Order(0), Order(1)]


@pytest.mark.parametrize("fault", ["kill", "pause"])
async def test_a_cluster_that_stays_away_is_an_error_after_the_timeout(kafka, fault):
    orders.send(Order(0))
    hasty = chronik.Topic("orders", Order, timeout=2)
    hasty.send(Order(1))
    getattr(kafka, fault)(1)
    with pytest.raises(chronik.SendError) as failed:
        await hasty.asend(Order(2))
    assert failed.value.may_be_stored or fault == "kill"
    with pytest.raises(chronik.SendError):
        hasty.send(Order(3))


async def test_waiting_sends_are_bounded_also_when_they_are_cancelled(kafka, monkeypatch):
    monkeypatch.setattr(link, "BUFFER_BYTES", 1 << 20)
    blobs = chronik.Topic("blobs", bytes)
    await blobs.asend(b"")
    kafka.pause(1)
    for _ in range(3):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(blobs.asend(bytes(300_000)), 0.01)
    with pytest.raises(chronik.SendError, match="1 MiB of records are waiting") as refused:
        await blobs.asend(bytes(300_000))
    assert not refused.value.may_be_stored
    kafka.resume()
    await blobs.asend(b"small")
    await blobs.asend(bytes(900_000))


def test_a_deleted_topic_is_created_again(kafka):
    orders.send(Order(0))
    kafka.delete_topic("orders")
    orders.send(Order(1))
    assert values(orders) == [Order(1)]


def test_the_address_comes_from_the_variable_and_a_missing_cluster_has_advice(monkeypatch):
    monkeypatch.setattr(redirection, "active", [])  # a shared broker may run
    port = free_base([0])
    monkeypatch.setenv("CHRONIK_URL", f"chronik://127.0.0.1:{port}")
    with pytest.raises(chronik.SendError, match=rf"127.0.0.1:{port}.*`chronik dev`"):
        orders.send(Order(0))
    monkeypatch.setenv("CHRONIK_URL", "chronik://ada:se/cret@host")
    with pytest.raises(chronik.TopicError, match="CHRONIK_URL") as wrong:
        orders.send(Order(0))
    assert "cret" not in str(wrong.value)
    monkeypatch.setenv("CHRONIK_URL", f"chronics://127.0.0.1:{port}")
    with pytest.raises(chronik.TopicError, match="begins with chronics://"):
        orders.send(Order(0))


def test_a_test_cluster_replaces_any_address(kafka):
    chronik.Topic("orders", Order, url=f"chronik://127.0.0.1:{free_base([0])}").send(Order(0))
    assert len(kafka.records("orders")) == 1


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"at": datetime(2030, 1, 1)}, "no time zone"),
        ({"at": datetime(2030, 1, 1, tzinfo=UTC), "delay": 1}, "either delay or at"),
        ({"delay": "1h"}, "number of seconds"),
        ({"delay": float("nan")}, "at most 100 years"),
        ({"delay": timedelta.max}, "at most 100 years"),
        ({"key": 1.5}, "a key is"),
        ({"headers": {"count": 1}}, "header 'count'"),
    ],
)
def test_a_wrong_argument_is_named(shared_kafka, arguments, message):
    with pytest.raises((TypeError, ValueError), match=message):
        orders.send(Order(0), **arguments)


def test_declaring_loads_nothing_of_the_server_and_starts_nothing():
    program = """
import sys, threading
sys.addaudithook(lambda event, _: event == "socket.connect" and sys.exit("it connects"))
import chronik
chronik.Topic("orders", dict).handler(group="billing")(lambda order: None)
assert threading.active_count() == 1
assert not {"broker", "raft", "grpc", "pydantic", "fastavro", "opentelemetry"} & sys.modules.keys()
"""
    subprocess.run([sys.executable, "-c", program], check=True)
