"""The handlers of `test_money.py`: one takes a transfer's money from its account, and sends a credit, which the other adds to the second account.

Some attempts fail, before or after their commit, and some forget it on a connection that stays open. Most keep their connection, and never roll back.
If the file `die` exists, the next call that commits kills its process.
"""

import os
import random
import signal
import threading
from contextlib import closing, suppress
from dataclasses import dataclass

import psycopg
import sqlalchemy as sa
from sqlalchemy import orm

import chronik


@dataclass
class Transfer:
    number: int
    source: int
    target: int
    cents: int


transfers = chronik.Topic("transfers", Transfer)
credits = chronik.Topic("credits", Transfer)
kept = threading.local()
session = orm.scoped_session(orm.sessionmaker())


def fate_of(record):
    """The same for each run of a seed."""
    chance = random.Random(f"{os.environ['SEED']} {record.group} {record.value.number} {record.attempt}")
    is_resent = "__dlq.errors.resent.for" in record.headers
    return None if is_resent else chance.choice([None] * 20 + ["fail before", "fail after", "reject before", "reject after", *["forget"] * 2])


def maybe_fail(record, moment):
    if fate_of(record) == f"fail {moment}":
        raise RuntimeError(f"{moment} the commit")
    if fate_of(record) == f"reject {moment}":
        raise chronik.Reject(f"{moment} the commit")


def maybe_die():
    with suppress(FileNotFoundError):
        os.remove("die")
        os.kill(os.getpid(), signal.SIGKILL)


def debit(transfer, record):
    """On a connection of its own, on one that the thread keeps, or in a scoped session."""
    if transfer.number % 3 == 0:
        with closing(psycopg.connect(os.environ["BANK"])) as connection:
            debit_on(connection, str, transfer, record)
    elif transfer.number % 3 == 1:
        if not has_connection():
            kept.connection = psycopg.connect(os.environ["BANK"])
        debit_on(kept.connection, str, transfer, record)
    else:
        debit_on(session, sa.text, transfer, record)
    maybe_die()
    maybe_fail(record, "after")


def debit_on(connection, as_statement, transfer, record):
    is_new = record.is_new(using=connection)
    if is_new:
        connection.execute(as_statement(f"update accounts set cents = cents - {transfer.cents} where id = {transfer.source}"))
    maybe_fail(record, "before")
    if is_new:
        credits.send(transfer, key=transfer.target, using=connection)
    is_closed_next = transfer.number % 3 == 0  # that would be a rollback, which finishes the value
    if not is_new or is_closed_next or fate_of(record) != "forget":
        connection.commit()


async def credit(transfer, record):
    """On a connection of its own, or on one that all calls share."""
    if transfer.number % 2:
        async with await psycopg.AsyncConnection.connect(os.environ["BANK"]) as connection:
            await credit_on(connection, transfer, record)
    else:
        if not has_connection():
            kept.connection = await psycopg.AsyncConnection.connect(os.environ["BANK"])
        await credit_on(kept.connection, transfer, record)
    maybe_die()
    maybe_fail(record, "after")


async def credit_on(connection, transfer, record):
    is_new = await record.ais_new(using=connection)
    maybe_fail(record, "before")
    if is_new:
        await connection.execute("update accounts set cents = cents + %s where id = %s", (transfer.cents, transfer.target))
    if not is_new or fate_of(record) != "forget":
        await connection.commit()


def has_connection():
    return hasattr(kept, "connection") and not kept.connection.closed


def declare():
    session.configure(bind=sa.create_engine(os.environ["BANK"].replace("://", "+psycopg2://"), max_overflow=-1))
    transfers.handler(group="debit", concurrency=3, attempts=4, backoff=0.2)(debit)
    credits.handler(group="credit", concurrency=3, attempts=4, backoff=0.2)(credit)
