"""Decides who calls an HTTP route, and whether its rule (`admin_api.rules`) admits them: operators always, the cluster's users by their ACLs.

Operators have `admin.token` or the local token. On an open cluster without a token, local programs are operators, too. Web pages from elsewhere and
proxies that name their client do not count as local. But a proxy need not do that, so a secured node gives nothing for an address.
"""

from __future__ import annotations

import hmac
import ipaddress
from base64 import b64encode, urlsafe_b64decode
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import NamedTuple

from fastapi import Request
from starlette.types import Scope

from admin_api.auditing import action_of
from admin_api.local_token import PROOF, SOCKET_CLIENT, LocalToken
from admin_api.rules import Guarded, Rule
from admin_api.view import ClusterView, Logins
from broker.config import AdminConfig
from broker.io import audit
from broker.io.container import this_container
from broker.refused import Refused
from chronik._base.address import canonical_host
from chronik._kafka.security.rights import grant_command, on_cluster

TOKEN_PROTOCOL = "chronik.token."
"""Begins a WebSocket subprotocol with the token in base64url, without padding."""
_FORWARDED = ("forwarded", "x-forwarded-for", "x-real-ip", "via")


class Caller(NamedTuple):
    """The sender of a request to the admin API.

    `user` "": none. `login`: how the caller is known. `operator`: may do everything.
    """

    user: str
    host: str
    login: str = ""
    operator: bool = False


def _is_loopback(host: str) -> bool:
    if host == "localhost":
        return True
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return False
    mapped = getattr(address, "ipv4_mapped", None)
    return (mapped or address).is_loopback


def _from_other_page(request: Request) -> bool:
    return request.headers.get("origin", own := f"{request.scope.get('scheme', 'http')}://{request.headers.get('host')}") != own


def _is_foreign_form(request: Request) -> bool:
    """Whether any web page could have sent the request. For JSON, a browser first asks for permission (CORS), which no node gives."""
    return _from_other_page(request) and request.headers.get("content-type", "").partition(";")[0] != "application/json"


def is_local(request: Request) -> bool:
    """Whether the request comes from a program on this machine."""
    headers = request.headers
    if request.client is None or any(name in headers for name in _FORWARDED):
        return False
    if _from_other_page(request):
        return False
    return _is_loopback(request.client.host) and _is_loopback(request.url.hostname or "")


def check_encrypted(scope: Scope, config: AdminConfig, local: LocalToken | None) -> None:
    """Raise Refused for plain HTTP on a port with TLS. A proof of the local token passes: its connection does not leave the machine."""
    request = Request(scope)
    if config.tls is None or scope.get("scheme") == "https" or request.client == SOCKET_CLIENT:
        return
    given = _token(request)
    if local is None or not given.startswith(PROOF) or not local.accepts(given, request.client, scope.get("server")):
        raise Refused(
            "unauthorized", "this port needs TLS", "write https:// before its address (for chronik: --admin https://HOST:PORT --tls-ca FILE)"
        )


def check(request: Request, config: AdminConfig, secured: bool | None, local: LocalToken | None) -> None:
    """Raise Refused unless the request is an operator's. `secured`: see `ClusterView.secured`."""
    check_encrypted(request.scope, config, local)
    if not _operator_login(request, config, secured, local):
        raise _audited(_unknown(request, config, secured, local), request.scope, Caller("", _host(request)))


def _operator_login(request: Request, config: AdminConfig, secured: bool | None, local: LocalToken | None) -> str:
    """What makes the request an operator's; "": nothing."""
    given = _token(request)
    if request.client == SOCKET_CLIENT:
        return "socket"
    if config.token and hmac.compare_digest(given, config.token.encode()):
        return "admin token"
    if local is not None and local.accepts(given, request.client, request.scope.get("server")):
        return "local token"
    if not config.authentication:
        return "none"
    is_open = not config.token and secured is False
    return "loopback" if (config.trust_loopback or is_open) and is_local(request) else ""


def _unknown(request: Request, config: AdminConfig, secured: bool | None, local: LocalToken | None) -> Refused:
    """The refusal of somebody who is neither an operator nor a user."""
    here = "run the command on its machine, as its user or root" + (f" (curl: -H @{local.path})" if local is not None else "")
    set_token = "set admin.token in chronik.toml"
    container = this_container()
    if container is not None:
        here = f"run the command in its container: {container.enter} chronik ..."
        set_token = "start it with CHRONIK_ADMIN_TOKEN and pass that with --token"
    if secured is None and not config.token and is_local(request):
        return Refused("no_leader", "this node is not ready, and cannot tell whether its cluster needs a token", f"see /health, or {here}")
    if secured and config.logins and config.tls is not None:
        here = f"log in with --user, or {here}"
    if not config.token:
        remote = "requests" if config.protect_reading else "changes"
        reason = "on a cluster with logins, ACLs or client certificates this needs" if secured else f"{remote} from other machines need"
        return Refused("unauthorized", f"{reason} a token, and this node has none", f"{set_token}, or {here}")
    given = _token(request)
    reason = "the token is wrong" if given and not given.startswith(PROOF) else "this needs a token"
    return Refused("unauthorized", reason, f"send admin.token of this node (--token, or the header Authorization: Bearer TOKEN), or {here}")


def _audited(refused: Refused, scope: Scope, caller: Caller) -> Refused:
    """The cause of a failed login is not for the client: it says whether the user exists."""
    audit.write(action_of(scope), audit.REFUSED, caller.user, caller.host, login=caller.login, reason=str(refused.__cause__ or refused))
    return refused


def _host(request: Request) -> str:
    return canonical_host(request.client.host) if request.client is not None else ""


def _token(request: Request) -> bytes:
    """The token of the request. Browsers cannot set headers of a WebSocket, but its subprotocols."""
    scheme, _, token = request.headers.get("authorization", "").partition(" ")
    if scheme.lower() == "bearer":
        return token.strip().encode()
    for name in request.headers.get("sec-websocket-protocol", "").split(","):
        if name.strip().startswith(TOKEN_PROTOCOL):
            encoded = name.strip().removeprefix(TOKEN_PROTOCOL)
            try:
                return urlsafe_b64decode(encoded + "=" * (-len(encoded) % 4))
            except ValueError:
                return b""
    return b""


def _credentials(request: Request) -> tuple[str, str] | None:
    """The arguments of `Logins.log_in`."""
    scheme, _, proof = request.headers.get("authorization", "").partition(" ")
    if scheme.lower() == "basic":
        return "password", proof.strip()
    if token := _token(request):
        return ("bearer", token.decode("latin-1")) if token.count(b".") == 2 else None  # a JWT has three parts
    certificate = request.scope.get("certificate")
    if certificate and not _from_other_page(request):  # a browser sends it for every page that asks
        return "certificate", b64encode(certificate).decode()
    return None


@dataclass(frozen=True)
class Gate:
    """Its refusals are written to the audit log. `secured`: see `ClusterView.secured`."""

    config: AdminConfig
    secured: Callable[[], Awaitable[bool | None]]
    logins: Callable[[], Logins]
    local: LocalToken | None = None

    @staticmethod
    def of_node(view: ClusterView, config: AdminConfig, local: LocalToken | None = None) -> Gate:
        async def secured() -> bool | None:
            return view.secured()

        return Gate(config, secured, lambda: view.access, local)

    async def is_public(self, rule: Rule) -> bool:
        if rule.guarded is Guarded.NEVER:
            return True
        if rule.guarded is Guarded.ALWAYS or self.config.protect_reading:
            return False
        return rule.guarded is Guarded.ON_REQUEST or not (self.config.token or await self.secured())

    async def identify(self, scope: Scope) -> Caller:
        """Who sent the request; without credentials, nobody. A user's login has precedence over its address. Raises Refused for wrong ones."""
        request, secured = Request(scope), await self.secured()
        login = _operator_login(request, self.config, secured, self.local)
        if login in ("", "loopback") and (user := await self._user(request)):
            return user
        caller = Caller("", _host(request), login, bool(login))
        if not login and _token(request):
            raise _audited(_unknown(request, self.config, secured, self.local), scope, caller)
        return caller

    async def admit(self, scope: Scope, rule: Rule, caller: Caller | None = None) -> Caller:
        """Raise Refused unless `rule` admits the request. `caller`: if it is known already."""
        request = Request(scope)
        nobody = Caller("", _host(request))
        if await self.is_public(rule):
            return caller or nobody
        secured = await self.secured()
        if rule.repair:
            secured = bool(secured)
        if caller is None:  # operators first: a trusted proxy may pass on passwords of its own
            login = _operator_login(request, self.config, secured, self.local)
            caller = Caller("", nobody.host, login, True) if login else await self._user(request) or nobody
        try:
            if caller.login == "none" and _is_foreign_form(request):
                raise Refused("unauthorized", "forms of other web pages may not change the cluster", "send Content-Type: application/json")
            if not caller.operator and not caller.user:
                raise _unknown(request, self.config, secured, self.local)
            if not caller.operator:
                await self._check_rights(caller, rule)
        except Refused as refused:
            _audited(refused, scope, caller)
            raise
        return caller

    async def _user(self, request: Request) -> Caller | None:
        credentials = _credentials(request) if self.config.logins else None
        if credentials is None:
            return None
        caller = Caller("", _host(request), credentials[0])
        try:
            return caller._replace(user=await self.logins().log_in(*credentials))
        except Refused as refused:
            _audited(refused, request.scope, caller)
            raise

    async def _check_rights(self, caller: Caller, rule: Rule) -> None:
        if rule.operation is None:
            return
        allowed = await self.logins().allows(caller.user, caller.host, rule.operation)
        if allowed is None and rule.guarded is not Guarded.ON_REQUEST:  # without ACLs, every Kafka client can create users
            raise Refused("forbidden", "users may do this only if ACLs are enforced", "send admin.token, or switch ACLs on (docs/guides/acls.md)")
        if allowed is False:
            reason = f"ACLs do not allow User:{caller.user} to perform {rule.operation.name} on the cluster"
            grant = grant_command(caller.user, on_cluster(rule.operation.flag))
            raise Refused("forbidden", reason, f"grant it with `{grant}`")
