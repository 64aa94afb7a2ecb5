"""HTTP interface of the supervisor: state, events and metrics of all workers, restart, scaling. Access is as for the admin interface."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Annotated

from fastapi import FastAPI, Request, Response
from pydantic import BaseModel, Field
from starlette.types import ASGIApp

from admin_api.access import Gate
from admin_api.answers import answer, error, lines
from admin_api.guard import Guard
from admin_api.local import shared
from admin_api.local_token import LocalToken
from admin_api.metrics import CONTENT_TYPE, text_lines
from admin_api.rules import CHANGE, PROBE, READ, REPAIR, needs
from broker.config import AdminConfig
from supervisor.cluster import ChangeError
from supervisor.stats import families, stats
from supervisor.supervisor import Supervisor
from supervisor.users import WorkerUsers
from supervisor.worker import REPORT

FRESH_S = 1.0
"""/stats waits so long for new reports. Then it shows the last ones."""


class Scale(BaseModel):
    workers: Annotated[int, Field(ge=1, le=256)]


class _Security:
    """Asks the workers whether the cluster is secured; that can change at any time."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._was_secured = False

    async def ask(self) -> bool | None:
        """As `ClusterView.secured`. While no worker knows, a cluster that was secured stays so."""
        seconds = self._supervisor.config.health_check_timeout_ms / 1000
        answers = await asyncio.gather(*(worker.channel.probe(REPORT, seconds) for worker in self._supervisor.workers if worker.listens))
        known = {one.json().get("secured") for one in answers} - {None}
        if not known:
            return self._was_secured or any(worker.secured for worker in self._supervisor.workers) or None
        self._was_secured = True in known
        return self._was_secured


def create_app(supervisor: Supervisor, config: AdminConfig, local: LocalToken | None = None) -> ASGIApp:
    app = FastAPI(title="Chronik supervisor", docs_url=None, redoc_url=None, redirect_slashes=False)

    @shared
    async def refresh() -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(asyncio.gather(*(worker.heartbeat() for worker in supervisor.workers)), FRESH_S)

    @shared
    async def scrape() -> bytes:
        workers = [worker for worker in supervisor.workers if worker.listens]
        seconds = supervisor.config.health_check_timeout_ms / 1000  # a worker that hangs must not make the whole scrape fail
        found = await asyncio.gather(*(worker.channel.ask("/metrics", timeout_s=seconds) for worker in workers))
        texts = [(worker.plan.number, one.body) for worker, one in zip(workers, found, strict=True) if one.status == 200]
        return ("".join(text_lines(tuple(families(supervisor)))) + merge_metrics(texts)).encode()

    @app.get("/stats")
    @needs(READ)
    async def show_stats() -> Response:
        """State of all workers."""
        await refresh()
        return answer(stats(supervisor))

    @app.get("/health")
    @needs(PROBE)
    async def health() -> Response:
        """200 while all workers serve clients, else 503 with their names."""
        down = [worker.failed or f"{worker.name} is {worker.status}" for worker in supervisor.workers if not worker.ready.is_set()]
        down += sorted({f"listener {name} is closed" for worker in supervisor.workers for name in worker.closed_listeners})
        return answer({"status": "unhealthy" if down else "healthy", "reasons": down}, 503 if down else 200)

    @app.get("/events")
    @needs(READ)
    async def events(after: int = 0) -> Response:
        """The newest events with an id above `after`, one per line."""
        return lines([event for event in supervisor.events.recent if event["id"] > after])

    @app.get("/metrics")
    @needs(READ)
    async def metrics() -> Response:
        """Metrics of the supervisor, and of all workers with the label `worker`."""
        return Response(await scrape(), media_type=CONTENT_TYPE)

    @app.post("/restart")
    @needs(REPAIR)
    async def restart() -> Response:
        """Restart one worker after the other."""
        supervisor.begin_restart()
        return answer({"status": "restarting", "workers": len(supervisor.workers)}, 202)

    @app.post("/scale")
    @needs(CHANGE)
    async def scale(body: Scale) -> Response:
        """Change the number of workers. A removed worker's replicas move to other brokers first."""
        supervisor.begin_scaling(body.workers, "requested by POST /scale")
        return answer({"status": "scaling", "from": len(supervisor.workers), "to": body.workers}, 202)

    @app.exception_handler(ChangeError)
    async def refused(_: Request, reason: ChangeError) -> Response:
        return error(409, reason.code, str(reason), "see /stats and docs/operations/workers.md")

    users = WorkerUsers(supervisor)
    app.add_middleware(Guard, gate=Gate(config, shared(_Security(supervisor).ask), lambda: users, local), routes=app.routes)
    return app


def merge_metrics(texts: Iterable[tuple[int, str]]) -> str:
    """Join the metrics of several workers. Each sample gets the label `worker`; each family has its description once."""
    merged: dict[str, tuple[dict[str, None], list[str]]] = {}
    for number, text in texts:
        descriptions, samples = merged.setdefault("", ({}, []))
        first, only = f'{{worker="{number}",', f'{{worker="{number}"}} '
        for line in text.split("\n"):  # not `splitlines`: the name of a group may contain other line ends
            if line.startswith("#"):
                descriptions, samples = merged.setdefault(line.split(" ")[2], ({}, []))
                descriptions[line] = None
            elif line:
                samples.append(line.replace("{", first, 1) if "{" in line else line.replace(" ", only, 1))
    return "".join(f"{line}\n" for descriptions, samples in merged.values() for line in (*descriptions, *samples))
