"""`read` yields each committed record once."""

import asyncio
import threading
from datetime import UTC, datetime, timedelta

import pytest

import chronik
from chronik._kafka.client.administration import topics
from chronik._kafka.client.connection import metadata
from tests.integration.jobs.topics.support import PATIENCE_S, Order, client_of, values

pytestmark = pytest.mark.smoke

orders = chronik.Topic("orders", Order)


def test_since_takes_a_time_in_each_form(kafka):
    now = datetime.now(UTC)
    for hours in (3, 1):
        kafka.produce("orders", f'{{"number": {hours}}}', timestamp=now - timedelta(hours=hours))
    for since in ("2h", timedelta(hours=2), now - timedelta(hours=2), (now - timedelta(hours=2)).isoformat()):
        assert values(orders, since=since) == [Order(1)]
    assert values(orders, since="now") == values(orders, since=now) == []
    assert abs(next(iter(orders.read())).timestamp - (now - timedelta(hours=3))) < timedelta(milliseconds=1)


def test_an_invalid_record_raises_after_those_before_it_or_is_skipped(kafka, caplog):
    kafka.produce("orders", '{"number": 0}', "text", '{"number": 2}')
    records = iter(orders.read())
    assert next(records).value == Order(0)
    with pytest.raises(chronik.InvalidValueError, match=r"offset 1 of orders-0.*skip_invalid=True"):
        next(records)
    assert values(orders, skip_invalid=True) == [Order(0), Order(2)] and "offset 1" in caplog.text


def test_a_topic_is_empty_before_its_first_use(shared_kafka, caplog):
    assert values(chronik.Topic("never-written", str)) == []
    assert "never-written does not exist yet" in caplog.text


async def test_following_waits_for_the_topic_and_outlasts_restarts_and_added_partitions(kafka, monkeypatch, caplog):
    monkeypatch.setattr(metadata, "AGE_S_MAX", 0.5)
    seen = []

    async def follow():
        async for record in orders.read(since="now", follow=True):
            seen.append(record.value.number)  # noqa: PERF401 - the loop never ends

    task = asyncio.create_task(follow())
    await kafka.async_wait_for(lambda: "no such topic" in caplog.text, PATIENCE_S)
    await orders.asend(Order(0))
    await kafka.async_wait_for(lambda: seen, PATIENCE_S)
    await asyncio.to_thread(kafka.restart)
    await orders.asend(Order(1))
    await kafka.async_wait_for(lambda: len(seen) > 1, PATIENCE_S)
    with client_of(kafka) as client:
        topics.add_partitions(client, "orders", 2)
    kafka.produce("orders", '{"number": 2}', partition=1)
    await kafka.async_wait_for(lambda: len(seen) > 2, PATIENCE_S)
    task.cancel()
    await kafka.async_wait_for(lambda: not any(one.name.startswith("chronik-read") for one in threading.enumerate()), PATIENCE_S)
    assert seen == [0, 1, 2]


def test_a_topic_that_is_created_again_ends_the_reading(kafka):
    orders.send(Order(0))
    records = iter(orders.read(follow=True))
    next(records)
    kafka.delete_topic("orders")
    orders.send_many([Order(1), Order(2)])
    with pytest.raises(chronik.TopicError, match="deleted and created again"):
        next(records)


def test_without_follow_an_outage_is_an_error_and_no_early_end(kafka):
    blobs = chronik.Topic("blobs", bytes)
    blobs.send_many([bytes(900_000)] * 30)
    records = iter(chronik.Topic("blobs", bytes, timeout=3).read())
    next(records)
    kafka.kill(1)
    with pytest.raises(chronik.TopicError, match="no broker can be reached"):
        list(records)
