"""/config and /mode, each for the registry and for a subject."""

from typing import Annotated, Any

from fastapi import APIRouter, Query

from chronik._kafka.security.acls import Operation
from gateway.registry import settings
from gateway.registry.routes.arguments import Body, SubjectOrAll, User
from gateway.registry.session import Session
from gateway.registry.state import CONFIG, MODE

routes = APIRouter()
Inherit = Annotated[bool, Query(alias="defaultToGlobal")]


@routes.get("/config")
@routes.get("/config/{subject}")
def get_config(user: User, name: SubjectOrAll, inherit: Inherit = False) -> Any:
    return _get(user, CONFIG, name, inherit)


@routes.put("/config")
@routes.put("/config/{subject}")
def set_config(user: User, name: SubjectOrAll, body: Body) -> Any:
    user.check(Operation.ALTER_CONFIGS, name)
    return user.write(lambda state: settings.set_config(state, name, body))


@routes.delete("/config")
@routes.delete("/config/{subject}")
def reset_config(user: User, name: SubjectOrAll) -> Any:
    user.check(Operation.ALTER_CONFIGS, name)
    return user.write(lambda state: settings.reset(state, CONFIG, name))


@routes.get("/mode")
@routes.get("/mode/{subject}")
def get_mode(user: User, name: SubjectOrAll, inherit: Inherit = False) -> Any:
    return _get(user, MODE, name, inherit)


@routes.put("/mode")
@routes.put("/mode/{subject}")
def set_mode(user: User, name: SubjectOrAll, body: Body, force: bool = False) -> Any:
    """An import chooses ids, which all subjects share. So modes need the right to the whole registry."""
    user.check(Operation.ALTER_CONFIGS, None)
    return user.write(lambda state: settings.set_mode(state, name, body, force))


@routes.delete("/mode")
@routes.delete("/mode/{subject}")
def reset_mode(user: User, name: SubjectOrAll) -> Any:
    user.check(Operation.ALTER_CONFIGS, None)
    return user.write(lambda state: settings.reset(state, MODE, name))


def _get(user: Session, keytype: str, subject: str | None, inherit: bool) -> settings.Fields:
    if subject is not None:
        user.check(Operation.DESCRIBE, subject)
    with user.store.reading() as state:
        return settings.get(state, keytype, subject, inherit)
