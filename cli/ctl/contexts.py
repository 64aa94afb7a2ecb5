"""The file with the contexts of `kraft-ctl`: addresses and logins of clusters, by name. Only its owner may read it, because it can hold tokens."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from cli.ctl.exits import CommandError, Exit, usage

FIELDS = ("servers", "admin", "token", "user", "sasl_mechanism", "tls_ca", "tls_cert")
"""Names of the common flags that a context can hold."""
ADDRESS_FLAGS = {"servers": "--bootstrap-server", "admin": "--admin"}


class Contexts:
    """`current`: the context of commands that name none; None: the local cluster. The constructor reads the file, or raises CommandError."""

    def __init__(self) -> None:
        folder = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
        self.path = Path(os.environ.get("CHRONIKCTL_CONFIG") or f"{folder}/chronik/contexts.json")
        try:
            stored = json.loads((self.path.read_text() if os.path.exists(self.path) else "") or "{}")
            self.current: str | None = stored.get("current")
            self.named = {name: {key: str(value) for key, value in one.items()} for name, one in stored.get("contexts", {}).items()}
        except (ValueError, AttributeError) as error:
            raise usage(f"{self.path} is not a file of contexts: {error}; correct or delete it") from error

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
    if "context" not in flags or (name is None and given.keys() & ADDRESS_FLAGS):
        return given
    contexts = Contexts()
    name = name or contexts.current
    if name is None:
        return given
    stored = contexts.get(name)
    for key, flag in ADDRESS_FLAGS.items():
        if key in given and key in stored and not _addresses(given[key]) <= _addresses(stored[key]):
            raise usage(f"{flag} {given[key]} is not an address of context {name}; give only one of the two, and check the variables CHRONIKCTL_*")
    found = {key: value for key, value in stored.items() if key in flags and key in FIELDS} | given
    needed = "servers" if "servers" in flags else "admin"
    if needed not in found:  # the default would be another cluster
        raise usage(f"context {name} has no address for this command; run `kraft-ctl context set {name} {ADDRESS_FLAGS[needed]} HOST:PORT`")
    return found


def _addresses(text: str) -> set[str]:
    return {address.strip() for address in text.split(",")}
