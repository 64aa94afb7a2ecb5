"""The file with the contexts of `chronik`: addresses and logins of clusters, by name. Only its owner may read it, because it can hold tokens."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from chronik._kafka.client.errors import Cause
from chronik._kafka.client.settings.addresses import addresses_of
from chronik._kafka.client.settings.errors import SettingError, reading
from chronik._kafka.client.settings.url import is_url, without_secrets
from chronik._values.path import read_path
from chronik._values.text import bare, quoted, read_text_file

FIELDS = ("servers", "admin", "token", "user", "sasl_mechanism", "tls_ca", "tls_cert", "registry", "client_file")
"""Names of the settings that a context can hold."""
ADDRESS_KEYS = ("servers", "admin", "registry")
_FLAGS_OF_CONTEXT_SET = {"servers": "--bootstrap-server", "admin": "--admin", "registry": "--registry"}
"""Whatever program reads the contexts, `chronik context` writes them."""


class Contexts:
    """`current`: the context of commands that name none; None: the local cluster. The constructor reads the file, or raises SettingError."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        folder = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
        named = bare(os.environ.get("CHRONIKCTL_CONFIG", ""))
        with reading("file of contexts"):
            self.path = read_path(named) if named else Path(f"{folder}/chronik/contexts.json")
            text = read_text_file(self.path) if os.path.exists(self.path) else ""
        try:
            stored = json.loads(text.strip() or "{}")
            self.current: str | None = stored.get("current")
            self.named = {
                name: {key: str(value) for key, value in one.items() if value is not None} for name, one in stored.get("contexts", {}).items()
            }
        except (ValueError, AttributeError) as error:
            raise SettingError("{path} is not a file of contexts: {why}; correct or delete it", path=self.path, why=error) from error
        if not isinstance(self.current, str | None):
            raise SettingError('{path}: "current" must be the name of a context', path=self.path)
        for key in sorted((stored.keys() - {"current", "contexts"}) | {key for one in self.named.values() for key in one if key not in FIELDS}):
            warn(f"{self.path}: the field {quoted(key)} is not known, and has no effect")

    def get(self, name: str) -> dict[str, str]:
        if name not in self.named:
            raise SettingError("there is no context {name}; see `chronik context list`", Cause.NO_CONTEXT, name=name)
        return self.named[name]

    def save(self) -> None:
        self.path.parent.mkdir(parents=True, exist_ok=True)
        unfinished = self.path.with_name(f"{self.path.name}.{os.getpid()}")
        unfinished.touch(0o600)
        unfinished.write_text(json.dumps({"current": self.current, "contexts": self.named}, indent=2) + "\n")
        unfinished.replace(self.path)


def with_context(flags: Mapping[str, Any], warn: Callable[[str], None], needs_address: bool = True) -> dict[str, Any]:
    """The settings that are given, and the others from the context. `flags` has all that the caller can use, with None for those that are not given.

    A command with an address of its own does not use the current context: the token must not go to another cluster.
    `needs_address`: a context without the address that the caller uses is an error.
    """
    given = {name: value for name, value in flags.items() if value is not None}
    name = given.pop("context", None)
    if "servers" in flags and given.get("client_file") and "servers" not in given and not name:
        given |= _servers_of_file(given["client_file"])
    needed = next((key for key in ADDRESS_KEYS if key in flags), "admin")
    if "context" not in flags or (name is None and given.keys() & {needed, "admin"}):
        return given
    contexts = Contexts(warn)
    name = name or contexts.current
    if name is None:
        return given
    stored = contexts.get(name if name in contexts.named else bare(name))
    if given.get("client_file"):  # else the command would run as the context's user
        stored = {key: value for key, value in stored.items() if key not in ("user", "sasl_mechanism", "tls_ca", "tls_cert")}
    for key in ADDRESS_KEYS:
        if key in given and key in stored and not _endpoints(given[key], key) <= _endpoints(stored[key], key):
            template = f"{{{key}}}" + " {given} is not an address of context {name}; give only one of the two, and check the variables CHRONIKCTL_*"
            raise SettingError(template, given=without_secrets(given[key]), name=name)
    if "servers" in given and "servers" in stored and _asks_for_tls(stored["servers"]) and not _gives_tls(stored | given):
        raise SettingError("context {name} asks for TLS; add {tls_ca}", name=name)
    found = {key: value for key, value in stored.items() if key in flags and key in FIELDS} | given
    if "tls_ca" in flags and is_url(stored.get("servers", "")):  # its login and TLS also hold for the registry
        found.setdefault("servers", stored["servers"])
    if needs_address and needed not in found:  # the default would be another cluster
        template = "context {name} has no address for this command; run `chronik context set {name} {flag} HOST:PORT`"
        raise SettingError(template, name=name, flag=_FLAGS_OF_CONTEXT_SET[needed])
    return found


def _endpoints(text: str, key: str) -> set[tuple[str, int]]:
    return {(one.host.lower(), one.port) for one in addresses_of(text, key)}


def _asks_for_tls(servers: str) -> bool:
    return any(one.tls for one in addresses_of(servers, "servers"))


def _gives_tls(settings: Mapping[str, Any]) -> bool:
    is_secure_url = is_url(settings["servers"]) and _asks_for_tls(settings["servers"])
    if is_secure_url or settings.get("tls_ca"):
        return True
    if not settings.get("client_file"):
        return False
    from chronik._kafka.security.client_properties import read_access  # slow to import

    with reading("{client_file}"):
        return read_access(read_path(settings["client_file"]))[0].tls


def _servers_of_file(path: str) -> dict[str, str]:
    from chronik._kafka.security.client_properties import read_values  # slow to import

    with reading("{client_file}"):
        servers = read_values(read_path(path)).get("bootstrap.servers")
    return {"servers": servers} if servers else {}
