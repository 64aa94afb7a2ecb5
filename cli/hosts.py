"""The address at which the nodes of `dev` and `chronik.testing` serve applications: Kafka, schema registry and REST proxy.

Their Raft ports stay on loopback. So do their admin ports, except in a container, whose user decides by publishing them.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from broker.io.container import this_container
from chronik._base.address import is_loopback, is_wildcard, join_address
from chronik._values.address import read_address
from cli.config import ConfigError

LOOPBACK = "127.0.0.1"
ALL_ADDRESSES = "0.0.0.0"


@dataclass(frozen=True, slots=True)
class Hosts:
    """`bound`: the address that the ports bind. `advertised`: the host that clients get for each broker; "": the address that they have used."""

    bound: str = LOOPBACK
    advertised: str = ""
    admin: str = LOOPBACK

    @property
    def local(self) -> str:
        """The host for a program on this machine."""
        return LOOPBACK if is_wildcard(self.bound) else self.bound

    @property
    def is_open(self) -> bool:
        """Whether other machines may reach the ports."""
        return not is_loopback(self.bound)

    def address(self, port: int) -> str:
        return join_address(self.local, port)

    def node_keys(self) -> dict[str, str]:
        """The keys of a node's configuration."""
        keys = {"kafka_host": self.bound, "services_host": self.bound, "admin_host": self.admin}
        if self.advertised:
            keys["advertised_host"] = self.advertised
        return keys


def read_hosts(bound: str, advertised: str | None, names: tuple[str, str]) -> Hosts:
    """Raises ConfigError. `names`: what the user calls the two values."""
    bound_name, advertised_name = names
    bound = _read_host(bound, bound_name)
    if advertised is None:
        return Hosts(bound)
    advertised = _read_host(advertised, advertised_name)
    if is_wildcard(advertised):
        raise ConfigError([f"{advertised_name} is {advertised}, which names no machine; write the host that clients connect to"])
    return Hosts(bound, advertised)


def hosts_of_dev(bound: str | None, advertised: str | None) -> Hosts:
    """From the flags of `dev`. Published ports do not reach a container's loopback. On the host's network and in a pod, nothing is opened unasked."""
    container = this_container()
    has_own_network = container is not None and container.own is not None
    if bound is None:
        bound = ALL_ADDRESSES if has_own_network else LOOPBACK
    hosts = read_hosts(bound, advertised, ("--host", "--advertised-host"))
    return replace(hosts, admin=hosts.bound) if has_own_network and is_wildcard(hosts.bound) else hosts


def _read_host(text: str, name: str) -> str:
    try:
        found = read_address(text, 0)
    except ValueError as error:
        raise ConfigError([f"{name} {error}"]) from None
    if found.port or found.scheme:
        raise ConfigError([f"{name} is {text!r}; write only the host, as in {found.host!r}"])
    return found.host
