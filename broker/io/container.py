"""The container of this process, if it runs in Chronik's image: how an operator enters it, and how clients reach it (ADR 114).

Only the image's variable says that there is one. A node in any other container, such as a developer's or a CI job's, behaves as on a machine.
"""

from __future__ import annotations

import ctypes
import os
import platform
import re
import socket
import struct
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path

from broker.io.machine import text_of
from chronik._base.address import ip_of
from chronik._base.place import IMAGE_VARIABLE, POD_VARIABLE

VARIABLE = IMAGE_VARIABLE
PUBLISHED_HOST = "localhost"

_VIRTUAL_DRIVERS = ("veth", "tun")
_DESKTOP_KERNELS = ("linuxkit", "microsoft")
_DESKTOP_MACHINE = "Apple Virtualization"
_SIOCETHTOOL = 0x8946
_ETHTOOL_GDRVINFO = 3


@dataclass(frozen=True, slots=True)
class Container:
    """`enter`: the command that runs a program in it.

    `own`, `gateway`: its address and its router, in a network that others reach only through the engine. None on the host's network and in a pod.
    `is_hidden`: not even the engine's host has a route to `own`.
    """

    enter: str
    own: IPv4Interface | None = None
    gateway: IPv4Address | None = None
    is_hidden: bool = False

    @property
    def host_for_the_host(self) -> str:
        """Where a client on the engine's host finds the node, unless an address is advertised; "": unknown."""
        if self.own is None:
            return ""
        return PUBLISHED_HOST if self.is_hidden else str(self.own.ip)

    def host_for(self, peer: str, local: str) -> str:
        """The host for a client that has connected from `peer` to `local`: that of the published port, if it has no other way."""
        source = ip_of(peer)
        if not self.is_hidden or self.own is None or source is None or ip_of(local) != self.own.ip:
            return local
        is_forwarder = source in (self.gateway, self.own.ip)  # rootless Podman connects from the container's own address
        is_neighbour = source in self.own.network and not is_forwarder
        return local if is_neighbour else PUBLISHED_HOST


@cache
def this_container() -> Container | None:
    return find_container(os.environ, Path("/"))


def find_container(env: Mapping[str, str], root: Path) -> Container | None:
    """`root`: where /proc, /sys and /run are."""
    if not env.get(VARIABLE):
        return None
    name = socket.gethostname()
    if POD_VARIABLE in env:  # other machines reach a pod at its own address
        return Container(f"kubectl -n {env.get('POD_NAMESPACE', 'NAMESPACE')} exec -it {name} --")
    engine = "podman" if (root / "run/.containerenv").exists() else "docker"
    is_id = re.fullmatch(r"[0-9a-f]{12}", name)  # the engines' default for the host name
    enter = f"{engine} exec -it {name if is_id else 'CONTAINER'}"
    interfaces = _interfaces()
    if any(_driver(one) not in _VIRTUAL_DRIVERS for one in interfaces):
        return Container(enter)
    gateway = _default_gateway(text_of(root / "proc/net/route"))
    for own in interfaces.values():
        if gateway is not None and gateway in own.network:
            return Container(enter, own, gateway, is_hidden=_is_rootless(root) or _is_on_a_desktop(root))
    return Container(enter)


def _interfaces() -> dict[str, IPv4Interface]:
    """By name, without loopback."""
    import psutil

    found = {}
    for name, addresses in psutil.net_if_addrs().items():
        for one in addresses:
            if one.family == socket.AF_INET and one.netmask and name != "lo":
                found[name] = IPv4Interface(f"{one.address}/{one.netmask}")
    return found


def _driver(interface: str) -> str:
    """As `ethtool -i` shows it; "": unknown."""
    if sys.platform != "linux":
        return ""
    import fcntl

    info = ctypes.create_string_buffer(struct.pack("I", _ETHTOOL_GDRVINFO), 256)  # struct ethtool_drvinfo: the command, then the name
    request = struct.pack("16sP16x", interface.encode(), ctypes.addressof(info))
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
            fcntl.ioctl(any_socket, _SIOCETHTOOL, request)
    except OSError:
        return ""
    return info.raw[4:].partition(b"\0")[0].decode(errors="replace")


def _default_gateway(routes: str) -> IPv4Address | None:
    for line in routes.splitlines()[1:]:
        _, destination, gateway, *_ = line.split()
        if int(destination, 16) == 0:
            return IPv4Address(struct.pack("=I", int(gateway, 16)))
    return None


def _is_rootless(root: Path) -> bool:
    """An engine without root maps its one user into the container. An engine with root maps whole ranges."""
    return any(line.split()[2] == "1" for line in text_of(root / "proc/self/uid_map").splitlines())


def _is_on_a_desktop(root: Path) -> bool:
    """Whether the engine runs in a virtual machine of Docker Desktop, WSL or macOS."""
    kernel = platform.release().lower()
    return any(word in kernel for word in _DESKTOP_KERNELS) or _DESKTOP_MACHINE in text_of(root / "sys/class/dmi/id/product_name")
