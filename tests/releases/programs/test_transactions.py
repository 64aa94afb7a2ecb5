"""Programs that use `is_new` in correct transactions, alone and under a tracer."""

import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

import chronik
from tests.integration.jobs.topics.outbox.support import Shop, server
from tests.support.processes import ROOT

pytestmark = pytest.mark.cluster
patterns = chronik.Topic("patterns", str)


def each(drivers, *names):
    return [f"{driver}/{name}" for driver in drivers for name in names]


SQLALCHEMY = ("connection", "session", "session of psycopg2")
BLOCKING = ("sqlite3", "psycopg", "psycopg2", *SQLALCHEMY, "session of sqlite3")
ASYNCHRONOUS = ("psycopg", "pool of psycopg", "asyncpg", "pool of asyncpg", "connection", "session")
VALUES = {
    "with_blocking_drivers": [
        *each(["psycopg", "psycopg2"], "lent_on", "pooled"),
        *each(["psycopg", *SQLALCHEMY], "nested"),
        *each(BLOCKING, "commit", "block", "early_return", "rollback", "caught_outside", "savepoint", "read_after_commit"),
    ],
    "with_async_drivers": [
        *each(ASYNCHRONOUS, "commit", "block", "early_return", "rollback", "nested"),
        *each(["aiosqlite"], "commit", "early_return", "rollback"),
    ],
    "with_django": each(["default", "pool", "sqlite3"], "commit", "block", "rollback", "caught_outside", "nested", "rollback_to_savepoint"),
}
WITHOUT_EFFECT = ("early_return", "rollback", "caught_outside", "rollback_to_savepoint")
INSTRUMENTED = ("asyncpg", "psycopg", "psycopg2", "sqlalchemy", "sqlite3")
TRACERS = {
    "ddtrace": ["ddtrace==4.16.1"],
    "opentelemetry": ["opentelemetry-sdk", *(f"opentelemetry-instrumentation-{name}==0.66b2" for name in INSTRUMENTED)],
}
"""Each gets a folder of its own, so that pytest does not load it as a plugin."""


class Agent(BaseHTTPRequestHandler):
    """Stands in for Datadog's agent, so that ddtrace asks no real one."""

    def do_GET(self):
        self.send_error(404)

    do_POST = do_PUT = do_GET


@pytest.fixture(scope="module")
def postgres():
    with server() as started:
        yield started


@pytest.fixture(scope="session", params=[None, *(pytest.param(name, marks=pytest.mark.long) for name in TRACERS)])
def tracer(request, tmp_path_factory):
    """The variables that turn it on."""
    if request.param is None:
        yield {}
        return
    folder = tmp_path_factory.getbasetemp() / request.param
    subprocess.run(
        [sys.executable, "-m", "uv", "pip", "install", "--python", sys.executable, "--target", folder, *TRACERS[request.param]], check=True
    )
    with ThreadingHTTPServer(("127.0.0.1", 0), Agent) as agent:
        threading.Thread(target=agent.serve_forever).start()
        variables = {f"DD_{name}_ENABLED": "false" for name in ("INSTRUMENTATION_TELEMETRY", "REMOTE_CONFIGURATION", "CRASHTRACKING")}
        variables |= {"DD_TRACE_AGENT_URL": f"http://127.0.0.1:{agent.server_port}", "DD_DOGSTATSD_URL": f"unix://{folder}/statsd"}
        yield variables | {"TRACER": request.param, "TRACER_FOLDER": folder}
        agent.shutdown()


@pytest.mark.parametrize("program", VALUES)
def test_the_usual_transactions(runner, postgres, tmp_path, tracer, program):
    values = VALUES[program]
    if runner.sources != ROOT and tracer.get("TRACER") == "ddtrace":
        values = [name for name in values if not name.startswith("asyncpg/")]  # the earlier release refuses the tracer's proxy
    shops = [Shop(postgres.create_database()), Shop(f"sqlite:///{tmp_path}/shop.db")]
    for shop in shops:
        shop.execute("create table effects (name text primary key)")
    patterns.send_many(values, id=str)
    with runner.running(program, POSTGRESQL=shops[0].url, SQLITE=tmp_path / "shop.db", CHRONIK_OUTBOX_URL=shops[0].url, **tracer):
        runner.wait_until_done("patterns", 1)

    assert "Traceback" not in runner.log, runner.log
    assert [result for result in runner.results if result != "traced"] == values
    assert ("traced" in runner.results) == bool(tracer)
    with_effect = [name for name in values if not name.endswith(WITHOUT_EFFECT)]
    assert sorted(name for shop in shops for (name,) in shop.execute("select name from effects")) == sorted(with_effect)
    assert not [name for name in with_effect if f"The id {name} that" in runner.log]
    assert "cannot be checked" not in runner.log
