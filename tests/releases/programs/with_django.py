"""A plain function uses `is_new` in the usual transactions of Django. A value names the database and the pattern."""

import os
from contextlib import suppress
from urllib.parse import urlsplit

import tracers  # noqa: F401

# isort: split
import django
from django.conf import settings
from django.db import IntegrityError, connections, transaction
from results import report

import chronik

url = urlsplit(os.environ["POSTGRESQL"])
postgresql = {"ENGINE": "django.db.backends.postgresql", "NAME": url.path[1:], "HOST": url.hostname, "PORT": url.port, "USER": url.username}
pooled = postgresql | {"OPTIONS": {"pool": {"min_size": 1}}} if django.VERSION >= (5, 1) else postgresql
settings.configure(
    DATABASES={"default": postgresql, "pool": pooled, "sqlite3": {"ENGINE": "django.db.backends.sqlite3", "NAME": os.environ["SQLITE"]}}
)
django.setup()


def insert(alias, name):
    with connections[alias].cursor() as cursor:
        cursor.execute("insert into effects values (%s)", [name])


def store(alias, record):
    if record.is_new(using=connections[alias]):
        insert(alias, record.value)


def commit(alias, record):
    transaction.set_autocommit(False, alias)
    store(alias, record)
    transaction.commit(alias)
    transaction.set_autocommit(True, alias)


def block(alias, record):
    with transaction.atomic(alias):
        store(alias, record)


def rollback(alias, record):
    with transaction.atomic(alias):
        store(alias, record)
        transaction.set_rollback(True, alias)


def caught_outside(alias, record):
    with suppress(IntegrityError), transaction.atomic(alias):
        store(alias, record)
        insert(alias, record.value)


def nested(alias, record):
    with transaction.atomic(alias):
        store(alias, record)
        with suppress(IntegrityError), transaction.atomic(alias):
            insert(alias, record.value)


def rollback_to_savepoint(alias, record):
    with transaction.atomic(alias):
        savepoint = transaction.savepoint(alias)
        store(alias, record)
        transaction.savepoint_rollback(savepoint, alias)


@chronik.Topic("patterns", str).handler(group="patterns", concurrency=1, attempts=1)
def work(name, record):
    alias, pattern = name.split("/")
    globals()[pattern](alias, record)
    report(name)
