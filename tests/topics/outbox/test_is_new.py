"""`Record.is_new` with each driver: it is true once, and its row is part of the caller's transaction."""

import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import timedelta

import aiosqlite
import asyncpg
import psycopg
import psycopg2
import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.ext import asyncio as sa_async

import chronik
from tests.processes import wait_until
from tests.topics.outbox.test_using import asynchronous_connections, blocking_connections, engine_of

pytestmark = pytest.mark.slow
NO_TRANSACTION = "needs an open transaction"


def record_of(record_id="1"):
    return chronik.Record(None, topic="orders", group="billing", id=record_id)


def rows(shop):
    return shop.execute("select count(*) from chronik_outbox_handled")[0][0]


def test_blocking_connections(any_shop):
    for number, connection in enumerate(blocking_connections(any_shop)):
        record = record_of(f"{number}'; -- ? %s :é")
        assert record.is_new(using=connection) is True
        connection.rollback()
        assert record.is_new(using=connection)
        assert rows(any_shop) == number
        connection.commit()
        assert record.is_new(using=connection) is False
        connection.close()


async def test_asynchronous_connections(any_shop):
    async for connection in asynchronous_connections(any_shop):
        record = record_of(str(rows(any_shop)))
        assert await record.ais_new(using=connection) is True
        await connection.rollback()
        assert await record.ais_new(using=connection)
        await connection.commit()
        assert await record.ais_new(using=connection) is False
        with pytest.raises(TypeError, match="ais_new"):
            record.is_new(using=connection)
        await connection.close()


async def test_a_connection_of_asyncpgs_pool(shop):
    async with asyncpg.create_pool(shop.url, min_size=1) as pool, pool.acquire() as connection:
        with pytest.raises(chronik.TopicError, match=NO_TRANSACTION):
            await record_of().ais_new(using=connection)
        for expected in (True, False):
            async with connection.transaction():
                assert await record_of().ais_new(using=connection) is expected


def test_an_id_counts_within_its_group_and_topic(any_shop):
    first = record_of()
    others = [replace(first, group="mail"), replace(first, topic="refunds"), replace(first, id="2")]
    with any_shop.transaction() as connection:
        assert all(one.is_new(using=connection) for one in (first, *others))
        assert not replace(first, partition=1, offset=7).is_new(using=connection)


def autocommitting_connections(shop):
    if shop.url.startswith("sqlite"):
        drivers = ["pysqlite"]
        yield sqlite3.connect(shop.url.removeprefix("sqlite:///"), isolation_level=None)
    else:
        drivers = ["psycopg", "psycopg2"]
        yield psycopg.connect(shop.url, autocommit=True)
        old = psycopg2.connect(shop.url)
        old.autocommit = True
        yield old
    for driver in drivers:
        engine = engine_of(shop, driver).execution_options(isolation_level="AUTOCOMMIT")
        yield from (engine.connect(), orm.Session(engine))


def test_autocommit_is_refused_because_a_crash_would_skip_the_value(any_shop):
    for connection in autocommitting_connections(any_shop):
        with pytest.raises(chronik.TopicError, match=NO_TRANSACTION):
            record_of().is_new(using=connection)
        connection.close()
    assert rows(any_shop) == 0


async def test_autocommit_is_refused_in_a_coroutine(any_shop):
    if any_shop.url.startswith("sqlite"):
        drivers = ["aiosqlite"]
        connections = [await aiosqlite.connect(any_shop.url.removeprefix("sqlite:///"), isolation_level=None)]
    else:
        drivers = ["psycopg", "asyncpg"]
        connections = [await psycopg.AsyncConnection.connect(any_shop.url, autocommit=True)]
    for driver in drivers:
        engine = engine_of(any_shop, driver, sa_async.create_async_engine)
        connections.append(sa_async.AsyncSession(engine.execution_options(isolation_level="AUTOCOMMIT")))
    for connection in connections:
        with pytest.raises(chronik.TopicError, match=NO_TRANSACTION):
            await record_of().ais_new(using=connection)
        await connection.close()
    assert rows(any_shop) == 0


def test_a_transaction_on_a_connection_with_autocommit_is_accepted(shop):
    with psycopg.connect(shop.url, autocommit=True) as connection, connection.transaction():
        assert record_of().is_new(using=connection)


DJANGO = """
import asyncio, chronik, django, pytest
from django.conf import settings

settings.configure(DATABASES={"default": %r})
django.setup()
from django.db import connection, transaction

record = chronik.Record(None, topic="orders", group="billing", id="1")
with pytest.raises(chronik.TopicError, match="needs an open transaction"):
    record.is_new(using=connection)
with pytest.raises(chronik.TopicError, match="needs an open transaction"):
    asyncio.run(record.ais_new(using=connection))
with transaction.atomic():
    assert record.is_new(using=connection)
    transaction.set_rollback(True)
for expected in (True, False):
    with transaction.atomic():
        assert record.is_new(using="default") is expected
"""


def test_django(any_shop):
    url = sa.make_url(any_shop.url)
    settings = {"ENGINE": f"django.db.backends.{url.drivername.replace('sqlite', 'sqlite3')}", "NAME": url.database}
    settings |= {"HOST": url.host, "PORT": url.port, "USER": url.username}
    subprocess.run([sys.executable, "-c", DJANGO % settings], check=True)
    assert rows(any_shop) == 1


@pytest.mark.parametrize("is_committed", [True, False])
def test_a_second_delivery_waits_for_the_transaction_of_the_first(shop, is_committed):
    with ThreadPoolExecutor(1) as thread, psycopg.connect(shop.url) as second, psycopg.connect(shop.url) as first:
        assert record_of().is_new(using=first)
        answer = thread.submit(record_of().is_new, using=second)
        wait_until("the second to wait", lambda: shop.execute("select 1 from pg_locks where not granted"))
        if is_committed:
            first.commit()
        else:
            first.rollback()
        assert answer.result() is not is_committed


@pytest.mark.parametrize("level", [psycopg.IsolationLevel.REPEATABLE_READ, psycopg.IsolationLevel.SERIALIZABLE])
def test_an_older_snapshot_fails_instead_of_repeating_the_value(shop, level):
    with psycopg.connect(shop.url) as late:
        late.isolation_level = level
        late.execute("select 1")
        with shop.transaction() as connection:
            assert record_of().is_new(using=connection)
        with pytest.raises(psycopg.errors.SerializationFailure):
            record_of().is_new(using=late)
        late.rollback()
        assert not record_of().is_new(using=late)


def test_the_call_is_one_statement(postgres, shop):
    from benchmarks.once import statements

    shop.execute("create table totals as select 0 as cents")
    assert (statements(postgres, shop.url, asks=True), statements(postgres, shop.url, asks=False)) == (4, 3)


def test_bad_calls_say_what_to_do(any_shop):
    with any_shop.transaction() as connection:
        for record in (chronik.Record(None), replace(record_of(), group=""), replace(record_of(), id="")):
            with pytest.raises(ValueError, match="the record of a handler"):
                record.is_new(using=connection)
        with pytest.raises(ValueError, match="at least an hour"):
            record_of().is_new(using=connection, keep=timedelta(minutes=1))
        with pytest.raises(TypeError, match="the connection of your transaction"):
            record_of().is_new(using=None)
    any_shop.execute("drop table chronik_outbox_handled")
    with pytest.raises((sqlite3.Error, psycopg.Error), match="chronik outbox create"), any_shop.transaction() as connection:
        record_of().is_new(using=connection)
