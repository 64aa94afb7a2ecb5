"""Routes for the jobs of share groups. The node checks the login and the request; the gateway does the work, as a Kafka client of the caller."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Query, Request, Response

from admin_api.access import Caller, Gate
from admin_api.answers import error
from admin_api.changes import described
from admin_api.console import RecordsGate, gateway_caller
from admin_api.guard import STATUS
from admin_api.job_models import JobIntent, JobPage, JobPlan, JobScope, JobSearch, JobTopic
from admin_api.models import ErrorReport
from admin_api.proxy import Proxy
from admin_api.rules import AS_CLIENT, CHANGE_AS_CLIENT, needs
from broker.refused import Refused
from chronik._jobs.reports import JobLosses, JobOutcome, JobSummary, PauseOutcome


def job_routes(gate: Gate, proxy: Proxy) -> APIRouter:
    routes = APIRouter(prefix="/admin/jobs", tags=["jobs"], responses={403: {"model": ErrorReport, "description": "ACLs forbid it"}})

    async def forward(request: Request) -> Response:
        try:
            caller = await _caller(gate, request)
        except Refused as refused:
            return error(STATUS.get(refused.code, 503), refused.code, str(refused), refused.hint)
        request.scope["caller"] = caller  # for the audit log
        terms = {"logged_in": True, "read_only": False, "registry": bool(gate.config.registry_port), "public_status": False}
        return await proxy.forward(request, {"caller": gateway_caller(caller, request), **terms})

    @routes.get("", responses=described(JobPage))
    @needs(AS_CLIENT)
    async def jobs(request: Request, query: Annotated[JobSearch, Query()]) -> Response:
        """Unfinished and dead jobs of a share group, with their records."""
        return await forward(request)

    @routes.get("/summary", responses=described(JobSummary))
    @needs(AS_CLIENT)
    async def summary(request: Request, query: Annotated[JobScope, Query()]) -> Response:
        """Jobs of a share group, counted by state and by exception."""
        return await forward(request)

    @routes.get("/losses", responses=described(JobLosses))
    @needs(AS_CLIENT)
    async def losses(request: Request, query: Annotated[JobTopic, Query()]) -> Response:
        """Count the unfinished jobs and open dead letters that the deletion of a topic would drop."""
        return await forward(request)

    @routes.get("/plan", responses=described(JobPlan))
    @needs(AS_CLIENT)
    async def plan(request: Request, query: Annotated[JobIntent, Query()]) -> Response:
        """Count the jobs that an action would change. Send the response to /admin/jobs/apply."""
        return await forward(request)

    @routes.post("/apply", responses=described(JobOutcome))
    @needs(CHANGE_AS_CLIENT)
    async def apply(request: Request, body: JobPlan) -> Response:
        """Run, cancel, resend or discard the jobs of a plan."""
        return await forward(request)

    @routes.post("/pause", responses=described(PauseOutcome))
    @needs(CHANGE_AS_CLIENT)
    async def pause(request: Request, body: JobScope) -> Response:
        """Give the members of a share group no further jobs."""
        return await forward(request)

    @routes.post("/resume", responses=described(PauseOutcome))
    @needs(CHANGE_AS_CLIENT)
    async def resume(request: Request, body: JobScope) -> Response:
        """End the pause of a share group, or of one of its topics."""
        return await forward(request)

    return routes


async def _caller(gate: Gate, request: Request) -> Caller:
    """Whom the guard has admitted without a secret gets records only as in the console. Raises Refused."""
    caller: Caller = request.scope["caller"]
    if caller.login in ("none", "loopback"):
        caller = await RecordsGate.of(gate).identify(request.scope)
    if not caller.user and not caller.operator:
        raise Refused("unauthorized", "jobs contain records, so this needs a login", "log in as a user of the cluster, or send admin.token")
    return caller
