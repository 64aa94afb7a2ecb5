"""Routes for the users of the cluster. Passwords never get here: the client makes the keys that are stored (docs/guides/logins.md)."""

from __future__ import annotations

from fastapi import APIRouter, Response

from admin_api import models
from admin_api.answers import answer, lines
from admin_api.changes import ERRORS, described
from admin_api.rules import CHANGE, PRIVATE, needs
from admin_api.view import ClusterOperations
from chronik._kafka.security.credentials import Credential


def user_routes(operations: ClusterOperations) -> APIRouter:
    routes = APIRouter(prefix="/admin")

    @routes.get("/users", tags=["users"], responses={200: {"model": list[models.User]}, 401: ERRORS[401]})
    @needs(PRIVATE)
    async def list_users() -> Response:
        """All users, with the mechanisms by which they can log in."""
        return lines(operations.users.listed())

    @routes.post("/users", tags=["users"], responses=described(models.User))
    @needs(CHANGE)
    async def create_user(body: models.NewUser) -> Response:
        """Create a user, or set a new password."""
        found: dict[str, Credential] = {
            one.mechanism: Credential(one.iterations, one.salt, one.stored_key, one.server_key) for one in body.credentials
        }
        return answer(await operations.users.create(body.name, found, body.replace))

    @routes.post("/users/delete", tags=["users"], responses=described(models.UserName))
    @needs(CHANGE)
    async def delete_user(body: models.UserName) -> Response:
        """Delete a user. Its connections are closed."""
        return answer(await operations.users.delete(body.name))

    return routes
