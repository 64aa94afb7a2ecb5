"""Chooses the cluster. The first source that names one wins:

1. an argument or a flag
2. the operator's settings: CHRONIKCTL_*, then the current context. Topics skip them
3. the application's variables: CHRONIK_URL and CHRONIK_REGISTRY_URL
4. the local cluster

The commands have further rules, in `commands.py`.
A login stays with the addresses that it was given for. The functions return settings by their keys, and raise SettingError.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from chronik._kafka.client.settings.addresses import LOOPBACK, addresses_of, known_endpoints
from chronik._kafka.client.settings.contexts import with_context
from chronik._kafka.client.settings.errors import SettingError
from chronik._values.address import LOCAL_CLUSTER, PORTS

URL = "CHRONIK_URL"
REGISTRY_URL = "CHRONIK_REGISTRY_URL"
OPERATORS_SERVERS = "CHRONIKCTL_BOOTSTRAP_SERVERS"
LOGIN_KEYS = {"user", "password", "tls_cert", "client_file"}
_SCHEMES = {"", "chronik", "chroniks", "plaintext"}

Warn = Callable[[str], None]


class RegistryRules(NamedTuple):
    """What follows for the schema registry from the source of the brokers. It is the setting `registry_rules`."""

    is_local: bool = False
    """Without an address, use that of the local cluster. For any other cluster, it would have the wrong schemas."""
    gets_login: bool = True


def for_topics(url: str | None, registry: str | None) -> dict[str, Any]:
    """An application's writes must not follow the context that somebody has chosen with `chronik context use` on the same machine."""
    is_other_cluster = bool(url and os.environ.get(URL)) and not is_same(url, os.environ[URL])
    found = _with_variables(url, registry, registry_gets_login=bool(registry) or not is_other_cluster)
    return found | {"takes_tokens": _are_tokens_for(found["servers"])}


def for_tools(flags: Mapping[str, Any], warn: Warn) -> dict[str, Any]:
    """For SQL in a program. `flags`: as for `with_context`, completed from CHRONIKCTL_*."""
    found = with_context(flags, warn)
    has_variables = os.environ.get(URL) or os.environ.get(REGISTRY_URL)
    if not has_variables:
        return found
    if "servers" in found:
        warn_of_context(flags, found, warn)
        return found
    has_stray_token = has_token() and "login_method=" not in os.environ.get(URL, "")
    if found.keys() & LOGIN_KEYS or has_stray_token:
        _warn_of_local_cluster(warn)
        return found
    return of_application(found)


def of_application(found: dict[str, Any], url: str | None = None) -> dict[str, Any]:
    """Add the application's variables to settings that name no brokers. `url` stands in for CHRONIK_URL."""
    registry = found.get("registry")
    is_own_registry = registry in (None, os.environ.get(REGISTRY_URL))
    try:
        return found | _with_variables(url, registry, registry_gets_login=is_own_registry or not os.environ.get(URL))
    except SettingError as error:
        raise SettingError(error.template.replace("{servers}", URL), error.cause, **error.facts) from None


def _with_variables(url: str | None, registry: str | None, registry_gets_login: bool) -> dict[str, Any]:
    servers = url or os.environ.get(URL) or LOCAL_CLUSTER
    for scheme in {one.scheme for one in addresses_of(servers, "servers")} - _SCHEMES:
        raise SettingError("{servers} begins with {scheme}://; write chronik://, or chroniks:// for TLS", scheme=scheme)
    is_local = (LOOPBACK, PORTS["servers"]) in known_endpoints(servers)
    return {
        "servers": servers,
        "registry": registry or os.environ.get(REGISTRY_URL) or None,
        "registry_rules": RegistryRules(is_local, registry_gets_login),
    }


def is_same(servers: str | None, others: str) -> bool:
    return not known_endpoints(servers).isdisjoint(known_endpoints(others))


def has_token() -> bool:
    from chronik._kafka.client.settings.logins import BEARER_TOKEN, DELEGATION_TOKEN  # too slow for commands that need no broker

    return bool(os.environ.get(BEARER_TOKEN) or os.environ.get(DELEGATION_TOKEN))


def _are_tokens_for(servers: str) -> bool:
    """The tokens in CHRONIKCTL_* belong to the cluster that the operator's settings name, if they name one."""
    if not has_token():
        return False
    try:
        named = _operators_servers()
    except SettingError:
        return False
    return named is None or is_same(named, servers)


def _operators_servers() -> str | None:
    flags = {"servers": os.environ.get(OPERATORS_SERVERS) or None, "context": os.environ.get("CHRONIKCTL_CONTEXT") or None}
    return with_context(flags, lambda _: None).get("servers")


def warn_of_context(flags: Mapping[str, Any], found: Mapping[str, Any], warn: Warn) -> None:
    url = os.environ.get(URL)
    is_from_current_context = "servers" in found and not any(flags.get(key) for key in ("servers", "context", "client_file"))
    if url and is_from_current_context and not is_same(found["servers"], url):
        warn(f"using the current context, although {URL} names another cluster; name the context, or leave it with `chronik context use`")


def warn_of_operators_cluster(warn: Warn) -> None:
    """Warn if an operator's settings name other brokers than those of a command that runs an application, and so skips them."""
    try:
        named = _operators_servers()
    except SettingError:
        return  # an application does not depend on the contexts
    url = os.environ.get(URL)
    if named and not is_same(named, url or LOCAL_CLUSTER):
        source = OPERATORS_SERVERS if os.environ.get(OPERATORS_SERVERS) else "the context"
        default = f"the cluster in {URL}" if url else "the local cluster"
        warn(f"{source} names another cluster, but has no effect on this command, whose default is {default}; to choose one, set {URL}")


def _warn_of_local_cluster(warn: Warn) -> None:
    url = os.environ.get(URL)
    if url and not is_same(url, LOCAL_CLUSTER):
        warn(f"using the local cluster and not {URL}, because the given login may belong to another cluster; name the address, or use a context")
