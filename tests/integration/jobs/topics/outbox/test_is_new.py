"""`Record.is_new` with each driver: it is true once, and its row is part of the caller's transaction."""

import re
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from uuid import NAMESPACE_OID, uuid5

import aiosqlite
import asyncpg
import psycopg
import psycopg2
import psycopg2.extras
import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.ext import asyncio as sa_async

import chronik
from tests.integration.jobs.topics.outbox.support import Shop, server
from tests.integration.jobs.topics.outbox.test_using import asynchronous_connections, blocking_connections, engine_of
from tests.support.processes import wait_until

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


ROW_FACTORIES = [psycopg.rows.scalar_row, psycopg.rows.namedtuple_row, psycopg.rows.class_row(int), psycopg.rows.kwargs_row(dict)]
MODES = [(is_pipeline, autocommit) for is_pipeline in (False, True) for autocommit in (False, True)]
numbers = chronik.Topic("numbers", int)


@pytest.mark.parametrize(("is_pipeline", "autocommit"), MODES)
def test_each_mode_of_psycopg(shop, is_pipeline, autocommit):
    choices = [{"row_factory": one} for one in ROW_FACTORIES] + [{"cursor_factory": one} for one in (psycopg.ClientCursor, psycopg.RawCursor)]
    for number, options in enumerate(choices):
        with psycopg.connect(shop.url, autocommit=autocommit, **options) as connection, connection.pipeline() if is_pipeline else nullcontext():
            if autocommit:
                connection.execute("select 1")
                with pytest.raises(chronik.TopicError, match=NO_TRANSACTION):
                    record_of().is_new(using=connection)
            for expected in (True, False):
                with connection.transaction():
                    numbers.send(1, using=connection)
                    assert record_of(str(number)).is_new(using=connection) is expected
    assert (rows(shop), shop.count()) == (len(choices), 2 * len(choices))


@pytest.mark.parametrize(("is_pipeline", "autocommit"), MODES)
async def test_each_asynchronous_mode_of_psycopg(shop, is_pipeline, autocommit):
    cursors = (psycopg.AsyncClientCursor, psycopg.AsyncRawCursor)
    choices = [{"row_factory": one} for one in ROW_FACTORIES] + [{"cursor_factory": one} for one in cursors]
    for number, options in enumerate(choices):
        connection = await psycopg.AsyncConnection.connect(shop.url, autocommit=autocommit, **options)
        async with connection, connection.pipeline() if is_pipeline else nullcontext():
            if autocommit:
                await connection.execute("select 1")
                with pytest.raises(chronik.TopicError, match=NO_TRANSACTION):
                    await record_of().ais_new(using=connection)
            for expected in (True, False):
                async with connection.transaction():
                    await numbers.asend(1, using=connection)
                    assert await record_of(str(number)).ais_new(using=connection) is expected
    assert (rows(shop), shop.count()) == (len(choices), 2 * len(choices))


def test_each_cursor_of_psycopg2(shop):
    for factory in (psycopg2.extras.DictCursor, psycopg2.extras.RealDictCursor, psycopg2.extras.NamedTupleCursor):
        with closing(psycopg2.connect(shop.url, cursor_factory=factory)) as connection:
            assert [record_of().is_new(using=connection) for _ in range(2)] == [True, False]


@pytest.mark.parametrize("factory", [sqlite3.Row, lambda cursor, row: row[0], lambda cursor, row: object()])
async def test_each_row_factory_of_sqlite(tmp_path, factory):
    Shop(f"sqlite:///{tmp_path}/shop.db")
    with closing(sqlite3.connect(tmp_path / "shop.db")) as connection:
        connection.row_factory = factory
        assert [record_of().is_new(using=connection) for _ in range(2)] == [True, False]
    async with aiosqlite.connect(tmp_path / "shop.db") as connection:
        connection.row_factory = factory
        assert [await record_of().ais_new(using=connection) for _ in range(2)] == [True, False]


def test_a_commit_outlasts_a_crash_of_a_database_that_does_not_wait_for_its_disk():
    with server("synchronous_commit=off", "wal_writer_delay=10s", "autovacuum=off") as postgres:
        shop = Shop(postgres.url())
        shop.execute("checkpoint")
        with psycopg.connect(shop.url) as connection:
            for number in range(20):
                assert record_of(str(number)).is_new(using=connection)
                connection.commit()
        postgres.kill()
        postgres.start()
        assert rows(shop) == 20


@pytest.mark.parametrize("setting", ["off", "local", "remote_write", "on", "remote_apply"])
def test_only_its_own_transaction_gets_a_stronger_setting(shop, setting):
    with psycopg.connect(shop.url, options=f"-c synchronous_commit={setting}") as connection:
        assert record_of().is_new(using=connection)
        assert connection.execute("show synchronous_commit").fetchone() == ("remote_apply" if setting == "remote_apply" else "on",)
        connection.commit()
        assert connection.execute("show synchronous_commit").fetchone() == (setting,)


def test_the_guides_derived_ids_differ_for_each_group_topic_and_id():
    (recipe,) = re.findall(r"^own_id = (.*)$", (Path(__file__).parents[5] / "docs/guides/handling-once.md").read_text(), re.MULTILINE)
    first = record_of("x" * 255)
    records = [first, replace(first, offset=7), replace(first, group="mail"), replace(first, topic="refunds"), replace(first, id="2")]
    ids = [str(eval(recipe, {"record": one, "uuid5": uuid5, "NAMESPACE_OID": NAMESPACE_OID})) for one in records]
    assert ids[0] == ids[1] and len(set(ids)) == 4 and len(ids[0]) <= 255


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
    log = postgres.home / "log"
    with psycopg.connect(shop.url, autocommit=True, options="-c log_statement=all") as connection, connection.transaction():
        statements_before = log.read_text().count("LOG:")
        assert record_of().is_new(using=connection)
        assert log.read_text().count("LOG:") == statements_before + 1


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
