"""The HTTP interface of the supervisor, and metrics of several workers in one text."""

import asyncio
import os
import signal
from unittest.mock import Mock

import httpx
import pytest
from fastapi import FastAPI

from admin_api.local_token import LocalToken
from admin_api.workers import worker_routes
from broker.config import AdminConfig, WorkersConfig
from supervisor.api import create_app, merge_metrics
from tests.support.conditions import until
from tests.unit.supervisor.stand_in import StandIns

ONE = """\
# HELP requests_total Requests by API.
# TYPE requests_total counter
requests_total{api="Fetch {x}"} 3.0
requests_total{api="Produce"} 4.0
# HELP nodes Nodes.
# TYPE nodes gauge
nodes 1.0
"""


def test_each_sample_gets_its_worker_and_each_family_one_description() -> None:
    assert merge_metrics([(0, ONE), (2, ONE)]).splitlines() == [
        "# HELP requests_total Requests by API.",
        "# TYPE requests_total counter",
        'requests_total{worker="0",api="Fetch {x}"} 3.0',
        'requests_total{worker="0",api="Produce"} 4.0',
        'requests_total{worker="2",api="Fetch {x}"} 3.0',
        'requests_total{worker="2",api="Produce"} 4.0',
        "# HELP nodes Nodes.",
        "# TYPE nodes gauge",
        'nodes{worker="0"} 1.0',
        'nodes{worker="2"} 1.0',
    ]


def test_without_workers_there_are_no_metrics() -> None:
    assert merge_metrics([]) == ""


async def test_stats_health_metrics_and_events_show_a_crash(stand_ins: StandIns) -> None:
    async with stand_ins.running(1, WorkersConfig(restart_delay_ms=600_000)) as supervisor:
        transport = httpx.ASGITransport(create_app(supervisor, AdminConfig()))
        async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
            stats = (await client.get("/stats")).json()
            assert list(stats["master"]) == ["pid", "uptime", "totalRequests", "totalRestarts", "totalCrashes", "workersSpawned"]
            assert list(stats["cluster"])[:5] == ["numWorkers", "activeWorkers", "minWorkers", "maxWorkers", "healthyWorkers"]
            (worker,) = stats["workers"]
            assert list(worker)[:8] == ["id", "pid", "healthy", "uptime", "restarts", "requestsHandled", "memoryMB", "lastHealthCheck"]
            assert (stats["master"]["totalRequests"], stats["master"]["workersSpawned"], (await client.get("/health")).status_code) == (7, 1, 200)

            os.kill(worker["pid"], signal.SIGKILL)
            await until(lambda: supervisor.workers[0].crashes)
            assert (await client.get("/health")).status_code == 503
            assert 'chronik_worker_up{worker="0"} 0' in (await client.get("/metrics")).text
            assert (await client.post("/restart", headers={"Origin": "http://elsewhere"})).status_code == 401
            assert (await client.post("/restart")).status_code == 202
            await until(lambda: not supervisor.change)
            events = (await client.get("/events?after=2")).json()
            assert [event["event"] for event in events] == ["exit", "error", "restart", "started", "ready"] and events[0]["code"] == 137


@pytest.mark.parametrize("target", ["/stats", "/metrics", "/admin/node/workers"])
async def test_a_flood_of_readers_does_not_reach_the_sockets_of_workers(stand_ins: StandIns, monkeypatch: pytest.MonkeyPatch, target: str) -> None:
    """Readers need no token, and health checks would wait behind their messages."""
    sent = []

    async def exchange(*message: object) -> bytes:
        sent.append(message)
        raise ConnectionError

    async with stand_ins.running(1, WorkersConfig()) as supervisor:
        app = FastAPI()
        app.include_router(worker_routes(Mock(), AdminConfig(socket=supervisor.workers[0].plan.socket)))
        app.mount("/", create_app(supervisor, AdminConfig()))
        monkeypatch.setattr("admin_api.local._exchange", exchange)
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost") as client:
            for rounds in (1, 2):
                answers = await asyncio.gather(*(client.get(target) for _ in range(20)))
                assert {one.status_code for one in answers} == {200} and len(sent) == rounds


async def test_changes_need_a_token_as_soon_as_the_cluster_is_secured(stand_ins: StandIns) -> None:
    token = LocalToken(stand_ins.directory)
    token.save()
    async with stand_ins.running(1, WorkersConfig()) as supervisor:
        transport = httpx.ASGITransport(create_app(supervisor, AdminConfig(), token))
        async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
            for secured, status in ((None, 503), (False, 422), (True, 401), (None, 401)):
                stand_ins.respond("load", ready=True, incarnation=1, secured=secured)
                assert (await client.post("/scale", json={})).status_code == status
            assert (await client.post("/restart")).status_code == 401
            header = {"Authorization": token.path.read_text().partition(": ")[2].strip()}
            assert (await client.post("/scale", json={"workers": 1}, headers=header)).status_code == 202


async def test_reports_tell_that_the_cluster_is_secured_before_any_change_is_requested(stand_ins: StandIns) -> None:
    async with stand_ins.running(1, WorkersConfig()) as supervisor:
        for secured in (True, None):
            stand_ins.respond("load", ready=True, incarnation=1, secured=secured)
            await supervisor.workers[0].heartbeat()
        async with httpx.AsyncClient(transport=httpx.ASGITransport(create_app(supervisor, AdminConfig())), base_url="http://localhost") as client:
            assert (await client.post("/restart")).status_code == 401


async def test_workers_with_a_closed_listener_start_but_are_not_healthy(stand_ins):
    stand_ins.respond("load", ready=True, closed_listeners=["OUTER"])
    async with stand_ins.running(2, WorkersConfig()) as supervisor:
        transport = httpx.ASGITransport(create_app(supervisor, AdminConfig()))
        async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
            found = await client.get("/health")
    assert (found.status_code, found.json()["reasons"]) == (503, ["listener OUTER is closed"])
