"""The local token: a secret of one run of a server, in a file that only its user and root can read (docs/adr/0070-local-token.md).

A refusal names the file. Any server could name it, so the command `chronik` never sends the token, only a proof that is valid on one TCP connection.
"""

from __future__ import annotations

import hmac
import ipaddress
import os
import re
import secrets
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote

from wal import system

FILE = "admin.header"
"""Contains a whole header, for `curl -H @FILE`: other users could see a token on a command line."""
HEADER = "Chronik-Token-File"
SOCKET_CLIENT = ("unix", 0)
"""The address of clients on the Unix socket. Only the node's user can open it."""
PROOF = b"proof-"
_CONTENT = re.compile(rb"Authorization: Bearer (local-[0-9a-f]{64})\n")

End = Sequence[Any]
"""One end of a connection: IP address, port."""


class LocalToken:
    """The server's side."""

    def __init__(self, directory: Path) -> None:
        self.path = directory.absolute() / FILE
        self.headers = {HEADER: quote(os.fsencode(self.path))}
        self._secret = f"local-{secrets.token_hex(32)}".encode()

    def save(self) -> None:
        """Blocks. Call it when the port is bound: until then, another program could collect proofs there. Raises OSError."""
        self.path.unlink(missing_ok=True)
        with open(os.open(self.path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(b"Authorization: Bearer %s\n" % self._secret)

    def accepts(self, given: bytes, client: End | None, server: End | None) -> bool:
        """Whether `given` is the token, or its proof for this connection."""
        if given.startswith(PROOF) and client and server:
            return hmac.compare_digest(given, _proof(self._secret, client, server).encode())
        return hmac.compare_digest(given, self._secret)


def proof_for(connection: socket.socket, named: str) -> str:
    """What a client sends as its token on `connection`. `named`: the value of HEADER. "": the server or its file is out of reach."""
    own, peer = connection.getsockname(), connection.getpeername()
    path = unquote(named, errors="surrogateescape")
    here = _address(peer).is_loopback or _address(peer) == _address(own)
    if not here or os.path.basename(path) != FILE or not os.path.isfile(path):
        return ""
    try:
        with open(os.open(path, os.O_RDONLY | system.NO_TRAPS), "rb") as file:
            found = _CONTENT.fullmatch(file.read(200) or b"")
    except OSError:
        return ""  # the refusal says who can read it
    return _proof(found[1], own, peer) if found else ""


def _proof(secret: bytes, client: End, server: End) -> str:
    ends = f"{_address(client)} {client[1]} {_address(server)} {server[1]}"
    return PROOF.decode() + hmac.digest(secret, ends.encode(), "sha256").hex()


def _address(end: End) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    address = ipaddress.ip_address(end[0].partition("%")[0])
    return getattr(address, "ipv4_mapped", None) or address
