"""Keeps a command away from its default cluster while a setting that cannot lead it anywhere names another one.

An admin address does not lead to the brokers. In a node's container, CHRONIK_URL may have an application's login, so the commands do not use it.
Both often name the default cluster itself, so the ids decide. If the named address shows none, it must be one of the default cluster on this machine.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Callable
from functools import partial
from http.client import HTTPException

from chronik._base.tls import tls_context
from chronik._cluster.sources import URL
from chronik._kafka.client.connection.login import Access
from chronik._kafka.client.connection.race import AllFailedError, race
from chronik._kafka.client.errors import ClientError
from chronik._kafka.client.settings.addresses import addresses_of, http_addresses, path_of
from chronik._values.address import LOCAL_ADMIN, Address
from cli.ctl.exits import explained, usage
from cli.ctl.finding import ask_broker, is_this_machine
from cli.ctl.identity import read_fingerprint

_NAME_BROKERS = "name its brokers with --bootstrap-server, CHRONIKCTL_BOOTSTRAP_SERVERS or a context"
_CHOOSE = f'add --bootstrap-server "${URL}" for that cluster, or unset {URL} for this one'


def check_admin_address(admin: str, own: str, timeout_s: float) -> None:
    """Raise CommandError unless `admin` belongs to the default cluster, whose fingerprint is `own`."""
    with explained():
        ports = http_addresses(admin, "admin")
        ask = partial(_ask_admin, prefix=path_of(admin), timeout_s=timeout_s)
    shown = _first_fingerprint(ports, ask)
    if shown and shown != own:
        raise usage(f"the admin address {ports[0]} belongs to another cluster than the default brokers on this machine; {_NAME_BROKERS}")
    default_ports = {one.port for one in http_addresses(LOCAL_ADMIN, "admin")}
    if not shown and not any(one.port in default_ports and is_this_machine(one.host) for one in ports):
        raise usage(f"the admin address {ports[0]} does not show whether its cluster is the default one on this machine; {_NAME_BROKERS}")


def check_url(own: str, timeout_s: float) -> None:
    """Raise CommandError unless CHRONIK_URL names the cluster of this container, whose fingerprint is `own`."""
    with explained():
        brokers = addresses_of(os.environ[URL], "servers")
    shown = _first_fingerprint(brokers, partial(_ask_broker, timeout_s=timeout_s))
    can_compare = bool(shown and own)
    if can_compare and shown != own:
        raise usage(f"{URL} names another cluster than that of this container; {_CHOOSE}")
    if not can_compare and not any(is_this_machine(one.host) for one in brokers):
        raise usage(f"the broker {brokers[0]} in {URL} does not show whether its cluster is that of this container; {_CHOOSE}")


def _first_fingerprint(addresses: list[Address], ask: Callable[[Address], str]) -> str:
    """Return that of the first address that shows one, or ""."""

    def attempt(address: Address) -> str:
        shown = ask(address)
        if not shown:
            raise OSError("it does not show its cluster")
        return shown

    attempts = [((one.host, one.port), partial(attempt, one)) for one in addresses]
    try:
        _, shown = race(attempts, (OSError, HTTPException, ClientError))
    except AllFailedError:
        return ""
    return shown


def _ask_admin(port: Address, prefix: str, timeout_s: float) -> str:
    return read_fingerprint(port.host, port.port, timeout_s, _any_certificate(port), prefix)


def _ask_broker(broker: Address, timeout_s: float) -> str:
    return ask_broker(broker, Access(None, _any_certificate(broker)), timeout_s).fingerprint


def _any_certificate(address: Address) -> ssl.SSLContext | None:
    """Return TLS for a connection that carries no credential and no change. The command's own authorities may be those of another port."""
    if not address.tls:
        return None
    context = tls_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context
