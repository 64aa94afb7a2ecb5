"""Handlers with ordinary slips around `is_new`, on a real worker: each effect happens once, or a warning names the value."""

import asyncio
import inspect
import re
import signal
import sqlite3
import subprocess
import sys
import threading
from collections import Counter
from contextlib import asynccontextmanager, closing, suppress
from contextvars import ContextVar
from functools import partial
from types import ModuleType

import aiosqlite
import asyncpg
import httpx
import psycopg
import psycopg2
import psycopg_pool
import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.ext import asyncio as sa_async

import chronik
from chronik._topics.outbox import VARIABLE, attempts, claims, finished, transactions
from chronik._topics.outbox.handled import Entry, select_missing
from chronik._topics.outbox.using import query_in_transaction
from tests.integration.jobs.topics.outbox.support import Shop, server, sql
from tests.integration.jobs.topics.outbox.test_settings import pgbouncer
from tests.integration.jobs.topics.outbox.test_using import engine_of
from tests.integration.jobs.topics.support import CHRONIK, environment, started, wait_for_text
from tests.support.conditions import WAIT_S
from tools.harness.ports import free_ports

pytestmark = pytest.mark.slow
jobs = chronik.Topic("jobs", str)
handler = partial(jobs.handler, group="g", backoff=0.01, attempts=3)
NOT_COMMITTED = "has returned without committing"
SLIPS = ("no rollback", "no commit", "closed", "rolled back", "correct")


@pytest.fixture(autouse=True)
def _nothing_is_left():
    yield
    left = [claim for claim in claims._holders.values() if not claim.is_abandoned]
    claims._holders.clear()
    assert not left and not attempts._running


@pytest.fixture(autouse=True)
def _each_call_checks(monkeypatch):
    monkeypatch.setattr(finished, "BATCH_S", 0)


def prepare(shop):
    shop.execute("create table effects (name text)")
    return shop


def effects(shop):
    return Counter(name for (name,) in shop.execute("select name from effects"))


def run(connection, statement):
    """Its result is awaitable if the connection is asynchronous."""
    if type(connection).__module__.startswith("sqlalchemy"):
        return connection.execute(sa.text(statement))
    return (connection if hasattr(connection, "execute") else connection.cursor()).execute(statement)


def insert(connection, name):
    return run(connection, f"insert into effects values ('{name}')")


async def until(condition):
    async with asyncio.timeout(WAIT_S):
        while not await asyncio.to_thread(condition):
            await asyncio.sleep(0.02)


async def handle(kafka, *names):
    """As in production, which `kafka.run` is not."""
    await jobs.asend_many(names, id=str)
    async with chronik.running():
        await until(lambda: kafka.lag("g") == 0)


def failures(caplog):
    return [str(one.exc_info[1]) for one in caplog.records if one.name == "chronik" and one.exc_info]


def missing(log):
    """The ids for which the log has a warning. Each value is its own id."""
    return sorted(re.findall(r"The id (.+) that is_new has stored for group g in topic jobs is not in the database", log))


def blocking_kinds(shop):
    if shop.url.startswith("sqlite"):
        kinds = {"sqlite3": partial(sqlite3.connect, shop.url.removeprefix("sqlite:///"), timeout=WAIT_S)}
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
    """A slip happens in the first attempt. A close may be meant as a rollback, so both only get a warning."""
    once = {f"{kind}/{slip}" for kind in kinds for slip in ("no rollback", "no commit", "correct")}
    assert effects(shop) == dict.fromkeys(once, 1)
    assert calls == {name: 2 if name in once and not name.endswith("correct") else 1 for name in calls}
    assert sum(NOT_COMMITTED in text for text in failures(caplog)) == len(kinds)
    assert missing(caplog.text) == sorted(calls.keys() - once)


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


async def test_calls_that_wait_for_their_turn_hide_no_missing_commit(kafka, shop, caplog):
    names = list(map(str, range(60)))
    async with await psycopg.AsyncConnection.connect(prepare(shop).url) as connection:

        @handler(concurrency=10)
        async def work(name, record):
            if await record.ais_new(using=connection):
                await insert(connection, name)
            if record.attempt > 1:
                await connection.commit()

        await handle(kafka, *names)
    assert effects(shop) == dict.fromkeys(names, 1) and not missing(caplog.text)


async def test_a_lost_connection_hides_no_missing_commit(kafka, shop, caplog):
    with closing(psycopg.connect(prepare(shop).url)) as first, closing(psycopg.connect(shop.url)) as second:

        @handler()
        def work(name, record):
            connection = first if record.attempt == 1 else second
            assert record.is_new(using=connection)
            insert(connection, name)
            if connection is first:
                sql(shop.url, f"select pg_terminate_backend({first.info.backend_pid}, {1000 * WAIT_S})")
            else:
                connection.commit()

        await handle(kafka, "a")
    assert effects(shop) == {"a": 1} and [NOT_COMMITTED in text for text in failures(caplog)] == [True]


def test_a_slip_behind_pgbouncer_is_rolled_back(kafka, postgres, shop, caplog):
    with pgbouncer(kafka, postgres, prepare(shop).url) as pooled, closing(psycopg.connect(pooled, prepare_threshold=None)) as connection:

        @handler(concurrency=1)
        def work(name, record):
            if record.is_new(using=connection):
                insert(connection, name)
            if record.attempt > 1:
                connection.commit()

        asyncio.run(handle(kafka, "a", "b"))
        assert connection.execute("show transaction_read_only").fetchall() == [("off",)]
    assert effects(shop) == {"a": 1, "b": 1} and [NOT_COMMITTED in text for text in failures(caplog)] == [True] * 2


DIVISION = "select 1 / 0"
DIVISION_ERRORS = (psycopg.DataError, psycopg2.DataError, asyncpg.DataError, sa.exc.DBAPIError)


@asynccontextmanager
async def block(shop):
    async with await psycopg.AsyncConnection.connect(shop.url) as connection, connection.transaction():
        yield connection


@asynccontextmanager
async def pooled_block(shop):
    async with asyncpg.create_pool(shop.url, min_size=1) as pool, pool.acquire() as connection, connection.transaction():
        yield connection


async def test_a_commit_after_a_caught_error_is_reported(kafka, shop, caplog):
    """PostgreSQL turns it into a rollback. After a savepoint, the commit is real."""
    kinds = blocking_kinds(prepare(shop))

    @handler(concurrency=1)
    def work(name, record):
        kind, has_savepoint, _ = name.partition("/savepoint")
        with closing(kinds[kind]()) as connection:
            assert record.is_new(using=connection)
            insert(connection, name)
            if has_savepoint:
                run(connection, "savepoint own")
            with suppress(*DIVISION_ERRORS):
                run(connection, DIVISION)
            if has_savepoint:
                run(connection, "rollback to savepoint own")
            connection.commit()
            run(connection, "select 1")  # the close discards only this later transaction

    correct = [f"{kind}/savepoint" for kind in kinds]
    await handle(kafka, *kinds, *correct)
    assert effects(shop) == dict.fromkeys(correct, 1)
    assert missing(caplog.text) == sorted(kinds) and not failures(caplog)


async def test_a_block_that_ends_after_a_caught_error_is_reported(kafka, shop, caplog):
    sessions = sa_async.async_sessionmaker(engine_of(prepare(shop), "asyncpg", sa_async.create_async_engine))
    kinds = {"session": sessions.begin, "psycopg": partial(block, shop), "asyncpg": partial(pooled_block, shop)}

    @handler(concurrency=1)
    async def work(name, record):
        async with kinds.get(name, sessions.begin)() as connection:
            assert await record.ais_new(using=connection)
            await insert(connection, name)
            if name != "correct":
                with suppress(*DIVISION_ERRORS):
                    await run(connection, DIVISION)

    await handle(kafka, *kinds, "correct")
    assert effects(shop) == {"correct": 1} and missing(caplog.text) == sorted(kinds) and not failures(caplog)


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


@pytest.mark.parametrize("connect", [psycopg.connect, psycopg2.connect])
async def test_a_connection_that_is_left_in_a_failed_transaction_recovers(kafka, shop, caplog, connect):
    """The transaction may be another user's until the next `is_new` gets the connection."""
    with closing(connect(prepare(shop).url)) as connection:

        @handler()
        def work(name, record):
            if record.is_new(using=connection):
                if record.attempt == 1:
                    run(connection, DIVISION)
                insert(connection, name)
            connection.commit()

        await handle(kafka, "a")
    assert effects(shop) == {"a": 1} and ["is now rolled back" in text for text in failures(caplog)] == [False, True]


async def test_the_rollback_of_a_pool_is_reported(kafka, shop, caplog):
    with psycopg_pool.ConnectionPool(prepare(shop).url, min_size=1, open=False) as pool:

        @handler(concurrency=1)
        def work(name, record):
            connection = pool.getconn()
            try:
                assert record.is_new(using=connection)
                insert(connection, name)
                if name == "correct":
                    connection.commit()
            finally:
                pool.putconn(connection)

        await handle(kafka, "no commit", "correct")
    assert effects(shop) == {"correct": 1} and missing(caplog.text) == ["no commit"] and not failures(caplog)


FORGETFUL = """
import os, psycopg, sqlite3, chronik

@chronik.Topic("jobs", str).handler(group="g")
def work(name, record):
    url = os.environ["SHOP"]
    connection = sqlite3.connect(url.removeprefix("sqlite:///"), timeout=60) if url.startswith("sqlite") else psycopg.connect(url)
    record.is_new(using=connection)
    if name == "correct":
        connection.commit()
    connection.close()
"""


def test_with_a_url_the_last_value_is_checked_and_counted(kafka, any_shop, tmp_path):
    (tmp_path / "forgetful.py").write_text(FORGETFUL)
    (port,) = free_ports(1)
    command = ["env", f"SHOP={any_shop.url}", *CHRONIK, "run", "forgetful", "--outbox", any_shop.url, "--port", str(port)]
    with started(tmp_path, kafka.celery_url(), *command):
        for count, name in enumerate(["first", "last"], 1):
            jobs.send_many(["correct", name], id=str)
            wait_for_text(kafka, tmp_path / "log", "is not in the database", count)
        metrics = httpx.get(f"http://127.0.0.1:{port}/metrics", timeout=WAIT_S).text
    assert missing((tmp_path / "log").read_text()) == ["first", "last"]
    assert re.search(r"^chronik_handler_doubtful_ids_total\{.*\} 2$", metrics, re.MULTILINE)


@pytest.mark.parametrize("url", ["own", "other", "missing"])
async def test_a_url_causes_no_false_report_and_hides_no_slip(kafka, postgres, shop, caplog, monkeypatch, url):
    urls = {"own": shop.url, "other": Shop(postgres.create_database()).url, "missing": postgres.url("missing")}
    monkeypatch.setenv(VARIABLE, urls[url])
    monkeypatch.setattr(finished, "BATCH_S", 0.01)

    @handler(concurrency=1)
    def work(name, record):
        with closing(psycopg.connect(shop.url)) as connection:
            assert record.is_new(using=connection)
            if name != "slip":
                connection.commit()

    async with chronik.running():
        await jobs.asend_many(["correct", "slip"], id=str)
        await until(lambda: jobs.send("later") or missing(caplog.text))
    assert missing(caplog.text) == ["slip"] and not failures(caplog)
    assert ("cannot be checked at the outbox's URL" in caplog.text) == (url == "missing")


async def test_a_standby_that_lags_causes_no_false_report(kafka, caplog, monkeypatch):
    with server() as primary:
        shop = Shop(primary.url())
        with server("recovery_min_apply_delay=1h", primary=primary) as standby:
            monkeypatch.setenv(VARIABLE, standby.url())
            monkeypatch.setattr(finished, "STOP_S", WAIT_S)

            @handler()
            def work(name, record):
                with shop.transaction() as connection:
                    assert record.is_new(using=connection)

            await handle(kafka, "a")
    assert not missing(caplog.text) and "is a standby" in caplog.text


async def test_each_of_several_databases_has_its_ids_checked(kafka, postgres, shop, tmp_path, caplog):
    urls = [shop.url, Shop(postgres.create_database()).url, Shop(f"sqlite:///{tmp_path}/shop.db").url]

    @handler(concurrency=1)
    def work(name, record):
        url = urls[int(name) % 3]
        with closing(sqlite3.connect(url.removeprefix("sqlite:///")) if url.startswith("sqlite") else psycopg.connect(url)) as connection:
            assert record.is_new(using=connection)
            if name not in "045":
                connection.commit()

    await handle(kafka, *"012345678")
    assert missing(caplog.text) == list("045") and not failures(caplog)
    assert "stops with 3 of the ids" in caplog.text


def test_without_a_url_the_last_ids_are_counted(kafka, shop, tmp_path):
    (tmp_path / "forgetful.py").write_text(FORGETFUL)
    (port,) = free_ports(1)
    jobs.send("last", id="last")
    with started(tmp_path, kafka.celery_url(), "env", f"SHOP={shop.url}", *CHRONIK, "run", "forgetful", "--port", str(port)) as process:
        asyncio.run(until(lambda: kafka.lag("g") == 0))
        metrics = httpx.get(f"http://127.0.0.1:{port}/metrics", timeout=WAIT_S).text
        process.terminate()
        assert process.wait(WAIT_S) == 0
    assert re.search(r"^chronik_handler_unchecked_ids\{.*\} 1$", metrics, re.MULTILINE)
    assert re.search(f"stops with 1 of the ids .* group g in topic jobs.*{VARIABLE}", (tmp_path / "log").read_text())


def set_isolation(shop, level):
    sql(shop.url, f"alter database {shop.url.rpartition('/')[2]} set default_transaction_isolation = '{level}'")


@pytest.mark.parametrize(("level", "has_url"), [("repeatable read", False), ("serializable", False), ("serializable", True)])
async def test_a_slip_above_read_committed_is_reported(kafka, shop, caplog, monkeypatch, level, has_url):
    set_isolation(shop, level)
    kinds = blocking_kinds(shop)
    if has_url:
        monkeypatch.setenv(VARIABLE, shop.url)
        monkeypatch.setattr(finished, "STOP_S", WAIT_S)

    @handler(concurrency=1)
    def work(name, record):
        kind, end = name.split("/")
        with closing(kinds[kind]()) as connection:
            run(connection, "savepoint own")
            assert record.is_new(using=connection)
            run(connection, f"{end} savepoint own" if end in ("rollback to", "release") else end)
            connection.commit()

    await handle(kafka, *(f"{kind}/{end}" for end in ("rollback", "rollback to", "commit", "release") for kind in kinds))
    seen_ends = ("rollback", "rollback to") if has_url else ("rollback",)
    lost = [f"{kind}/{end}" for kind in kinds for end in seen_ends]
    assert missing(caplog.text) == sorted(lost) and not failures(caplog)
    assert ("stops with" in caplog.text) != has_url


async def test_asyncpg_reports_a_slip_above_read_committed(kafka, shop, caplog):
    set_isolation(shop, "serializable")

    @handler(concurrency=1)
    async def work(name, record):
        with suppress(LookupError):
            async with pooled_block(shop) as connection:
                assert await record.ais_new(using=connection)
                if name == "slip":
                    raise LookupError

    await handle(kafka, "a", "slip", "b")
    assert missing(caplog.text) == ["slip"] and not failures(caplog)


def test_a_transaction_that_runs_or_lies_in_the_future_stays_undecided(shop, caplog):
    """After a failover, the database may not have reached the number."""
    set_isolation(shop, "serializable")
    ids = finished.FinishedIds()
    with closing(psycopg.connect(shop.url)) as slow, closing(psycopg.connect(shop.url)) as connection:

        def check():
            batch = ids.take("shop")
            ((answer,),) = query_in_transaction(connection, partial(select_missing, batch))
            ids.report_missing("shop", batch, answer)

        ((xid,),) = slow.execute("select txid_current()")
        ids.add("shop", Entry("g", "jobs", "slow", 0, 0, xid=xid))
        ids.add("shop", Entry("g", "jobs", "future", 0, 0, xid=xid + 10**6))
        check()
        assert (ids.unchecked, missing(caplog.text)) == (2, [])
        slow.rollback()
        check()
        assert (ids.unchecked, missing(caplog.text)) == (1, ["slow"])
        assert not connection.execute("select 1 from pg_locks where mode = 'SIReadLock' and pid = pg_backend_pid()").fetchall()


async def test_a_repeated_transaction_that_another_delivery_has_overtaken_is_no_slip(kafka, shop, caplog):
    set_isolation(shop, "serializable")

    @handler(concurrency=1)
    def work(name, record):
        with closing(psycopg.connect(shop.url)) as connection:
            assert record.is_new(using=connection)
            connection.rollback()
            shop.execute(f"insert into chronik_outbox_handled values ('g', 'jobs', '{name}', 0, 0, 0)")
            assert not record.is_new(using=connection)

    await handle(kafka, "a", "b")
    assert not missing(caplog.text) and not failures(caplog)


COLUMNS = "group_name, topic, id, sent, keep, seen, repeats"
LAYOUTS = {
    "partitioned": """alter table {table} rename to part; create table {table} (like part including all) partition by list (topic);
        alter table {table} attach partition part default; grant all on {table} to {user}""",
    "view": "alter table {table} rename to part; create view {table} as select * from part; grant all on {table} to {user}",
    "columns": f"grant select ({COLUMNS}), insert ({COLUMNS}), update ({COLUMNS}) on {{table}} to {{user}}",
}


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("level", ["read committed", "serializable"])
async def test_the_table_may_be_partitioned_a_view_or_granted_by_column(kafka, shop, caplog, layout, level):
    set_isolation(shop, level)
    user = f"worker_{shop.url.rpartition('/')[2]}"
    shop.execute(f"create user {user}; " + LAYOUTS[layout].format(table="chronik_outbox_handled", user=user))

    @handler(concurrency=1)
    def work(name, record):
        with psycopg.connect(shop.url, user=user) as connection:
            assert record.is_new(using=connection)
            if name == "slip":
                connection.rollback()

    await handle(kafka, "slip", "a", "b")
    assert missing(caplog.text) == ["slip"] and not failures(caplog)


async def test_a_failed_statement_hides_no_earlier_slip(kafka, shop, caplog):
    @handler(concurrency=1)
    def work(name, record):
        with closing(psycopg.connect(shop.url)) as connection:
            connection.read_only = name == "next" and record.attempt == 1
            assert record.is_new(using=connection)
            if name != "slip":
                connection.commit()

    await handle(kafka, "slip", "next")
    assert missing(caplog.text) == ["slip"] and len(failures(caplog)) == 1
    assert "stops with 1 of the ids" in caplog.text


async def test_an_older_snapshot_misses_no_id(kafka, shop, caplog):
    with closing(psycopg.connect(shop.url)) as early:
        early.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
        early.execute("select 1")

        @handler(concurrency=1)
        def work(name, record):
            with early if name == "second" else psycopg.connect(shop.url) as connection:
                assert record.is_new(using=connection)

        await handle(kafka, "first", "second")
    assert not missing(caplog.text) and not failures(caplog)


async def test_a_transaction_that_cannot_be_proven_open_only_gets_a_warning(kafka, caplog):
    """No second connection can look into a database in memory."""
    with closing(sqlite3.connect(":memory:", check_same_thread=False)) as connection:
        chronik.create_outbox(connection)

        @handler()
        def work(name, record):
            assert record.is_new(using=connection)

        await handle(kafka, "a")
        assert connection.in_transaction
    assert caplog.text.count("cannot confirm") == 1 and not failures(caplog)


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


@pytest.mark.parametrize("connect", [psycopg.connect, psycopg2.connect])
async def test_the_next_user_of_a_pooled_connection_gets_no_statement(kafka, shop, caplog, connect):
    """A query would make it too late for `set transaction`."""
    with closing(connect(shop.url)) as connection:

        @handler(attempts=1)
        def work(name, record):
            assert record.is_new(using=connection)
            connection.commit()
            run(connection, "set local work_mem = '8MB'")

        await handle(kafka, "a")
        run(connection, "set transaction isolation level serializable")
    assert not failures(caplog)


async def test_a_commit_in_plain_sql_ends_the_transaction_of_a_session(kafka, any_shop, caplog):
    engine = engine_of(prepare(any_shop), "pysqlite" if any_shop.url.startswith("sqlite") else "psycopg")
    with orm.Session(engine) as session:

        @handler(attempts=1)
        def work(name, record):
            assert record.is_new(using=session)
            insert(session, name)
            run(session, "commit")

        await handle(kafka, "a")
        session.invalidate()
    assert effects(any_shop) == {"a": 1} and not failures(caplog)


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


async def test_a_failed_attempt_ends_in_time_while_the_database_hangs(kafka, postgres, shop, caplog, monkeypatch):
    monkeypatch.setattr(attempts, "END_S", 0.2)
    async with await psycopg.AsyncConnection.connect(prepare(shop).url) as connection:

        @handler()
        async def work(name, record):
            if await record.ais_new(using=connection):
                await insert(connection, name)
            if record.attempt == 1:
                postgres.send_signal(signal.SIGSTOP)
                raise ConnectionError("away")
            await connection.commit()

        handling = asyncio.create_task(handle(kafka, "a"))
        try:
            await until(lambda: failures(caplog))
        finally:
            postgres.send_signal(signal.SIGCONT)
            await handling
    assert effects(shop) == {"a": 1} and failures(caplog) == ["away"]


@pytest.mark.parametrize("kind", ["psycopg", "asyncpg", "asyncpg session", "without the flag"])
async def test_an_attempt_without_a_commit_ends_in_time_while_the_database_hangs(kafka, postgres, shop, caplog, monkeypatch, kind):
    """Without proof it only warns. PostgreSQL 12 and 13 report no flag."""
    monkeypatch.setattr(attempts, "END_S", 0.2)
    has_proof = kind != "without the flag"
    if not has_proof:
        monkeypatch.setattr(transactions, "FLAG", "unreported")
    made = asynchronous_kinds(prepare(shop))[kind if has_proof else "psycopg"]()
    connection = await made if inspect.isawaitable(made) else made

    @handler()
    async def work(name, record):
        if kind == "asyncpg":
            await until(lambda: not attempts._endings)  # it refuses a statement while another runs
            await connection.execute("begin")
        if await record.ais_new(using=connection):
            await insert(connection, name)
        if record.attempt == 1:
            postgres.send_signal(signal.SIGSTOP)
        else:
            await (connection.execute("commit") if kind == "asyncpg" else connection.commit())

    handling = asyncio.create_task(handle(kafka, "a"))
    try:
        await until(lambda: failures(caplog) or "cannot confirm" in caplog.text)
    finally:
        postgres.send_signal(signal.SIGCONT)
        await handling
        await until(lambda: not attempts._endings)
        await connection.close()
    assert effects(shop)["a"] == has_proof and [NOT_COMMITTED in text for text in failures(caplog)] == [True] * has_proof
    assert ("cannot confirm" in caplog.text) != has_proof


@pytest.mark.parametrize("kind", ["psycopg", "asyncpg session"])
async def test_a_retry_waits_until_a_slow_rollback_has_returned(kafka, postgres, shop, monkeypatch, kind):
    """The driver is outside a transaction before the library above it is ready for the next statement."""
    monkeypatch.setattr(attempts, "END_S", 0.05)
    made = asynchronous_kinds(prepare(shop))[kind]()
    connection = await made if inspect.isawaitable(made) else made
    events = []

    def slowly(roll_back):
        async def run_slowly(transaction):
            await roll_back(transaction)
            await asyncio.sleep(1)
            events.append("rolled back")

        return run_slowly

    for transaction_class in (transactions.Transaction, transactions._Sqlalchemy):
        monkeypatch.setattr(transaction_class, "roll_back", slowly(transaction_class.roll_back))

    @handler()
    async def work(name, record):
        assert await record.ais_new(using=connection)
        events.append("stored")
        await insert(connection, name)
        if record.attempt > 1:
            await connection.commit()

    await handle(kafka, "a")
    await until(lambda: not attempts._endings)
    await connection.close()
    assert events == ["stored", "rolled back", "stored"]
    assert effects(shop) == {"a": 1}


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
from chronik._topics.outbox import finished

finished.BATCH_S = 0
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
    elif name.startswith("caught inside"):
        with transaction.atomic() if name.endswith("savepoint") else nullcontext(), transaction.atomic(), suppress(DatabaseError):
            store()
            fail()
    elif name == "caught raw":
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
    lost = ["caught inside", "caught inside savepoint", "caught outside", "rolled back"]
    stored = ["savepoint", "manual", "atomic"]
    (stored if url.drivername == "sqlite" else lost).insert(0, "caught raw")  # SQLite goes on after an error
    jobs.send_many(lost + stored, id=str)
    program = DJANGO % (settings, [*lost, *stored, "manual"])
    done = subprocess.run([sys.executable, "-c", program], env=environment(kafka.celery_url()), capture_output=True, text=True, timeout=2 * WAIT_S)
    assert done.returncode == 0, done.stderr
    assert effects(any_shop) == dict.fromkeys(stored, 1) and missing(done.stderr) == sorted(lost)


DJANGO_TEST_CASE = """
import asyncio, chronik, django
from asgiref.sync import async_to_sync
from django.conf import settings

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": %r}})
django.setup()
from django.db import connection, transaction

@chronik.Topic("jobs", str).handler(group="g", attempts=1)
async def work(name, record):
    print(await record.ais_new(using=connection))
    has_run.set()

async def test():
    async with chronik.running():
        await has_run.wait()

has_run = asyncio.Event()
with transaction.atomic():
    async_to_sync(test)()
"""


def test_an_atomic_block_around_the_worker_is_left_to_django(kafka, tmp_path):
    """An asynchronous test of Django's `TestCase` runs like this."""
    Shop(f"sqlite:///{tmp_path}/shop.db")
    jobs.send("a")
    program = DJANGO_TEST_CASE % f"{tmp_path}/shop.db"
    done = subprocess.run([sys.executable, "-c", program], env=environment(kafka.celery_url()), capture_output=True, text=True, timeout=2 * WAIT_S)
    assert (done.returncode, done.stdout) == (0, "True\n") and NOT_COMMITTED not in done.stderr, done.stderr
