"""What the tests of the outbox share."""

import json
import sqlite3
import subprocess
from contextlib import closing, contextmanager

import psycopg

import chronik
from tests.integration.jobs.topics.support import CHRONIK, environment, started
from tests.support.needs import lacking


def server(*settings, primary=None):
    from tools.harness.postgres import MISSING, Postgres, find_programs

    return Postgres(find_programs() or lacking(MISSING), *settings, primary=primary)


def sql(url, statement):
    """Outside a transaction."""
    with psycopg.connect(url, autocommit=True) as connection:
        cursor = connection.execute(statement)
        return cursor.fetchall() if cursor.description else None


def relaying(kafka, folder, url, *options, log="log", cluster=None):
    """A context manager for the process of a relay."""
    return started(folder, cluster or kafka.celery_url(), *CHRONIK, "outbox", url, *options, log=log)


class Shop:
    """A database with an outbox."""

    def __init__(self, url):
        self.url = url
        with self.transaction() as connection:
            chronik.create_outbox(connection)

    @contextmanager
    def transaction(self):
        is_file = self.url.startswith("sqlite")
        with closing(sqlite3.connect(self.url.removeprefix("sqlite:///"), timeout=60) if is_file else psycopg.connect(self.url)) as connection:
            yield connection
            connection.commit()

    def send(self, topic, values, **arguments):
        with self.transaction() as connection:
            topic.send_many(values, using=connection, **arguments)

    def execute(self, statement):
        with self.transaction() as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else None

    def count(self, where="true"):
        return self.execute(f"select count(*) from chronik_outbox where {where}")[0][0]

    def unfinished_plans(self):
        return [topic for topic, plan in self.execute("select topic, plan from chronik_outbox_plan") if json.loads(plan).get("batches")]

    def command(self, *words, status=0):
        return outbox(*words, self.url, status=status)


def outbox(*words, status=0, cluster="127.0.0.1:1"):
    """The output of `chronik outbox`."""
    done = subprocess.run([*CHRONIK, "outbox", *words], env=environment(cluster), capture_output=True, text=True, check=False)
    assert done.returncode == status and "Traceback" not in done.stderr, done.stdout + done.stderr
    return done.stdout + done.stderr
