"""A plain function uses `is_new` in the usual transactions of each blocking driver. A value names the driver and the pattern."""

import os
import sqlite3
from contextlib import closing, suppress
from functools import partial

import tracers  # noqa: F401

# isort: split
import psycopg
import psycopg2
import psycopg2.pool
import psycopg_pool
import sqlalchemy as sa
from results import report
from sqlalchemy import orm

import chronik

URL = os.environ["POSTGRESQL"]
FILE = os.environ["SQLITE"]
ERRORS = (sqlite3.IntegrityError, psycopg.IntegrityError, psycopg2.IntegrityError, sa.exc.IntegrityError)
pool = psycopg_pool.ConnectionPool(URL, min_size=1, open=True)
pool2 = psycopg2.pool.ThreadedConnectionPool(1, 1, URL)
engine = sa.create_engine(URL.replace("://", "+psycopg://"))
engine2 = sa.create_engine(URL.replace("://", "+psycopg2://"))
CONNECT = {
    "sqlite3": partial(sqlite3.connect, FILE),
    "psycopg": partial(psycopg.connect, URL),
    "psycopg2": partial(psycopg2.connect, URL),
    "connection": engine.connect,
    "session": orm.sessionmaker(engine),
    "session of psycopg2": orm.sessionmaker(engine2),
    "session of sqlite3": orm.sessionmaker(sa.create_engine(f"sqlite:///{FILE}")),
}
next_users = []


def run(connection, statement):
    if isinstance(connection, (sa.Connection, orm.Session)):
        connection.execute(sa.text(statement))
    else:
        with closing(connection.cursor()) as cursor:
            cursor.execute(statement)


def insert(connection, name):
    run(connection, f"insert into effects values ('{name}')")


def store(connection, record):
    if record.is_new(using=connection):
        insert(connection, record.value)


def commit(connect, record):
    with closing(connect()) as connection:
        store(connection, record)
        connection.commit()


def block(connect, record):
    with closing(connect()) as connection, connection.begin() if hasattr(connection, "begin") else connection:
        store(connection, record)


def early_return(connect, record):
    with closing(connect()) as connection:
        if not record.is_new(using=connection) or "early" in record.value:
            return
        connection.commit()


def rollback(connect, record):
    with closing(connect()) as connection:
        try:
            store(connection, record)
            insert(connection, record.value)
        except ERRORS:
            connection.rollback()


def caught_outside(connect, record):
    with suppress(*ERRORS), closing(connect()) as connection:
        store(connection, record)
        insert(connection, record.value)


def savepoint(connect, record):
    with closing(connect()) as connection:
        store(connection, record)
        run(connection, "savepoint own")
        try:
            insert(connection, record.value)
        except ERRORS:
            run(connection, "rollback to savepoint own")
        connection.commit()


def read_after_commit(connect, record):
    with closing(connect()) as connection:
        store(connection, record)
        connection.commit()
        run(connection, "select count(*) from effects")


def nested(connect, record):
    with connect() as connection:
        store(connection, record)
        begin_nested = getattr(connection, "begin_nested", None) or connection.transaction
        with suppress(*ERRORS), begin_nested():
            insert(connection, record.value)
        connection.commit()


def pooled(connect, record):
    if connect is CONNECT["psycopg"]:
        with pool.connection() as connection:
            store(connection, record)
        return
    connection = pool2.getconn()
    try:
        with connection:
            store(connection, record)
    finally:
        pool2.putconn(connection)


def lent_on(connect, record):
    """When the handler returns, the next user of its connection has met a duplicate inside a savepoint. That user goes on during the next value."""
    connection = connect()
    assert record.is_new(using=connection)
    connection.commit()
    insert(connection, record.value)
    run(connection, "savepoint own")
    with suppress(*ERRORS):
        insert(connection, record.value)
    next_users.append(connection)


@chronik.Topic("patterns", str).handler(group="patterns", concurrency=1, attempts=1)
def work(name, record):
    while next_users:
        with closing(next_users.pop()) as connection:
            run(connection, "rollback to savepoint own")
            connection.commit()
    driver, pattern = name.split("/")
    globals()[pattern](CONNECT[driver], record)
    report(name)
