"""Django runs the queries of all coroutines on one thread, whose connection can break or hang."""

import httpx
import psycopg
import pytest

import chronik
from tests.integration.jobs.topics.support import CHRONIK, started, wait_for_text
from tests.support.conditions import WAIT_S
from tools.harness.ports import free_ports

pytestmark = pytest.mark.slow
SERVICE = """
import chronik
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection

database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "postgres", "HOST": "127.0.0.1", "PORT": %d}
settings.configure(DATABASES={"default": database | {"OPTIONS": {"application_name": "service"}}})

@chronik.around_call
async def query(record):
    await sync_to_async(lambda: connection.cursor().execute("select pg_advisory_xact_lock(1)"))()
    yield

@chronik.Topic("jobs", str).handler(group="g", timeout=1, backoff=0.1)
async def work(job):
    print(f"did {job}")
"""


def test_a_broken_connection_is_renewed_and_a_hanging_query_is_unhealthy(kafka, postgres, tmp_path):
    (port,) = free_ports(1)
    (tmp_path / "service.py").write_text(SERVICE % postgres.port)
    jobs = chronik.Topic("jobs", str)

    def health():
        return httpx.get(f"http://127.0.0.1:{port}/health/live", timeout=WAIT_S).text

    with (
        started(tmp_path, kafka.celery_url(), *CHRONIK, "run", "service", "--port", f"127.0.0.1:{port}"),
        psycopg.connect(host="127.0.0.1", port=postgres.port, user="postgres", autocommit=True) as database,
    ):
        jobs.send("first")
        wait_for_text(kafka, tmp_path / "log", "did first")
        assert database.execute("select pg_terminate_backend(pid) from pg_stat_activity where application_name = 'service'").fetchall()
        jobs.send("second")
        wait_for_text(kafka, tmp_path / "log", "did second")

        database.execute("select pg_advisory_lock(1)")
        jobs.send("third")
        kafka.wait_for(lambda: "a query hangs" in health())
        jobs.send("fourth")
        database.execute("select pg_advisory_unlock(1)")
        wait_for_text(kafka, tmp_path / "log", "did third")
        wait_for_text(kafka, tmp_path / "log", "did fourth")
        kafka.wait_for(lambda: health() == "ok\n")
