"""A coroutine uses `ais_new` in the usual transactions of each asynchronous driver. A value names the driver and the pattern."""

import os
from contextlib import asynccontextmanager, suppress

import tracers  # noqa: F401

# isort: split
import aiosqlite
import asyncpg
import psycopg
import psycopg_pool
import sqlalchemy as sa
from results import report
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession, create_async_engine

import chronik

URL = os.environ["POSTGRESQL"]
ERRORS = (aiosqlite.IntegrityError, psycopg.IntegrityError, asyncpg.UniqueViolationError, sa.exc.IntegrityError)
engines = {driver: create_async_engine(URL.replace("://", f"+{driver}://")) for driver in ("psycopg", "asyncpg")}


@asynccontextmanager
async def of_psycopg():
    connection = await psycopg.AsyncConnection.connect(URL)
    try:
        yield connection
    finally:
        await connection.close()


@asynccontextmanager
async def of_psycopg_pool():
    async with psycopg_pool.AsyncConnectionPool(URL, min_size=1, open=False) as pool:
        connection = await pool.getconn()
        try:
            yield connection
        finally:
            await pool.putconn(connection)


@asynccontextmanager
async def of_asyncpg():
    connection = await asyncpg.connect(URL)
    try:
        yield connection
    finally:
        await connection.close()


@asynccontextmanager
async def of_asyncpg_pool():
    async with asyncpg.create_pool(URL, min_size=1) as pool, pool.acquire() as connection:
        yield connection


CONNECT = {
    "aiosqlite": lambda: aiosqlite.connect(os.environ["SQLITE"]),
    "psycopg": of_psycopg,
    "pool of psycopg": of_psycopg_pool,
    "asyncpg": of_asyncpg,
    "pool of asyncpg": of_asyncpg_pool,
    "connection": engines["psycopg"].connect,
    "session": lambda: AsyncSession(engines["asyncpg"]),
}


async def run(connection, statement):
    await connection.execute(sa.text(statement) if isinstance(connection, (AsyncConnection, AsyncSession)) else statement)


async def insert(connection, name):
    await run(connection, f"insert into effects values ('{name}')")


async def store(connection, record):
    if await record.ais_new(using=connection):
        await insert(connection, record.value)


async def begin(connection):
    """Return the object that commits and rolls back. Only asyncpg needs an explicit start."""
    if hasattr(connection, "commit"):
        return connection
    transaction = connection.transaction()
    await transaction.start()
    return transaction


async def commit(connection, record):
    transaction = await begin(connection)
    await store(connection, record)
    await transaction.commit()


async def block(connection, record):
    async with connection.begin() if hasattr(connection, "begin") else connection.transaction():
        await store(connection, record)


async def early_return(connection, record):
    transaction = await begin(connection)
    if not await record.ais_new(using=connection) or "early" in record.value:
        return
    await transaction.commit()


async def rollback(connection, record):
    transaction = await begin(connection)
    try:
        await store(connection, record)
        await insert(connection, record.value)
    except ERRORS:
        await transaction.rollback()


async def nested(connection, record):
    transaction = await begin(connection)
    await store(connection, record)
    with suppress(*ERRORS):
        async with connection.begin_nested() if hasattr(connection, "begin") else connection.transaction():
            await insert(connection, record.value)
    await transaction.commit()


@chronik.Topic("patterns", str).handler(group="patterns", concurrency=1, attempts=1)
async def work(name, record):
    driver, pattern = name.split("/")
    async with CONNECT[driver]() as connection:
        await globals()[pattern](connection, record)
    report(name)
