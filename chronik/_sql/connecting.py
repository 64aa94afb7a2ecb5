"""Turns the arguments of `chronik.sql` into a source. They mean what the flags of `chronik sql` mean, and have the same variables."""

from __future__ import annotations

import getpass
import os
import sys
import warnings
from collections.abc import Mapping
from typing import Any

from chronik._cluster import redirection, sources
from chronik._cluster.handle import ClusterHandle
from chronik._kafka.client.errors import Advice, Cause
from chronik._kafka.client.settings.addresses import known_endpoints
from chronik._kafka.client.settings.errors import SettingError
from chronik._kafka.client.settings.logins import PASSWORD
from chronik._sql.errors import SqlError
from chronik._sql.kafka_source import HttpRegistry, KafkaSource

ARGUMENTS = {
    "servers": "bootstrap_servers",
    "registry": "registry",
    "user": "user",
    "sasl_mechanism": "sasl_mechanism",
    "tls_ca": "tls_ca",
    "tls_cert": "tls_cert",
    "client_file": "command_config",
    "context": "context",
}
"""By the key of the setting. The variable of an argument is CHRONIKCTL_ and its name in upper case."""
ADVICE: Advice = {
    Cause.NO_BROKER: "start the cluster, or name others with bootstrap_servers= or CHRONIK_URL",
    Cause.NO_REGISTRY: "name one with registry=; a node needs schema_registry_port",
    Cause.CLOSED_BY_BROKER: "if it wants a login or TLS, see user= and tls_ca=",
    Cause.MECHANISM: "choose with sasl_mechanism=",
}
_CALLS_FROM_USER = 5
PATIENCE_TIMEOUTS = 3
"""A scan waits so many timeouts: one for a broker that hangs, and the rest for an election."""


def connect(arguments: Mapping[str, Any], password: str | None, timeout_s: float) -> KafkaSource:
    """`arguments`: those of ARGUMENTS; None if not given. Connects at the first request. Raises SqlError."""
    given = {key: _text(arguments.get(name)) or os.environ.get(f"CHRONIKCTL_{name.upper()}") or None for key, name in ARGUMENTS.items()}
    try:
        found = _settings(given | {"password": password or None})
        cluster = ClusterHandle.of(found, timeout_s, ask_password=_ask_password)
        login = cluster.access.login
        if "password" in found and (login is None or login.password != password):
            raise SettingError("password needs user, or sasl_mechanism='OAUTHBEARER' if it is a token")
        return KafkaSource(cluster.client(), registry_of(cluster, ADVICE), ADVICE)
    except SettingError as error:
        raise SqlError("query", str(error)) from None
    except OSError as error:
        raise SqlError("query", f"{error.filename}: {error.strerror}") from None


def _settings(given: Mapping[str, Any]) -> dict[str, Any]:
    notes: list[str] = []
    found = sources.for_tools(given, notes.append)
    test_cluster = redirection.instead_of(known_endpoints(found.get("servers")))
    if test_cluster is not None:
        return test_cluster.settings()
    for text in notes:
        warnings.warn(text, stacklevel=_CALLS_FROM_USER)
    return found


def registry_of(cluster: ClusterHandle, advice: Advice) -> HttpRegistry | None:
    """Raises SettingError."""
    client = cluster.registry()
    return None if client is None else HttpRegistry(client, is_guessed=cluster.registry_url is None, advice=advice)


def with_arguments(text: str) -> str:
    """A message of the engine, for Python."""
    return text.replace("--since", "since=")


def _text(value: Any) -> str | None:
    """Addresses may be a list, and files a Path."""
    if isinstance(value, list | tuple):
        return ";".join(value)
    return None if value is None else os.fspath(value)


def _ask_password(question: str) -> str:
    if sys.stdin is None or not sys.stdin.isatty():
        raise SettingError(f"a password is needed; pass password=, or set {PASSWORD}")
    return getpass.getpass(question)
