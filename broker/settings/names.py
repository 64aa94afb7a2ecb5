"""Kinds of broker settings that are known by the form of their names, with or without a definition."""

from __future__ import annotations

import re

from broker.settings.broker import BROKER_SETTINGS
from broker.settings.issuers import ISSUER_SETTINGS
from broker.settings.unused import UNUSED_SETTINGS

NODE_SETUP = (
    *("node.id", "broker.id", "process.roles", "log.dir", "log.dirs", "controller.quorum.voters", "controller.quorum.bootstrap.servers"),
    *("controller.listener.names", "inter.broker.listener.name", "security.inter.broker.protocol"),
)
"""With `kafka_setup`, they determine the node's id, directory, seeds and Raft port."""

_LISTENER = re.compile(r"\Alistener\.name\.[^.]+\.")
_PUBLIC = re.compile(
    r"ssl\.((key|trust)store\.type|principal\.mapping\.rules|enabled\.protocols|cipher\.suites|protocol)|sasl\.mechanism\.(controller|inter\.broker)\.protocol"
)


def is_for_listeners(name: str) -> bool:
    """Whether the listeners read it from the node's configuration, even if it has no definition."""
    return name.startswith(("listener.name.", "ssl.", "sasl.", "principal.", "security.providers"))


def without_listener(name: str) -> str:
    """The name without a prefix `listener.name.X.`."""
    return _LISTENER.sub("", name)


def is_secret(name: str) -> bool:
    """Whether its value must not be shown. In doubt it is."""
    name = without_listener(name)
    if name.endswith(ISSUER_SETTINGS) or name in UNUSED_SETTINGS:
        return False
    return BROKER_SETTINGS[name].sensitive if name in BROKER_SETTINGS else not _PUBLIC.fullmatch(name)
