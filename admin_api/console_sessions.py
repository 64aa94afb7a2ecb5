"""Logins to the console. They are kept in the memory of one node, and end with it."""

from __future__ import annotations

import asyncio
import secrets
from dataclasses import dataclass, field
from typing import NamedTuple

from starlette.types import Scope

from admin_api.access import Caller, Gate
from broker.io import audit
from broker.refused import Refused

LIFETIME_S = 12 * 3600
RECHECK_S = 10
SESSIONS_MAX, SESSIONS_PER_USER_MAX = 1_000, 50
TICKET_LIFETIME_S = 600
TICKETS_MAX = 50


@dataclass(slots=True)
class _Session:
    """`authorization` None: opened with an operator's ticket. `needs_open_cluster`: see `_Ticket`."""

    caller: Caller
    authorization: bytes | None = field(repr=False)
    started_s: float
    checked_s: float
    needs_open_cluster: bool = False


class _Ticket(NamedTuple):
    """`needs_open_cluster`: its owner was an operator only because the cluster was not secured. Other rights last as long as the node's process."""

    expires_s: float
    needs_open_cluster: bool


class Sessions:
    """A session repeats its login after RECHECK_S, so it ends when its user is deleted, the password changes or the token expires."""

    def __init__(self, gate: Gate) -> None:
        self._gate = gate
        self._sessions: dict[str, _Session] = {}
        self._tickets: dict[str, _Ticket] = {}

    async def open(self, scope: Scope, authorization: bytes) -> str:
        """The secret of a new session. `authorization`: as in the header. Raises Refused."""
        return self._add(await self._check(scope, authorization), authorization)

    def issue_ticket(self, needs_open_cluster: bool) -> str:
        """A secret that opens one session of an operator. Unlike a token, it is worthless in a browser's history."""
        if len(self._tickets) >= TICKETS_MAX:
            del self._tickets[next(iter(self._tickets))]
        ticket = secrets.token_urlsafe(24)
        self._tickets[ticket] = _Ticket(asyncio.get_running_loop().time() + TICKET_LIFETIME_S, needs_open_cluster)
        return ticket

    def redeem(self, ticket: str, host: str) -> str:
        """The secret of a new session for the browser at `host`. Raises Refused."""
        found = self._tickets.pop(ticket, None)
        if found is None or asyncio.get_running_loop().time() >= found.expires_s:
            reason = "this link was used already, has expired, or is for another node"
            audit.write("ConsoleLogin", audit.REFUSED, "", host, login="link", reason=reason)
            raise Refused("unauthorized", reason, "run `chronik console` again")
        return self._add(Caller("", host, "link", operator=True), None, found.needs_open_cluster)

    def _add(self, caller: Caller, authorization: bytes | None, needs_open_cluster: bool = False) -> str:
        audit.write("ConsoleLogin", audit.OK, caller.user, caller.host, login=caller.login)
        own = [secret for secret, one in self._sessions.items() if one.caller.user == caller.user]
        if len(own) >= SESSIONS_PER_USER_MAX:
            self.close(own[0])
        elif len(self._sessions) >= SESSIONS_MAX:
            self.close(next(iter(self._sessions)))
        secret, now_s = secrets.token_urlsafe(32), asyncio.get_running_loop().time()
        self._sessions[secret] = _Session(caller, authorization, now_s, now_s, needs_open_cluster)
        return secret

    async def find(self, scope: Scope, secret: str) -> Caller | None:
        """None if the session has ended. Raises Refused if that cannot be decided now."""
        session, now_s = self._sessions.get(secret), asyncio.get_running_loop().time()
        if session is None or now_s >= session.started_s + LIFETIME_S:
            self.close(secret)
            return None
        if session.needs_open_cluster and await self._gate.secured() is not False:
            return None
        if session.authorization is not None and now_s >= session.checked_s + RECHECK_S:
            try:
                session.caller, session.checked_s = await self._check(scope, session.authorization), now_s
            except Refused as refused:
                if refused.code != "unauthorized":
                    raise
                self.close(secret)
                return None
        return session.caller

    def close(self, secret: str) -> None:
        self._sessions.pop(secret, None)

    async def _check(self, scope: Scope, authorization: bytes) -> Caller:
        headers = [pair for pair in scope["headers"] if pair[0] != b"authorization"]
        caller = await self._gate.identify({**scope, "headers": [*headers, (b"authorization", authorization)]})
        if not caller.user and not caller.operator:
            raise Refused("unauthorized", "this node does not accept users on its admin port", "log in with admin.token, or set admin.logins")
        return caller
