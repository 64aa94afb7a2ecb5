"""The schema registry of this gateway, as the source of one user's query reads it."""

from __future__ import annotations

from typing import Any

from chronik._sql.errors import SqlError
from gateway.console.visit import Visit
from gateway.node import Refused
from gateway.registry.errors import RegistryError


class UserRegistry:
    """Implements `chronik._sql.kafka_source.Registry`. The libraries for schemas are imported with the first request."""

    def __init__(self, visit: Visit) -> None:
        self._visit = visit

    def get(self, *segments: object, **query: str) -> Any:
        if not self._visit.terms.registry:
            raise SqlError("no_registry", "the schema registry of this node is off; set schema_registry_port")
        try:
            return self._find(segments, query.get("format", ""))
        except Refused as refused:
            raise SqlError("unreachable", str(refused)) from None
        except RegistryError as error:
            if error.status == 404:
                return None
            if error.status >= 500:
                raise SqlError("unreachable", str(error)) from None
            raise SqlError("denied" if error.status == 403 else "failed", str(error)) from None

    def _find(self, segments: tuple[object, ...], form: str) -> Any:
        from gateway.registry.app import session_for
        from gateway.registry.routes.arguments import shown

        user = session_for(self._visit.node, self._visit.caller)
        match segments:
            case ("schemas", "ids", int(number)):
                return shown(user, user.by_id(number), form)
            case ("schemas", "guids", str(guid)):
                return shown(user, user.by_guid(guid), form)
            case ("subjects", str(subject), "versions"):
                return [one.version for one in user.versions(subject, deleted=True)]
            case ("subjects", str(subject), "versions", int(version)):
                return shown(user, user.version(subject, version, deleted=True), form)
        raise SqlError("failed", f"the console does not serve {segments} of the registry")
