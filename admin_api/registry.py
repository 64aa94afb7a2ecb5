"""The node's side of the schema registry and the REST proxy: their ports, and who may use them. The gateway process does the rest."""

from __future__ import annotations

import socket
from dataclasses import asdict, replace
from functools import partial
from typing import Any

from admin_api.gateway import Gateway
from admin_api.view import ClusterView
from broker.config import AdminConfig
from broker.io import audit
from broker.refused import Refused
from broker.security.acls import ANONYMOUS
from broker.security.caller import Caller


def serve_registry(gateway: Gateway, port: socket.socket, view: ClusterView, config: AdminConfig) -> None:
    """Until the gateway stops."""

    async def fingerprint() -> str:
        return view.fingerprint()

    gateway.answers["fingerprint"] = fingerprint
    _serve(gateway, "registry", port, view, config)


def serve_rest_proxy(gateway: Gateway, port: socket.socket, view: ClusterView, config: AdminConfig) -> None:
    async def url() -> str:
        return config.rest_proxy_url

    async def forms() -> str:
        return config.rest_proxy_forms

    gateway.answers["rest_proxy_url"] = url
    gateway.answers["rest_proxy_forms"] = forms
    gateway.answers["is_operator"] = partial(_is_operator, view, config)
    _serve(gateway, "REST proxy", port, view, config)


def _serve(gateway: Gateway, service: str, port: socket.socket, view: ClusterView, config: AdminConfig) -> None:
    # Applications reach this port, so the exceptions that an operator makes for the admin port do not apply.
    strict = replace(config, authentication=True, trust_loopback=False)
    gateway.answers["identify"] = partial(_caller, view, strict)
    gateway.listen(service, port, {"tls": config.tls and asdict(config.tls)})


async def _caller(view: ClusterView, config: AdminConfig, request: dict[str, Any], headers: list[list[str]], certificate: str) -> Caller:
    """The registry is as open as the Kafka ports, through which `_schemas` can be changed, too. But web pages cannot reach those."""
    secured = view.secured()
    if secured is None:
        raise Refused("no_leader", "this node is not ready", "try again, or use another node")
    if config.tls is not None and config.tls.checks_clients and not certificate and not (secured and config.logins):
        raise Refused("unauthorized", "this registry needs a client certificate", "send one of an authority in admin.tls_client_ca_file")
    if not secured:
        if any(name == "origin" for name, _ in headers):
            raise Refused("forbidden", "web pages may not use a registry without logins", "use the console, or leave out the header Origin")
        return Caller(ANONYMOUS, request["client"][0], unlimited=True)
    from admin_api.access import Gate  # imports FastAPI, which a test node has not loaded

    found = await Gate.of_node(view, replace(config, logins=True)).identify(_scope(request, headers, certificate))
    if not found.operator and not found.user:
        audit.write(f"{request['method']} {request['path']}", audit.REFUSED, "", found.host, reason="no login")
        raise Refused("unauthorized", "this cluster needs a login", "send a user and its password (basic.auth.user.info, --user), or a token")
    return Caller(found.user or found.login, found.host, found.operator)


async def _is_operator(view: ClusterView, config: AdminConfig, request: dict[str, Any], headers: list[list[str]], certificate: str) -> bool:
    """Whether the admin port would let this request change the cluster."""
    from admin_api.access import Gate

    found = await Gate.of_node(view, config).identify(_scope(request, headers, certificate))
    return found.operator


def _scope(request: dict[str, Any], headers: list[list[str]], certificate: str) -> dict[str, Any]:
    encoded = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in headers]
    return {**request, "type": "http", "query_string": b"", "headers": encoded, "certificate": bytes.fromhex(certificate)}
