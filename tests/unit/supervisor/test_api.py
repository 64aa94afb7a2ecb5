"""The HTTP interface of the supervisor, and metrics of several workers in one text."""

import os
import signal

import httpx

from broker.config import AdminConfig
from supervisor.api import create_app, merge_metrics
from supervisor.supervisor import Options
from supervisor.worker import Limits
from tests.conditions import until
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
    async with stand_ins.running(1, Options(Limits(restart_s=600))) as supervisor:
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
