"""The file with the contexts of `kraft-ctl`: addresses and logins of clusters, by name. Only its owner may read it, because it can hold tokens."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from chronik._values.address import Address, read_http_service, read_service, shared_path
from chronik._values.path import read_path
from chronik._values.text import bare, quoted, read_text_file
from cli.ctl.exits import CommandError, Exit, reading, usage

FIELDS = ("servers", "admin", "token", "user", "sasl_mechanism", "tls_ca", "tls_cert", "registry", "client_file")
"""Names of the common flags that a context can hold."""
ADDRESS_FLAGS = {"servers": "--bootstrap-server", "admin": "--admin", "registry": "--registry"}


class Contexts:
    """`current`: the context of commands that name none; None: the local cluster. The constructor reads the file, or raises CommandError."""

    def __init__(self) -> None:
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
            raise usage(f"{self.path} is not a file of contexts: {error}; correct or delete it") from error
        if not isinstance(self.current, str | None):
            raise usage(f'{self.path}: "current" must be the name of a context')
        for key in sorted((stored.keys() - {"current", "contexts"}) | {key for one in self.named.values() for key in one if key not in FIELDS}):
            print(f"warning: {self.path}: the field {quoted(key)} is not known, and has no effect", file=sys.stderr)

    def get(self, name: str) -> dict[str, str]:
        if name not in self.named:
            raise CommandError(Exit.NOT_FOUND, f"there is no context {name}; see `kraft-ctl context list`")
        return self.named[name]

    def save(self) -> None:
        self.path.parent.mkdir(parents=True, exist_ok=True)
        unfinished = self.path.with_name(f"{self.path.name}.{os.getpid()}")
        unfinished.touch(0o600)
        unfinished.write_text(json.dumps({"current": self.current, "contexts": self.named}, indent=2) + "\n")
        unfinished.replace(self.path)


def with_context(flags: Mapping[str, Any]) -> dict[str, Any]:
    """The flags that are given, and the others from the context.

    A command with an address of its own does not use the current context: the token must not go to another cluster.
    """
    given = {name: value for name, value in flags.items() if value is not None}
    name = given.pop("context", None)
    needed = next((key for key in ADDRESS_FLAGS if key in flags), "admin")
    if "context" not in flags or (name is None and given.keys() & {needed, "admin"}):
        return given
    contexts = Contexts()
    name = name or contexts.current
    if name is None:
        return given
    stored = contexts.get(name if name in contexts.named else bare(name))
    if given.get("client_file"):  # else the command would run as the context's user
        stored = {key: value for key, value in stored.items() if key not in ("user", "sasl_mechanism", "tls_ca", "tls_cert")}
    for key, flag in ADDRESS_FLAGS.items():
        if key in given and key in stored and not _places(given[key], key) <= _places(stored[key], key):
            raise usage(f"{flag} {given[key]} is not an address of context {name}; give only one of the two, and check the variables CHRONIKCTL_*")
    if (
        "servers" in given
        and not any(map((stored | given).get, ("tls_ca", "client_file")))
        and "servers" in stored
        and any(one.tls for one in addresses_of(stored["servers"], "servers"))
    ):
        raise usage(f"context {name} asks for TLS; add --tls-ca")
    found = {key: value for key, value in stored.items() if key in flags and key in FIELDS} | given
    if needed not in found:  # the default would be another cluster
        raise usage(f"context {name} has no address for this command; run `kraft-ctl context set {name} {ADDRESS_FLAGS[needed]} HOST:PORT`")
    return found


def addresses_of(text: str, key: str) -> list[Address]:
    """The addresses of one of the ADDRESS_FLAGS. Raises CommandError, like the next two."""
    with reading(ADDRESS_FLAGS[key]):
        return read_service(text, key)


def http_addresses(text: str, key: str) -> list[Address]:
    with reading(ADDRESS_FLAGS[key]):
        return read_http_service(text, key)


def path_of(text: str) -> str:
    try:
        return shared_path(text)
    except ValueError as error:
        raise usage(str(error)) from None


def _places(text: str, key: str) -> set[tuple[str, int]]:
    return {(one.host.lower(), one.port) for one in addresses_of(text, key)}
