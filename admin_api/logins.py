"""Routes by which the supervisor has its callers checked (`supervisor.users`). They are not part of the documented API."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Body, Response

from admin_api.answers import answer
from admin_api.rules import SUPERVISOR, needs
from admin_api.view import ClusterView
from chronik._kafka.security.acls import Operation

Text = Annotated[str, Body()]


def login_routes(view: ClusterView) -> APIRouter:
    routes = APIRouter(prefix="/admin/access", include_in_schema=False)

    @routes.post("/login")
    @needs(SUPERVISOR)
    async def log_in(login: Text, proof: Text) -> Response:
        return answer(await view.access.log_in(login, proof))

    @routes.post("/right")
    @needs(SUPERVISOR)
    async def allows(user: Text, host: Text, operation: Annotated[Operation, Body()]) -> Response:
        return answer(await view.access.allows(user, host, operation))

    return routes
