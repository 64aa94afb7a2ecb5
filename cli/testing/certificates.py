"""The certificates of a test cluster with TLS. Its authority exists only in memory."""

from __future__ import annotations

import socket
from collections.abc import Iterable
from pathlib import Path

from chronik._base.address import is_wildcard

DAYS = 365
LOCAL_NAMES = ("localhost", "127.0.0.1", "::1")


class Certificates:
    """Files in PEM format. That of the nodes, and that of each user, has the key, too."""

    def __init__(self, directory: Path, hosts: Iterable[str]) -> None:
        """`hosts`: further names of the nodes. A wildcard stands for all addresses of this machine."""
        from cli.certificates import authority  # slow to import

        self._directory = directory
        self._authority = authority.new_authority("tests")
        self._users: dict[str, Path] = {}
        directory.mkdir(parents=True)
        self.ca_file = self._write("ca.pem", self._authority.certificate_pem)
        node = authority.for_node(self._authority, _names(hosts), DAYS)
        self.node_file = self._write("node.pem", node.key_pem + node.certificate_pem)

    def of_user(self, user: str) -> Path:
        """Raises ValueError for a name that a certificate cannot have."""
        from cli.certificates import authority

        if user not in self._users:
            pair = authority.for_client(self._authority, user, DAYS)
            self._users[user] = self._write(f"user-{len(self._users) + 1}.pem", pair.key_pem + pair.certificate_pem)
        return self._users[user]

    def _write(self, name: str, pem: bytes) -> Path:
        path = self._directory / name
        path.write_bytes(pem)
        return path


def _names(hosts: Iterable[str]) -> list[str]:
    names = list(LOCAL_NAMES)
    for host in filter(None, hosts):
        names += _of_this_machine() if is_wildcard(host) else [host]
    return list(dict.fromkeys(name.encode("idna").decode() for name in names))


def _of_this_machine() -> list[str]:
    import psutil

    addresses = (one for interface in psutil.net_if_addrs().values() for one in interface if one.family in (socket.AF_INET, socket.AF_INET6))
    return [socket.gethostname(), "host.docker.internal", *(one.address.partition("%")[0] for one in addresses)]
