"""Subjects and their versions. Calls the registry's REST API inside this process, as the user."""

from __future__ import annotations

import json
from typing import Annotated, Any
from urllib.parse import quote

from fastapi import APIRouter, Depends, Request, Response
from pydantic import BaseModel
from starlette.concurrency import run_in_threadpool
from starlette.types import Message

from chronik._kafka.security.acls import Operation
from gateway.console.visit import Changing, Int, Name, Reading, answer
from gateway.node import Refused
from gateway.registry.errors import RegistryError

routes = APIRouter()


class Change(BaseModel):
    subject: Name
    content: dict[str, Any] = {}


class Deletion(BaseModel):
    """Without a version: all of them."""

    subject: Name
    version: Int | None = None


class Level(BaseModel):
    """Without a subject: the global level."""

    subject: Name | None = None
    content: dict[str, Any]


class _Registry:
    def __init__(self, request: Request, visit: Reading) -> None:
        if not visit.terms.registry:
            raise Refused("not_found", "the schema registry is off", "set schema_registry_port")
        self._app = request.app.state.registry
        self._node, self._caller = visit.node, visit.caller

    def rights(self, subject: str | None) -> list[str]:
        """Blocks."""
        from gateway.registry.app import session_for

        session = session_for(self._node, self._caller)
        return [one.name.lower() for one in (Operation.WRITE, Operation.DELETE, Operation.ALTER_CONFIGS) if session.may(one, subject)]

    async def call(self, method: str, *segments: object, query: bytes = b"", content: Any = None) -> Any:
        if "" in segments:
            raise ValueError("the subject has no name")
        path = "".join("/" + quote(str(segment), safe="") for segment in segments)
        scope = {"type": "http", "method": method, "path": path, "raw_path": path.encode(), "query_string": query}
        sent: list[Message] = []

        async def receive() -> Message:
            return {"type": "http.request", "body": json.dumps(content).encode()}

        async def send(message: Message) -> None:
            sent.append(message)

        await self._app({**scope, "headers": [(b"content-type", b"application/json")], "state": {"caller": self._caller}}, receive, send)
        found = json.loads(b"".join(message.get("body", b"") for message in sent))
        if sent[0]["status"] >= 400:
            raise RegistryError(found["error_code"], found["message"])
        return found


async def _registry(request: Request, visit: Reading) -> _Registry:
    return _Registry(request, visit)


Registry = Annotated[_Registry, Depends(_registry)]


@routes.get("/schemas")
async def subjects(registry: Registry) -> Response:
    found = await registry.call("GET", "schemas", query=b"latestOnly=true")
    return answer([{name: one.get(name) for name in ("subject", "version", "id", "schemaType")} for one in found])


@routes.get("/schema")
async def describe(registry: Registry, subject: Name, version: Int | None = None, compare: Int | None = None) -> Response:
    versions = await registry.call("GET", "subjects", subject, "versions")
    config = await registry.call("GET", "config", subject, query=b"defaultToGlobal=true")
    shown = await registry.call("GET", "subjects", subject, "versions", version or "latest")
    compared = await registry.call("GET", "subjects", subject, "versions", compare) if compare else None
    used_by = await registry.call("GET", "subjects", subject, "versions", shown["version"], "referencedby")
    found = {"versions": versions, "compatibility": config.get("compatibilityLevel"), "shown": shown, "compared": compared, "used_by": used_by}
    return answer(found | {"may": await run_in_threadpool(registry.rights, subject)})


@routes.get("/schemas/config")
async def global_config(registry: Registry) -> Response:
    config = await registry.call("GET", "config")
    return answer({"compatibility": config["compatibilityLevel"], "may": await run_in_threadpool(registry.rights, None)})


@routes.get("/schemas/id")
async def find_by_id(registry: Registry, id: Int) -> Response:
    schema = await registry.call("GET", "schemas", "ids", id)
    return answer({"schema": schema["schema"], "versions": await registry.call("GET", "schemas", "ids", id, "versions")})


@routes.post("/schema/check")
async def check(registry: Registry, body: Change) -> Response:
    return answer(await registry.call("POST", "compatibility", "subjects", body.subject, "versions", query=b"verbose=true", content=body.content))


@routes.post("/schema/register")
async def register(_visit: Changing, registry: Registry, body: Change) -> Response:
    return answer(await registry.call("POST", "subjects", body.subject, "versions", content=body.content))


@routes.post("/schema/compatibility")
async def set_compatibility(_visit: Changing, registry: Registry, body: Level) -> None:
    await registry.call("PUT", "config", *(() if body.subject is None else (body.subject,)), content=body.content)


@routes.post("/schema/delete")
async def delete(_visit: Changing, registry: Registry, body: Deletion) -> None:
    await registry.call("DELETE", "subjects", body.subject, *(() if body.version is None else ("versions", body.version)))
