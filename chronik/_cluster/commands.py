"""Chooses the cluster of a command, in the order of `sources.py`.

A command needs the brokers, the admin port or the schema registry. If that address is named, it is used as it is. Otherwise the result has the
brokers, through which the command finds it. The functions raise SettingError.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Mapping
from typing import Any

from chronik._base.address import is_loopback
from chronik._cluster.sources import LOGIN_KEYS, OPERATORS_SERVERS, REGISTRY_URL, URL, Warn, has_token, is_same, of_application, warn_of_context
from chronik._kafka.client.settings.addresses import known_endpoints
from chronik._kafka.client.settings.contexts import ADDRESS_KEYS, with_context
from chronik._kafka.client.settings.errors import SettingError
from chronik._kafka.client.settings.url import is_url, without_login
from chronik._values.address import LOCAL_CLUSTER

Settings = Mapping[str, Any]


def needed_address(flags: Settings) -> str:
    """Return the key of the first address among the flags, which is the one that the command needs; "" if it contacts nobody."""
    return next((key for key in flags if key in ADDRESS_KEYS), "")


def for_commands(flags: Settings, typed: Collection[str], warn: Warn, is_on_node: bool = False) -> dict[str, Any]:
    """Return the settings of a command. `flags`: as for `with_context`, completed from CHRONIKCTL_*. `typed`: those on the command line.

    `is_on_node`: it runs in a node's container, where that node is meant unless the operator names another.
    """
    if "servers" not in flags or "context" not in flags:
        return with_context(flags, warn)
    needed = needed_address(flags)
    if needed == "servers":
        return _with_variables(flags, with_context(flags, warn), warn, is_on_node)
    if "servers" in typed and needed not in typed:
        return _with_typed_brokers(flags, typed, warn)
    without_brokers = {key: value for key, value in flags.items() if key != "servers"}
    found = with_context(without_brokers, warn, needs_address=False)
    if needed in found:
        if not (flags[needed] or flags["context"] or is_on_node):
            _warn_of_other_clusters(warn)
        return found
    if is_on_node and _is_this_machine(flags["servers"]):  # its admin port responds without a quorum, too
        return with_context(without_brokers, _ignore)
    if needed == "registry" and _has_applications_registry(flags["servers"]):
        flags = {**flags, "servers": None}
    return _with_variables(flags, with_context(flags, _ignore), warn, is_on_node)


def means_own_node(flags: Settings, typed: Collection[str], found: Settings) -> bool:
    """Return whether a command in a node's container uses that node without being told to. `found`: the result of `for_commands`."""
    needed = needed_address(flags)
    if needed != "servers" and needed in found:
        return False
    is_from_container = "servers" not in typed and _is_this_machine(flags.get("servers"))
    return "servers" not in found or is_from_container


def _with_variables(flags: Settings, found: dict[str, Any], warn: Warn, is_on_node: bool) -> dict[str, Any]:
    """Add the application's variables, if the operator's settings in `found` name no brokers."""
    url = os.environ.get(URL)
    if is_on_node or not (url or os.environ.get(REGISTRY_URL)):
        return found
    if "servers" in found:
        warn_of_context(flags, found, warn)
        return found
    has_login = bool(found.keys() & LOGIN_KEYS) or (has_token() and "login_method=" not in (url or ""))
    if not url:
        login_may_be_for_admin = has_login and bool(os.environ.get("CHRONIKCTL_ADMIN"))
        return found if login_may_be_for_admin else _with_only_registry(found)
    if not has_login:
        return of_application(found)
    if not is_same(url, LOCAL_CLUSTER):
        _check_login_is_for_url()
    replaces_login = is_url(url) and bool(found.keys() & {"user", "client_file"})
    return of_application(found, without_login(url) if replaces_login else url)


def _with_only_registry(found: dict[str, Any]) -> dict[str, Any]:
    """Add CHRONIK_REGISTRY_URL. It names no brokers, so the result must not pass the default ones off as named."""
    return {key: value for key, value in of_application(found).items() if key != "servers"}


def _with_typed_brokers(flags: Settings, typed: Collection[str], warn: Warn) -> dict[str, Any]:
    """Let the flag for the brokers override the HTTP addresses of variables and of a context."""
    overridden = {"admin", "registry"} - set(typed)
    found = with_context({key: value for key, value in flags.items() if key not in overridden}, warn)
    if flags["context"] and "servers" not in with_context({"servers": None, "context": flags["context"]}, _ignore, needs_address=False):
        raise SettingError("{servers} is not an address of context {name}; give only one of the two", name=flags["context"])
    return found


def _check_login_is_for_url() -> None:
    """Refuse a login that may have been set together with an HTTP address of another cluster."""
    for name in ("CHRONIKCTL_ADMIN", "CHRONIKCTL_REGISTRY"):
        if os.environ.get(name, "") not in ("", os.environ.get(REGISTRY_URL)):
            raise SettingError(f"the login may belong to the cluster in {name}, and not to that in {URL}; name the brokers with {{servers}}")


def _has_applications_registry(operators_servers: str | None) -> bool:
    """Return whether CHRONIK_REGISTRY_URL belongs to the brokers in the operator's variable."""
    return bool(operators_servers and os.environ.get(REGISTRY_URL)) and is_same(operators_servers, os.environ.get(URL) or LOCAL_CLUSTER)


def _is_this_machine(servers: str | None) -> bool:
    endpoints = known_endpoints(servers)
    return bool(endpoints) and all(is_loopback(host) for host, _ in endpoints)


def _warn_of_other_clusters(warn: Warn) -> None:
    """Warn if the current context, whose HTTP address is used, has other brokers than a variable."""
    servers = with_context({"servers": None, "context": None}, _ignore, needs_address=False).get("servers")
    name = next((one for one in (OPERATORS_SERVERS, URL) if os.environ.get(one)), None)
    if servers and name and not is_same(servers, os.environ[name]):
        warn(f"using the current context, although {name} names another cluster; name the context, or leave it with `chronik context use`")


def _ignore(_text: str) -> None:
    """Drop the warnings about a file of contexts that is read again."""
