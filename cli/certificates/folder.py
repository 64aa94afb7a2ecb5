"""The folder with the certificates of one cluster (docs/guides/tls.md). Functions return the lines to print, and raise ValueError or OSError.

Nodes and clients have an authority each, because whoever has a certificate of the nodes' authority can join the cluster.
"""

from __future__ import annotations

import ipaddress
import os
import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from broker.version import command_name
from chronik._base.pem import read_pem
from chronik._values.text import quoted
from cli.certificates.authority import NAME_BYTES_MAX, Pair, for_client, for_node, new_authority, read_authority

_LOOPBACK = ("localhost", "127.0.0.1", "::1")
_HOST = re.compile(r"(\*\.)?[a-z0-9_][a-z0-9_-]*(\.[a-z0-9_-]+)*")
_USER = re.compile(r"\w[\w.@-]*")
_SECRET, _PUBLIC = 0o600, 0o644


def create(folder: Path, nodes: Sequence[str], days: int) -> list[str]:
    names = [_hosts(node)[0] for node in nodes]
    if len(set(names)) < len(names):
        raise ValueError("two nodes begin with the same name; nodes on one machine can share a certificate, so name it once")
    if folder.exists() and any(folder.iterdir()):
        raise ValueError(f"{folder} is not empty, and nothing was changed; use add-node or add-client, or choose another --dir")
    (folder / "authority").mkdir(0o700, parents=True)
    for purpose in ("nodes", "clients"):
        made = new_authority(purpose)
        _write(folder / "authority" / f"{purpose}.pem", made.key_pem + made.certificate_pem, _SECRET)
    _write(folder / "ca.pem", _authority(folder, "nodes").certificate_pem, _PUBLIC)
    lines = [f"{folder}/authority: signs further certificates; keep it secret, and off the nodes", f"{folder}/ca.pem: for all clients"]
    return lines + [line for node in nodes for line in add_node(folder, node, days, renew=False)]


def add_node(folder: Path, node: str, days: int, renew: bool) -> list[str]:
    hosts, nodes, clients = _hosts(node), _authority(folder, "nodes"), _authority(folder, "clients")
    own = folder / "nodes" / hosts[0].replace("*", "_")
    _check_new(own / "node.pem", renew)
    made = for_node(nodes, list(dict.fromkeys([*hosts, *_LOOPBACK])), days)
    _write(own / "ca.pem", nodes.certificate_pem, _PUBLIC)
    _write(own / "clients-ca.pem", clients.certificate_pem + nodes.certificate_pem, _PUBLIC)  # the live feed is a client
    _write(own / "node.pem", made.key_pem + made.certificate_pem, _SECRET)
    return [f"{own}: for {', '.join(hosts)}, {_validity(made)}"]


def add_client(folder: Path, user: str, days: int, renew: bool) -> list[str]:
    if not _USER.fullmatch(user) or len(user.encode()) > NAME_BYTES_MAX:
        raise ValueError(f"{quoted(user)} cannot be the name in a certificate; use up to {NAME_BYTES_MAX} letters, digits and . _ @ -")
    path = folder / "clients" / f"{user}.pem"
    _check_new(path, renew)
    made = for_client(_authority(folder, "clients"), user, days)
    _write(path, made.key_pem + made.certificate_pem, _SECRET)
    return [f"{path}: for CN={user}, {_validity(made)}"]


def _hosts(node: str) -> list[str]:
    return [_host(text.strip()) for text in node.split(",")]


def _host(text: str) -> str:
    with suppress(ValueError):
        return str(ipaddress.ip_address(text.strip("[]")))
    with suppress(UnicodeError):
        name = text.lower().removesuffix(".").encode("idna").decode()
        if _HOST.fullmatch(name) and len(name) <= 253:
            return name
    raise ValueError(f"{quoted(text)} is no host name or IP address; write the names of a node without ports, as in node1,10.0.0.1")


def _authority(folder: Path, purpose: str) -> Pair:
    path = folder / "authority" / f"{purpose}.pem"
    try:
        return read_authority(read_pem(str(path)))
    except FileNotFoundError:
        raise ValueError(f"{path} does not exist; name the folder of `{command_name()} certificates create` with --dir") from None
    except ValueError as error:
        raise ValueError(f"{path} cannot sign: {error}; restore the original file, or create new certificates") from None


def _check_new(path: Path, renew: bool) -> None:
    if path.exists() and not renew:
        raise ValueError(f"{path} exists; add --renew to replace it")


def _validity(made: Pair) -> str:
    return f"valid until {made.certificate.not_valid_after_utc:%Y-%m-%d}"


def _write(path: Path, content: bytes, mode: int) -> None:
    """In one step, because a running node may read the file."""
    path.parent.mkdir(parents=True, exist_ok=True)
    unfinished = path.with_name(f"{path.name}.new")
    unfinished.unlink(missing_ok=True)
    with open(os.open(unfinished, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
        file.write(content)
    unfinished.replace(path)
