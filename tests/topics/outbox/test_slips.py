"""Handlers with ordinary slips around `is_new`, on a real worker: each effect happens once, or the attempt fails. Correct handlers are left alone."""

import asyncio
import inspect
import re
import signal
import sqlite3
import subprocess
import sys
import threading
from collections import Counter
from contextlib import asynccontextmanager, closing, nullcontext, suppress
from contextvars import ContextVar
from functools import partial
from types import ModuleType

import aiosqlite
import asyncpg
import psycopg
import psycopg2
import psycopg_pool
import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.ext import asyncio as sa_async

import chronik
from chronik._topics.outbox import attempts, claims
from tests.conditions import WAIT_S
from tests.topics.outbox.support import Shop, sql
from tests.topics.outbox.test_using import engine_of
from tests.topics.support import CHRONIK, environment

pytestmark = pytest.mark.slow
jobs = chronik.Topic("jobs", str)
handler = partial(jobs.handler, group="g", backoff=0.01, attempts=3)
NOT_COMMITTED = "has returned without committing"
SLIPS = ("no rollback", "no commit", "closed", "rolled back", "correct")


@pytest.fixture(autouse=True)
def _nothing_is_left():
    yield
    left = dict(claims._holders), dict(attempts._running)
    claims._holders.clear()
    assert left == ({}, {})


def prepare(shop):
    shop.execute("create table effects (name text)")
    return shop


def effects(shop):
    return Counter(name for (name,) in shop.execute("select name from effects"))


def insert(connection, name):
    """Its result is awaitable if the connection is asynchronous."""
    statement = f"insert into effects values ('{name}')"
    if type(connection).__module__.startswith("sqlalchemy"):
        return connection.execute(sa.text(statement))
    return (connection if hasattr(connection, "execute") else connection.cursor()).execute(statement)


async def until(condition):
    async with asyncio.timeout(WAIT_S):
        while not await asyncio.to_thread(condition):
            await asyncio.sleep(0.02)


async def handle(kafka, *names):
    """As in production, which `kafka.run` is not."""
    await jobs.asend_many(names)
    async with chronik.running():
        await until(lambda: kafka.lag("g") == 0)


def failures(caplog):
    return [str(one.exc_info[1]) for one in caplog.records if one.name == "chronik" and one.exc_info]


def blocking_kinds(shop):
    if shop.url.startswith("sqlite"):
        kinds = {"sqlite3": partial(sqlite3.connect, shop.url.removeprefix("sqlite:///"), WAIT_S)}
        drivers = ["pysqlite"]
    else:
        kinds = {"psycopg": partial(psycopg.connect, shop.url), "psycopg2": partial(psycopg2.connect, shop.url)}
        drivers = ["psycopg", "psycopg2"]
    for driver in drivers:
        engine = engine_of(shop, driver)
        scoped = orm.scoped_session(orm.sessionmaker(engine))
        kinds |= {f"{driver} connection": engine.connect, f"{driver} session": partial(orm.Session, engine)}
        kinds[f"{driver} scoped"] = lambda scoped=scoped: scoped
    return kinds


def asynchronous_kinds(shop):
    if shop.url.startswith("sqlite"):
        kinds = {"aiosqlite": partial(aiosqlite.connect, shop.url.removeprefix("sqlite:///"), timeout=WAIT_S)}
        drivers = ["aiosqlite"]
    else:
        kinds = {"psycopg": partial(psycopg.AsyncConnection.connect, shop.url), "asyncpg": partial(asyncpg.connect, shop.url)}
        drivers = ["psycopg", "asyncpg"]
    for driver in drivers:
        engine = engine_of(shop, driver, sa_async.create_async_engine)
        scoped = sa_async.async_scoped_session(sa_async.async_sessionmaker(engine), lambda: 0)
        kinds |= {f"{driver} connection": engine.connect, f"{driver} session": partial(sa_async.AsyncSession, engine)}
        kinds[f"{driver} scoped"] = lambda scoped=scoped: scoped
    return kinds


def check_slips(shop, kinds, calls, caplog):
    """A slip happens in the first attempt. Only for a closed connection of sqlite3, the worker cannot tell a slip from a rollback."""
    warned = {"sqlite3/closed"} & set(calls)
    once = {f"{kind}/{slip}" for kind in kinds for slip in SLIPS if slip != "rolled back"} - warned
    assert effects(shop) == dict.fromkeys(once, 1)
    assert calls == {name: 2 if name in once and not name.endswith("correct") else 1 for name in calls}
    assert sum(NOT_COMMITTED in text for text in failures(caplog)) == 2 * len(kinds) - len(warned)
    assert caplog.text.count("finished without its effects") == len(warned)


async def test_plain_handlers_that_keep_a_connection_for_each_thread(kafka, any_shop, caplog):
    kinds = blocking_kinds(prepare(any_shop))
    kept = threading.local()
    calls = Counter()

    @handler(concurrency=1)
    def work(name, record):
        calls[name] += 1
        kind, slip = name.split("/")
        slip = slip if record.attempt == 1 else "correct"
        if kind not in vars(kept):
            vars(kept)[kind] = kinds[kind]()
        connection = vars(kept)[kind]
        if record.is_new(using=connection):
            if slip == "no rollback":
                raise ConnectionError("the payment service is away")
            insert(connection, name)
        if slip == "closed":
            vars(kept).pop(kind).close()
        elif slip == "rolled back":
            connection.rollback()
        elif slip == "correct":
            connection.commit()

    await handle(kafka, *(f"{kind}/{slip}" for kind in kinds for slip in SLIPS))
    check_slips(any_shop, kinds, calls, caplog)


async def test_coroutines_that_keep_a_connection(kafka, any_shop, caplog):
    kinds = asynchronous_kinds(prepare(any_shop))
    kept = {}
    calls = Counter()

    @handler(concurrency=1)
    async def work(name, record):
        calls[name] += 1
        kind, slip = name.split("/")
        slip = slip if record.attempt == 1 else "correct"
        if kind not in kept:
            made = kinds[kind]()
            kept[kind] = await made if inspect.isawaitable(made) else made
        connection = kept[kind]
        if kind == "asyncpg":
            await connection.execute("begin")
        if await record.ais_new(using=connection):
            if slip == "no rollback":
                raise ConnectionError("the payment service is away")
            await insert(connection, name)
        if slip == "closed":
            await kept.pop(kind).close()
        elif slip in ("rolled back", "correct"):
            end = "commit" if slip == "correct" else "rollback"
            await (connection.execute(end) if kind == "asyncpg" else getattr(connection, end)())

    try:
        await handle(kafka, *(f"{kind}/{slip}" for kind in kinds for slip in SLIPS))
    finally:
        for connection in kept.values():
            await connection.close()
    check_slips(any_shop, kinds, calls, caplog)


@pytest.mark.parametrize("connect", [psycopg.connect, psycopg2.connect])
async def test_calls_that_share_one_connection_take_turns(kafka, shop, connect):
    """Otherwise the commit of one would store the id of another that then fails."""
    names = list(map(str, range(40)))
    with closing(connect(prepare(shop).url)) as connection:

        @handler(concurrency=10)
        def work(name, record):
            if record.is_new(using=connection):
                insert(connection, f"debit {name}")
                if record.attempt == 1 and int(name) % 2:
                    raise ConnectionError("the payment service is away")
                insert(connection, f"credit {name}")
            connection.commit()

        await handle(kafka, *names)
    assert effects(shop) == {f"{side} {name}": 1 for name in names for side in ("debit", "credit")}


async def test_coroutines_that_share_one_connection_take_turns(kafka, shop):
    names = list(map(str, range(40)))
    async with await psycopg.AsyncConnection.connect(prepare(shop).url) as connection:

        @handler(concurrency=10)
        async def work(name, record):
            if await record.ais_new(using=connection):
                await insert(connection, name)
                if record.attempt == 1 and int(name) % 2:
                    raise ConnectionError("the payment service is away")
            await connection.commit()

        await handle(kafka, *names)
    assert effects(shop) == dict.fromkeys(names, 1)


DIVISION = "select 1 / 0"
DIVISION_ERRORS = (psycopg.DataError, asyncpg.DataError, sa.exc.DBAPIError)


def run(connection, statement):
    return connection.execute(sa.text(statement) if type(connection).__module__.startswith("sqlalchemy") else statement)


@asynccontextmanager
async def block(shop):
    async with await psycopg.AsyncConnection.connect(shop.url) as connection, connection.transaction():
        yield connection


@asynccontextmanager
async def pooled_block(shop):
    async with asyncpg.create_pool(shop.url, min_size=1) as pool, pool.acquire() as connection, connection.transaction():
        yield connection


async def test_a_commit_after_a_caught_error_fails_the_attempt(kafka, shop, caplog):
    """PostgreSQL turns it into a rollback. After a savepoint, the commit is real."""
    kinds = {name: connect for name, connect in blocking_kinds(prepare(shop)).items() if name != "psycopg2"}
    calls = Counter()

    @handler(concurrency=1)
    def work(name, record):
        calls[name] += 1
        with closing(kinds[name]()) as connection:
            assert record.is_new(using=connection)
            insert(connection, name)
            savepoint = getattr(connection, "begin_nested", None) or connection.transaction
            with suppress(*DIVISION_ERRORS), savepoint() if record.attempt > 1 else nullcontext():
                run(connection, DIVISION)
            connection.commit()
            run(connection, "select 1")  # the close discards only this later transaction

    await handle(kafka, *kinds)
    assert (effects(shop), calls) == (dict.fromkeys(kinds, 1), dict.fromkeys(kinds, 2))
    assert [NOT_COMMITTED in text for text in failures(caplog)] == [True] * len(kinds)


async def test_a_block_that_ends_after_a_caught_error_fails_the_attempt(kafka, shop, caplog):
    sessions = sa_async.async_sessionmaker(engine_of(prepare(shop), "asyncpg", sa_async.create_async_engine))
    kinds = {"session": sessions.begin, "psycopg": partial(block, shop), "asyncpg": partial(pooled_block, shop)}

    @handler()
    async def work(name, record):
        async with kinds[name]() as connection:
            assert await record.ais_new(using=connection)
            await insert(connection, name)
            if record.attempt == 1:
                with suppress(*DIVISION_ERRORS):
                    await run(connection, DIVISION)

    await handle(kafka, *kinds)
    assert effects(shop) == dict.fromkeys(kinds, 1) and [NOT_COMMITTED in text for text in failures(caplog)] == [True] * len(kinds)


async def test_asyncpg_may_go_on_after_a_savepoint(kafka, shop, caplog):
    @handler()
    async def work(name, record):
        async with pooled_block(shop) as connection:
            assert await record.ais_new(using=connection)
            await insert(connection, name)
            with suppress(*DIVISION_ERRORS):
                async with connection.transaction():
                    await run(connection, DIVISION)

    prepare(shop)
    await handle(kafka, "a")
    assert effects(shop) == {"a": 1} and not failures(caplog)


async def test_a_coroutine_may_catch_the_error_that_has_ended_its_block(kafka, shop, caplog):
    engine = engine_of(prepare(shop), "asyncpg", sa_async.create_async_engine)
    kinds = {
        "session": partial(sa_async.AsyncSession, engine),
        "connection": engine.connect,
        "psycopg": partial(block, shop),
        "asyncpg": partial(pooled_block, shop),
    }

    @handler()
    async def work(name, record):
        with suppress(*DIVISION_ERRORS):
            async with kinds[name]() as connection:
                assert await record.ais_new(using=connection)
                await run(connection, DIVISION)

    await handle(kafka, *kinds)
    assert not failures(caplog)


async def test_a_statement_after_a_caught_error_is_rolled_back(kafka, shop):
    with closing(psycopg.connect(prepare(shop).url)) as connection:

        @handler()
        def work(name, record):
            if record.is_new(using=connection):
                if record.attempt == 1:
                    with suppress(psycopg.DataError):
                        run(connection, DIVISION)
                insert(connection, name)
            connection.commit()

        await handle(kafka, "a")
    assert effects(shop) == {"a": 1}


async def test_an_exception_from_before_is_new_excuses_no_close(kafka, shop):
    engine = engine_of(prepare(shop), "psycopg")

    @handler()
    def work(name, record):
        try:
            raise LookupError("not in the cache")
        except LookupError:
            with orm.Session(engine) as session:
                assert record.is_new(using=session)
                insert(session, name)
                if record.attempt > 1:
                    session.commit()

    await handle(kafka, "a")
    assert effects(shop) == {"a": 1}


async def test_the_rollback_of_a_pool_is_not_that_of_the_handler(kafka, shop, caplog):
    with psycopg_pool.ConnectionPool(prepare(shop).url, min_size=1, open=False) as pool:

        @handler()
        def work(name, record):
            connection = pool.getconn()
            try:
                assert record.is_new(using=connection)
                insert(connection, name)
                if name == "rolled back":
                    connection.rollback()
                elif record.attempt > 1:
                    connection.commit()
            finally:
                pool.putconn(connection)

        await handle(kafka, "no commit", "rolled back")
    assert effects(shop) == {"no commit": 1} and [NOT_COMMITTED in text for text in failures(caplog)] == [True]


def test_a_driver_that_another_thread_is_importing_is_not_yet_in_use(shop, monkeypatch):
    monkeypatch.setitem(sys.modules, "django.db.backends.base.base", ModuleType("base"))
    with shop.transaction() as connection:
        assert chronik.Record("a", group="g", id="1").is_new(using=connection)


async def test_a_savepoint_is_no_commit(kafka, shop, caplog):
    with closing(psycopg.connect(prepare(shop).url)) as connection:

        @handler()
        def work(name, record):
            if record.attempt == 1:
                connection.execute("select 1")  # it begins a transaction, so the block is only a savepoint
            with connection.transaction():
                if record.is_new(using=connection):
                    insert(connection, name)

        await handle(kafka, "a")
    assert effects(shop) == {"a": 1} and [NOT_COMMITTED in text for text in failures(caplog)] == [True]


@pytest.mark.parametrize("has_failed", [False, True])
async def test_the_next_user_of_a_pooled_connection_keeps_its_transaction(kafka, any_shop, caplog, has_failed):
    if prepare(any_shop).url.startswith("sqlite"):
        connections = {"sqlite3": sqlite3.connect(any_shop.url.removeprefix("sqlite:///"), check_same_thread=False)}
    else:
        connections = {"psycopg": psycopg.connect(any_shop.url), "psycopg2": psycopg2.connect(any_shop.url)}

    @handler(attempts=1)
    def work(name, record):
        assert record.is_new(using=connections[name])
        connections[name].commit()
        insert(connections[name], "of the next user")
        if has_failed:
            raise ConnectionError("after the commit")

    await handle(kafka, *connections)
    for connection in connections.values():
        connection.commit()
        connection.close()
    assert effects(any_shop) == {"of the next user": len(connections)}
    assert failures(caplog) == ["after the commit"] * len(connections) * has_failed


@pytest.mark.parametrize("hook", ["plain", "async"])
async def test_a_hook_may_commit(kafka, any_shop, caplog, hook):
    sessions = orm.sessionmaker(sa.create_engine(prepare(any_shop).url.replace("postgresql:", "postgresql+psycopg:"), poolclass=sa.NullPool))
    present = ContextVar("session")

    def plain(record):
        with sessions.begin() as session:
            present.set(session)
            yield

    async def asynchronous(record):
        with sessions.begin() as session:
            present.set(session)
            yield

    if hook == "async" and any_shop.url.startswith("sqlite"):
        sessions.configure(bind=sa.create_engine(any_shop.url, connect_args={"check_same_thread": False}, poolclass=sa.NullPool))
    chronik.around_call(plain if hook == "plain" else asynchronous)

    @handler(concurrency=1)
    def work(name, record):
        with present.get().begin_nested():
            if record.is_new(using=present.get()):
                insert(present.get(), name)

    await handle(kafka, "a", "b")
    assert effects(any_shop) == {"a": 1, "b": 1} and not failures(caplog)


async def test_a_slip_is_noticed_after_an_asynchronous_hook(kafka, shop, caplog):
    session = orm.scoped_session(orm.sessionmaker(engine_of(prepare(shop), "psycopg")))

    @chronik.around_call
    async def traced(record):
        yield

    @handler()
    def work(name, record):
        if record.is_new(using=session):
            if record.attempt == 1:
                raise ConnectionError("away")
            insert(session, name)
        if record.attempt == 3:
            session.commit()

    await handle(kafka, "a")
    assert effects(shop) == {"a": 1} and [NOT_COMMITTED in text for text in failures(caplog)] == [False, True]


async def test_a_handler_may_catch_an_error_or_repeat_its_transaction(kafka, shop, caplog):
    engine = engine_of(prepare(shop), "psycopg")

    @handler()
    def work(name, record):
        with suppress(LookupError), orm.Session(engine) as session:
            assert record.is_new(using=session)
            if name == "caught":
                raise LookupError
        if name == "repeated":
            with orm.Session(engine) as session:
                assert record.is_new(using=session)
                insert(session, name)
                assert not record.is_new(using=session)
                session.commit()

    await handle(kafka, "caught", "repeated")
    assert effects(shop) == {"repeated": 1} and not failures(caplog)


async def test_a_thread_that_outlasts_its_attempt_keeps_its_transaction(kafka, shop):
    """After a rollback, it would commit its effect without the id, and the retry would repeat it."""
    has_stored = threading.Event()
    is_retried = threading.Event()

    def store(name, record):
        with psycopg.connect(shop.url) as connection:
            if record.is_new(using=connection):
                has_stored.set()
                assert is_retried.wait(WAIT_S)
                insert(connection, name)

    @handler()
    async def work(name, record):
        if record.attempt > 1:
            is_retried.set()
        storing = asyncio.get_running_loop().run_in_executor(None, store, name, record)
        if record.attempt == 1:
            await until(has_stored.is_set)
            raise TimeoutError
        await storing

    prepare(shop)
    await handle(kafka, "a")
    assert effects(shop) == {"a": 1}
    (abandoned,) = claims._holders.values()
    abandoned.release()


async def test_an_attempt_fails_in_time_while_the_database_hangs(kafka, postgres, shop, caplog, monkeypatch):
    monkeypatch.setattr(attempts, "END_S", 0.2)
    async with await psycopg.AsyncConnection.connect(prepare(shop).url) as connection:

        @handler()
        async def work(name, record):
            if await record.ais_new(using=connection):
                await insert(connection, name)
            if record.attempt == 1:
                postgres.send_signal(signal.SIGSTOP)
            else:
                await connection.commit()

        handling = asyncio.create_task(handle(kafka, "a"))
        try:
            await until(lambda: failures(caplog))
        finally:
            postgres.send_signal(signal.SIGCONT)
            await handling
    assert effects(shop) == {"a": 1} and ["has not answered" in text for text in failures(caplog)] == [True]


@pytest.mark.parametrize("connect", [psycopg.connect, psycopg2.connect])
async def test_a_correct_handler_causes_one_statement(kafka, postgres, shop, connect):
    with closing(connect(shop.url, options="-c log_statement=all")) as connection:

        @handler(concurrency=1)
        def work(name, record):
            assert record.is_new(using=connection)
            connection.commit()

        log = postgres.home / "log"
        before = len(log.read_text())
        await handle(kafka, "a", "b")
    statements = re.findall(r"LOG: +(?:statement|execute \S+): (\w+)", log.read_text()[before:])
    assert statements == ["BEGIN", "insert", "COMMIT"] * 2


async def test_a_reset_of_the_group_repeats_only_what_a_restored_database_lacks(kafka, postgres, shop):
    shops = [prepare(shop)]

    @handler()
    def work(name, record):
        with shops[-1].transaction() as connection:
            if record.is_new(using=connection):
                insert(connection, name)

    await handle(kafka, "before")
    sql(postgres.url(), f"create database restored template {shop.url.rpartition('/')[2]}")
    await handle(kafka, "after")
    shops.append(Shop(postgres.url("restored")))
    reset = [*CHRONIK, "group", "reset", "g", "--to-time", "1h"]
    await asyncio.to_thread(subprocess.run, reset, env=environment(kafka.celery_url()), check=True)
    await handle(kafka)
    assert effects(shops[-1]) == {"before": 1, "after": 1}


def test_the_transaction_of_a_test_is_left_to_it(kafka, shop):
    with engine_of(prepare(shop), "psycopg").connect() as connection:
        connection.begin()

        @handler(concurrency=1)
        def work(name, record):
            with orm.Session(connection, join_transaction_mode="create_savepoint") as session, session.begin():
                if record.is_new(using=session):
                    insert(session, name)
            if record.attempt == 1:
                raise ConnectionError("after the commit")

        jobs.send_many(["a", "a", "b"], id=str)
        assert len(kafka.run()) == 3
        assert sorted(connection.scalars(sa.text("select name from effects"))) == ["a", "b"]
        connection.rollback()
    assert not effects(shop)


def test_a_test_shows_a_missing_rollback_and_a_missing_commit(kafka, shop, caplog):
    with closing(psycopg.connect(prepare(shop).url)) as connection:

        @handler()
        def work(name, record):
            if record.is_new(using=connection):
                if record.attempt == 1:
                    raise ConnectionError("away")
                insert(connection, name)

        jobs.send("a")
        kafka.run()
        assert connection.execute("select name from effects").fetchall() == [("a",)]
    assert "is still open" in caplog.text


DJANGO = """
import asyncio, chronik, django
from contextlib import nullcontext, suppress
from django.conf import settings

settings.configure(DATABASES={"default": %r})
django.setup()
from django.db import DatabaseError, connection, transaction

calls = []
expected = %r

@chronik.Topic("jobs", str).handler(group="g", backoff=0.01, concurrency=1)
def work(name, record):
    def store():
        if record.is_new(using=connection):
            connection.cursor().execute("insert into effects values (%%s)", [name])

    def fail():
        with transaction.mark_for_rollback_on_error():  # as Model.save does
            connection.cursor().execute("select * from missing")

    if name == "manual" and record.attempt == 1:
        transaction.set_autocommit(False)
        store()
    elif name.startswith("caught inside") and record.attempt == 1:
        with transaction.atomic() if name.endswith("savepoint") else nullcontext(), transaction.atomic(), suppress(DatabaseError):
            store()
            fail()
    elif name == "caught raw" and record.attempt == 1:
        with transaction.atomic(), suppress(DatabaseError):
            store()
            connection.cursor().execute("select * from missing")
    elif name == "caught outside":
        with suppress(DatabaseError), transaction.atomic():
            store()
            fail()
    elif name == "rolled back":
        with transaction.atomic():
            store()
            transaction.set_rollback(True)
    elif name == "savepoint":
        with transaction.atomic():
            store()
            with suppress(DatabaseError), transaction.atomic():
                fail()
    else:
        with transaction.atomic(), transaction.atomic():
            store()
    calls.append(name)

async def main():
    async with chronik.running():
        while len(calls) < len(expected):
            await asyncio.sleep(0.02)

asyncio.run(main())
assert sorted(calls) == sorted(expected), calls
"""


def test_django(kafka, any_shop):
    url = sa.make_url(prepare(any_shop).url)
    settings = {"ENGINE": f"django.db.backends.{url.drivername.replace('sqlite', 'sqlite3')}", "NAME": url.database}
    settings |= {"HOST": url.host, "PORT": url.port, "USER": url.username}
    stored = ["atomic", "savepoint", "manual", "caught inside", "caught inside savepoint", "caught raw"]
    names = [*stored, "caught outside", "rolled back"]
    retried = stored[2:-1] if url.drivername == "sqlite" else stored[2:]  # SQLite goes on after an error
    jobs.send_many(names)
    program = DJANGO % (settings, names + retried)
    subprocess.run([sys.executable, "-c", program], env=environment(kafka.celery_url()), check=True, timeout=2 * WAIT_S)
    assert effects(any_shop) == dict.fromkeys(stored, 1)
