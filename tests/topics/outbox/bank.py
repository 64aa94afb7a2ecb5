"""The handlers of `test_money.py`: one takes a transfer's money from its account, and sends a credit, which the other adds to the second account.

Some attempts fail, before or after their commit. If the file `die` exists, the next call that commits kills its process.
"""

import os
import random
import signal
from contextlib import suppress
from dataclasses import dataclass

import psycopg

import chronik


@dataclass
class Transfer:
    number: int
    source: int
    target: int
    cents: int


transfers = chronik.Topic("transfers", Transfer)
credits = chronik.Topic("credits", Transfer)


def fate_of(record):
    """The same for each run of a seed."""
    chance = random.Random(f"{os.environ['SEED']} {record.group} {record.value.number} {record.attempt}")
    is_resent = "__dlq.errors.resent.for" in record.headers
    return None if is_resent else chance.choice([None] * 20 + ["fail before", "fail after", "reject before", "reject after"])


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
    with psycopg.connect(os.environ["BANK"]) as connection:
        if record.is_new(using=connection):
            connection.execute("update accounts set cents = cents - %s where id = %s", (transfer.cents, transfer.source))
            credits.send(transfer, key=transfer.target, using=connection)
        maybe_fail(record, "before")
    maybe_die()
    maybe_fail(record, "after")


async def credit(transfer, record):
    async with await psycopg.AsyncConnection.connect(os.environ["BANK"]) as connection:
        if await record.ais_new(using=connection):
            await connection.execute("update accounts set cents = cents + %s where id = %s", (transfer.cents, transfer.target))
        maybe_fail(record, "before")
    maybe_die()
    maybe_fail(record, "after")


def declare():
    transfers.handler(group="debit", concurrency=3, attempts=4, backoff=0.2)(debit)
    credits.handler(group="credit", concurrency=3, attempts=4, backoff=0.2)(credit)
