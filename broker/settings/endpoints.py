"""Parses Kafka's `listeners`, `advertised.listeners` and `listener.security.protocol.map`. Names of listeners are upper case, as in Kafka."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from chronik._base.address import join_address

PROTOCOLS = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
PROTOCOL_MAP = "listener.security.protocol.map"
_FAMILIES = r"(?:ssl|principal|(?:(?:plain|scram.sha.\d+|gssapi|oauthbearer)\.)?(?:sasl|connections))\."
_ENDPOINT = re.compile(r"(?P<name>[\w-]{1,100})://(?:\[(?P<ipv6>[\w:.%-]+)\]|(?P<host>[\w:.%-]{0,255})):(?P<port>[0-9]{1,5})", re.ASCII)


class Endpoint(NamedTuple):
    """`host` "": none was given."""

    name: str
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.name}://{join_address(self.host, self.port)}"


def items(text: str) -> list[str]:
    return [item.strip() for item in text.split(",") if item.strip()]


def parse_endpoints(given: Mapping[str, str], setting: str) -> dict[str, Endpoint]:
    """The entries of `setting` by name, in their order. Raises ValueError."""
    found: dict[str, Endpoint] = {}
    for item in items(given.get(setting, "")):
        match = _ENDPOINT.fullmatch(item)
        if match is None or not 0 < int(match["port"]) <= 65_535:
            raise ValueError(f"{setting} has the entry {item[:300]!r}; write NAME://host:port, with a port from 1 to 65535")
        name = match["name"].upper()
        if name in found:
            raise ValueError(f"{setting} has the name {name} twice; give each listener its own name, and its protocol in {PROTOCOL_MAP}")
        found[name] = Endpoint(name, match["ipv6"] or match["host"], int(match["port"]))
    return found


def controller_names(given: Mapping[str, str]) -> list[str]:
    """Listeners that are not for clients."""
    return items(given.get("controller.listener.names", "").upper())


def protocol_of(given: Mapping[str, str], name: str) -> str:
    """The security protocol of listener `name`. Raises ValueError."""
    mapped: dict[str, str] = {}
    for item in items(given.get(PROTOCOL_MAP, "").upper()):
        listener, _, protocol = (part.strip() for part in item.partition(":"))
        if protocol not in PROTOCOLS or mapped.setdefault(listener, protocol) != protocol:
            raise ValueError(f"{PROTOCOL_MAP} has the entry {item[:300]!r}; write NAME:PROTOCOL once for each name, with {', '.join(PROTOCOLS)}")
    if name in mapped or name in PROTOCOLS:
        return mapped.get(name, name)
    if not mapped and name in controller_names(given):
        return "PLAINTEXT"
    raise ValueError(f"listener {name} has no security protocol; add it to {PROTOCOL_MAP}, for example {name}:SSL")


def settings_of(given: Mapping[str, str], name: str) -> dict[str, str]:
    """The settings as listener `name` sees them: `listener.name.<name>.x` replaces `x`.

    Environment variables cannot tell "_" and "-" from ".", so each of them matches all three.
    """
    prefix = re.compile(rf"listener\.name\.{re.sub('[_-]', '[._-]', name)}\.(?={_FAMILIES})", re.IGNORECASE)
    return {**given, **{setting[match.end() :]: text for setting, text in given.items() if (match := prefix.match(setting))}}
