"""Users, ACLs and quotas."""

from __future__ import annotations

from enum import IntEnum

from fastapi import APIRouter, Response
from pydantic import BaseModel, Field

from broker.security.acls import CLUSTER_NAME
from chronik._kafka.client.administration import acls, quotas, users
from chronik._kafka.client.errors import RefusedError
from chronik._kafka.errors import ErrorCode
from chronik._kafka.security.acls import Acl, AclFilter, Operation, Pattern, Permission, Resource
from chronik._kafka.security.quotas import entity_of
from gateway.console.visit import Changing, Name, Reading, answer

routes = APIRouter()


class User(BaseModel):
    name: Name


class Password(User):
    password: str = Field(min_length=1, repr=False)
    replace: bool = False


class AclRow(BaseModel):
    """As `client.acls.row` makes it."""

    principal: Name
    permission: str
    operation: str
    resource: str
    name: Name
    pattern: str
    host: Name

    def stored(self) -> tuple[int, str, int, str, str, int, int]:
        name = self.name or (CLUSTER_NAME if self.resource == "cluster" else "")
        what = _code(Resource, self.resource), name, _code(Pattern, self.pattern)
        return *what, self.principal, self.host, _code(Operation, self.operation), _code(Permission, self.permission)


class Quota(BaseModel):
    entity: dict[Name, Name | None]
    name: Name
    value: float | None


def _code(kind: type[IntEnum], label: str) -> int:
    for code in kind:
        if acls.label(kind, code) == label:
            return int(code)
    raise ValueError(f"{label!r} is no {kind.__name__.lower()}")


@routes.get("/users")
def list_users(visit: Reading) -> Response:
    return answer([{"name": name, "mechanisms": mechanisms} for name, mechanisms in sorted(users.find(visit.client).items())])


@routes.post("/users/save")
def save_user(visit: Changing, body: Password) -> None:
    if not body.replace and body.name in users.find(visit.client):
        raise ValueError(f"there is a user {body.name}; choose another name, or set a new password")
    users.set_password(visit.client, body.name, body.password)


@routes.post("/users/delete")
def delete_user(visit: Changing, body: User) -> None:
    users.delete(visit.client, body.name)


@routes.get("/acls")
def list_acls(visit: Reading) -> Response:
    try:
        found = acls.find(visit.client, AclFilter(Resource.ANY, None, Pattern.ANY, None, None, Operation.ANY, Permission.ANY))
    except RefusedError as error:
        if error.code != ErrorCode.SECURITY_DISABLED:
            raise
        found = []
    return answer({"acls": found, "enforced": visit.node.ask("node")["acls"]})


@routes.post("/acls/add")
def add_acl(visit: Changing, body: AclRow) -> None:
    acls.add(visit.client, [Acl(*body.stored())])


@routes.post("/acls/remove")
def remove_acl(visit: Changing, body: AclRow) -> None:
    acls.remove(visit.client, [AclFilter(*body.stored())])


@routes.get("/quotas")
def list_quotas(visit: Reading) -> Response:
    found = quotas.find(visit.client)
    return answer([{"entity": dict(entity), "name": name, "value": value} for entity in found for name, value in found[entity].items()])


@routes.post("/quotas")
def change_quota(visit: Changing, body: Quota) -> None:
    quotas.change(visit.client, entity_of(body.entity.items()), {body.name: body.value})
