"""The cluster's users on the supervisor's port. The supervisor has no metadata, so it asks a worker."""

from __future__ import annotations

from typing import Any

from broker.refused import Refused
from chronik._kafka.security.acls import Operation
from supervisor.supervisor import Supervisor

WAITING_MAX = 16
"""More questions could fill a worker's socket, and its health checks would fail."""


class WorkerUsers:
    """Implements `admin_api.view.Logins`."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._waiting = 0

    async def log_in(self, login: str, proof: str) -> str:
        return str(await self._ask("/admin/access/login", {"login": login, "proof": proof}))

    async def allows(self, user: str, host: str, operation: Operation) -> bool | None:
        allowed: bool | None = await self._ask("/admin/access/right", {"user": user, "host": host, "operation": operation})
        return allowed

    async def _ask(self, path: str, question: dict[str, Any]) -> Any:
        worker = next((one for one in self._supervisor.workers if one.ready.is_set()), None)
        if worker is None or self._waiting >= WAITING_MAX:
            raise Refused("unavailable", "no worker can check the login now", "try again, or send admin.token")
        self._waiting += 1
        try:
            answer = await worker.channel.ask(path, question)
        finally:
            self._waiting -= 1
        found = answer.json()
        if answer.status != 200:
            raise Refused(found["error"], found["message"], found.get("hint", "try again"))
        return found
