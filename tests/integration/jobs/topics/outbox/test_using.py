"""`using=` with each driver: the row is part of the caller's transaction, and becomes the record that `send` would have stored."""

import asyncio
import socket
import sqlite3
import subprocess
import sys
from datetime import UTC, datetime
from types import SimpleNamespace
from uuid import UUID

import aiosqlite
import asyncpg
import psycopg
import psycopg.rows
import psycopg2
import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.ext import asyncio as sa_async

import chronik
from chronik._topics.outbox import using
from tests.integration.jobs.topics.outbox.support import Shop
from tests.integration.jobs.topics.support import Order, values

pytestmark = pytest.mark.slow
numbers = chronik.Topic("numbers", int)


def engine_of(shop, driver, make=sa.create_engine):
    return make(shop.url.replace("://", f"+{driver}://", 1), poolclass=sa.NullPool)


def blocking_connections(shop):
    if shop.url.startswith("sqlite"):
        engines = [engine_of(shop, "pysqlite")]
        yield sqlite3.connect(shop.url.removeprefix("sqlite:///"))
    else:
        engines = [engine_of(shop, "psycopg"), engine_of(shop, "psycopg2")]
        yield psycopg.connect(shop.url, row_factory=psycopg.rows.dict_row)
        yield psycopg2.connect(shop.url)
    for engine in engines:
        yield from (engine.connect(), orm.Session(engine), orm.scoped_session(orm.sessionmaker(engine)))


async def asynchronous_connections(shop):
    if shop.url.startswith("sqlite"):
        drivers = ["aiosqlite"]
        yield await aiosqlite.connect(shop.url.removeprefix("sqlite:///"))
    else:
        drivers = ["psycopg", "asyncpg"]
        yield await psycopg.AsyncConnection.connect(shop.url)
    for driver in drivers:
        engine = engine_of(shop, driver, sa_async.create_async_engine)
        yield await engine.connect()
        yield sa_async.AsyncSession(engine)
        yield sa_async.async_scoped_session(sa_async.async_sessionmaker(engine), asyncio.current_task)


def test_blocking_connections(kafka, any_shop):
    expected = []
    for connection in blocking_connections(any_shop):
        numbers.send(-1, using=connection)
        connection.rollback()
        numbers.send(1, key="a", headers={"b": "c"}, using=connection)
        numbers.send_many([2, 3], using=connection)
        assert any_shop.count() == 0
        kafka.relay(connection)
        connection.commit()
        connection.close()
        expected += [1, 2, 3]
    assert values(numbers) == expected and any_shop.count() == 0


async def test_asynchronous_connections(kafka, any_shop):
    expected = []
    async for connection in asynchronous_connections(any_shop):
        await numbers.asend(-1, using=connection)
        await connection.rollback()
        await numbers.asend(1, using=connection)
        await numbers.asend_many([2, 3], using=connection)
        assert any_shop.count() == len(expected)
        with pytest.raises(TypeError, match="is asynchronous; call asend"):
            numbers.send(-1, using=connection)
        await connection.commit()
        await connection.close()
        expected += [1, 2, 3]
    kafka.relay(any_shop.url)
    assert values(numbers) == expected


async def test_a_connection_of_asyncpgs_pool(kafka, shop):
    async with asyncpg.create_pool(shop.url, min_size=1) as pool, pool.acquire() as connection:
        with pytest.raises(ZeroDivisionError):
            async with connection.transaction():
                await numbers.asend(-1, using=connection)
                raise ZeroDivisionError
        async with connection.transaction():
            await numbers.asend(1, key=b"\xff", using=connection)
        with pytest.raises(TypeError, match=r"asyncpg\.pool\.Pool"):
            await numbers.asend(-1, using=pool)
    async with sa_async.AsyncSession(engine_of(shop, "asyncpg", sa_async.create_async_engine)) as session:
        with pytest.raises(TypeError, match="run_sync"):
            kafka.relay(session)
        await session.run_sync(kafka.relay)
    assert values(numbers) == [1]


DJANGO = """
import asyncio, sys
import chronik, django
from django.conf import settings

settings.configure(DATABASES={"default": %r})
django.setup()
from django.db import connection, connections, transaction

numbers = chronik.Topic("numbers", int)
with transaction.atomic():
    numbers.send(1, using=connection)
    with transaction.atomic():
        numbers.send(-1, using=connection)
        transaction.set_rollback(True)
    numbers.send_many([2, 3], using="default")
    numbers.send(4, using=connections["default"])
asyncio.run(numbers.asend(5, using=connection))
"""


def test_django(kafka, any_shop):
    url = sa.make_url(any_shop.url)
    settings = {"ENGINE": f"django.db.backends.{url.drivername.replace('sqlite', 'sqlite3')}", "NAME": url.database}
    settings |= {"HOST": url.host, "PORT": url.port, "USER": url.username}
    subprocess.run([sys.executable, "-c", DJANGO % settings], check=True)
    kafka.relay(any_shop.url)
    assert values(numbers) == [1, 2, 3, 4, 5]


TWO_DATABASES = """
import chronik, django, pytest
from django.conf import settings

settings.configure(DATABASES={name: {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"} for name in ("default", "other")})
django.setup()
from django.db import connection, connections, transaction

numbers = chronik.Topic("numbers", int)
chronik.create_outbox("other")
with transaction.atomic(using="other"):
    chronik.create_outbox(connection)
    for wrong in (connection, "default"):
        with pytest.raises(chronik.TopicError, match="pass using='other'"):
            numbers.send(-1, using=wrong)
    numbers.send(1, using="other")
    with transaction.atomic():
        numbers.send(2, using=connection)
numbers.send(3, using=connection)
print([connections[name].cursor().execute("select value from chronik_outbox").fetchall() for name in ("other", "default")])
"""


def test_django_refuses_a_database_outside_the_open_transaction():
    done = subprocess.run([sys.executable, "-c", TWO_DATABASES], capture_output=True, text=True, check=False)
    assert done.stdout == "[[(b'1',)], [(b'2',), (b'3',)]]\n", done.stderr


def test_a_session_with_two_databases_sends_only_where_it_writes(any_shop, tmp_path):
    class Base(orm.DeclarativeBase):
        pass

    class Item(Base):
        __tablename__ = "items"
        id: orm.Mapped[int] = orm.mapped_column(primary_key=True)

    default_shop = Shop(f"sqlite:///{tmp_path}/default.db")
    default = engine_of(default_shop, "pysqlite")
    items = engine_of(any_shop, "pysqlite" if "sqlite" in any_shop.url else "psycopg")
    Base.metadata.create_all(items)
    with orm.Session(default, binds={Item: items}) as session, session.begin():
        item = Item(id=1)
        session.add(item)
        for _ in ("pending", "flushed"):
            with pytest.raises(chronik.TopicError, match="one could commit without the other"):
                numbers.send(-1, using=session)
        numbers.send(1, using=session.connection(bind_arguments={"mapper": Item}))
    with orm.Session(default, binds={Item: items}) as session, session.begin():
        only_read = session.get(Item, 1)
        numbers.send(only_read.id, using=session)
    with orm.Session(binds={Item: items, sa.table("others"): default}) as session, session.begin():
        with pytest.raises(chronik.TopicError, match="no default database"):
            numbers.send(-1, using=session)
        session.add(Item(id=2))
        numbers.send(2, using=session)
    assert (any_shop.count(), default_shop.count()) == (2, 1)


def test_a_session_writes_its_changes_first_and_a_listener_may_send(any_shop):
    class Base(orm.DeclarativeBase):
        pass

    class Item(Base):
        __tablename__ = "items"
        id: orm.Mapped[int] = orm.mapped_column(primary_key=True)

    engine = engine_of(any_shop, "pysqlite" if "sqlite" in any_shop.url else "psycopg")
    Base.metadata.create_all(engine)
    with orm.Session(engine) as session, session.begin():
        sa.event.listen(session, "after_flush", lambda *_: numbers.send(1, using=session))
        session.add(Item(id=1))
        numbers.send(2, using=session)
    assert [bytes(value) for (value,) in any_shop.execute("select value from chronik_outbox order by id")] == [b"1", b"2"]


def test_a_row_becomes_the_record_of_a_direct_send(kafka, any_shop):
    hostile = "'); drop table chronik_outbox; -- %s ? $1 \0 é"
    cases = [
        (Order, {"schema": True}, Order(1), {"key": UUID(int=5), "at": datetime(2040, 1, 1, tzinfo=UTC)}),
        (str, {}, hostile, {"key": hostile, "headers": {hostile: hostile, "binary": b"\xff\0", "empty": ""}}),
        (bytes, {}, b"", {"key": b""}),
        (Order | None, {}, None, {"key": 7}),
    ]
    for number, (kind, options, value, arguments) in enumerate(cases):
        kafka.create_topic(f"case{number}", 5)
        topic = chronik.Topic(f"case{number}", kind, **options)
        any_shop.send(topic, [value], **arguments)
        kafka.relay(any_shop.url)
        topic.send(value, **arguments)
        relayed, direct = kafka.records(topic.name)
        assert (relayed.partition, relayed.key, relayed.value, relayed.headers) == (direct.partition, direct.key, direct.value, direct.headers)
        sent, later = topic.read()
        assert abs(later.timestamp - sent.timestamp).total_seconds() < 100


def test_it_contacts_neither_broker_nor_registry(monkeypatch):
    monkeypatch.setattr(socket, "socket", None)
    connection = sqlite3.connect(":memory:")
    chronik.create_outbox(connection)
    chronik.create_outbox(connection)
    chronik.Topic("orders", Order, schema=True).send(Order(1), using=connection)
    with pytest.raises(chronik.InvalidValueError):
        numbers.send("one", using=connection)
    assert connection.execute("select topic from chronik_outbox").fetchall() == [("orders",)]
    connection.close()


def test_a_missing_table_is_the_drivers_error_with_advice(any_shop):
    any_shop.execute("drop table chronik_outbox")
    for connection in blocking_connections(any_shop):
        with pytest.raises((sqlite3.Error, psycopg.Error, psycopg2.Error, sa.exc.DBAPIError)) as raised:
            numbers.send(1, using=connection)
        assert "chronik outbox create" in raised.value.__notes__[0]
        connection.close()


async def test_other_databases_and_objects_are_refused_by_name(monkeypatch):
    for wrong, name in ((sa.create_engine("sqlite://"), "Engine"), ("sqlite:///shop.db", "not a str"), (False, "not a bool")):
        with pytest.raises(TypeError, match=name):
            numbers.send(1, using=wrong)
    with sa.create_engine("sqlite://").connect() as connection, pytest.raises(TypeError, match="asend needs an asynchronous connection"):
        await numbers.asend(1, using=connection)
    monkeypatch.setattr(using, "is_django", lambda _: True)
    with pytest.raises(TypeError, match="but this database is mysql"):
        numbers.send(1, using=SimpleNamespace(vendor="mysql"))


def test_creating_the_tables_again_does_not_wait_for_writers(shop):
    with shop.transaction() as writer, shop.transaction() as migration:
        numbers.send(1, using=writer)
        migration.execute("set lock_timeout = 1")
        chronik.create_outbox(migration)
        assert "tables exist" in shop.command("create")
