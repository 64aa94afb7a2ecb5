"""The note in which the node of a container tells `chronik` commands how to reach it: addresses and authorities, never a secret.

A command cannot read the node's configuration instead, because start scripts and flags complete it. Only the image has the note: a machine can have
several nodes, and several users.
"""

from __future__ import annotations

import json
import os
import socket
import sys
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from chronik._base.address import host_of, is_loopback, is_wildcard, join_address
from chronik._base.place import IMAGE_VARIABLE

if TYPE_CHECKING:
    from broker.config import ListenerConfig, NodeConfig

NOTE, AUTHORITIES = ".json", "-ca.pem"
USUAL_PORT = 9092
USUAL_MECHANISM = "SCRAM-SHA-512"


def write_note(config: NodeConfig) -> None:
    """Call it in the image only. Raises OSError."""
    from broker.settings.live import required_mechanisms, static_settings  # a command does not wait for this import

    note = {"own_host": host_of(config.advertised_raft_address)}
    listener = min(config.open_listeners, key=lambda one: (one.shared_port or one.port) != USUAL_PORT)
    mechanisms = required_mechanisms(listener, static_settings(config), {}, config.node_id)
    with_password = [one for one in mechanisms if one != "OAUTHBEARER"]
    if with_password and USUAL_MECHANISM not in with_password:
        note["sasl_mechanism"] = with_password[0]
    if listener.tls is not None:
        host = listener.advertised_host or _name_in_cluster(config)
        note["servers"] = join_address(host, listener.advertised_port or listener.shared_port or listener.port)
        note["tls_ca"] = _authorities(config, listener)
        if config.admin.registry_port:
            is_secure = config.admin.tls is not None
            note["registry"] = ("https://" if is_secure else "http://") + join_address(host if is_secure else "127.0.0.1", config.admin.registry_port)
    if config.admin.tls is not None:
        note["nodes_ca"] = config.admin.nodes_ca_file and os.path.abspath(config.admin.nodes_ca_file)
    _write(NOTE, json.dumps(note).encode())


def _name_in_cluster(config: NodeConfig) -> str:
    host = host_of(config.advertised_raft_address)
    return "localhost" if not config.seeds or is_wildcard(host) or is_loopback(host) else host


def _authorities(config: NodeConfig, listener: ListenerConfig) -> str:
    """The file that the configuration names for this purpose. Without one, a file with all authorities that the node knows."""
    import ssl

    from broker.io.key_stores import certificates_of
    from broker.io.machine import text_of

    if config.admin.live_tls is not None:
        return os.path.abspath(config.admin.live_tls.ca_file)
    public = ssl.get_default_verify_paths().cafile
    found = [text_of(Path(public)).encode("ascii", "ignore") + b"\n"] if public else []
    for tls in filter(None, (listener.tls, config.network.tls)):
        with suppress(OSError, ValueError):  # the start reports it
            found.append(certificates_of(tls, trust=False))
            found.append(certificates_of(tls, trust=True) if tls.checks_clients else b"")
    return _write(AUTHORITIES, b"".join(found))


def _path(ending: str) -> Path:
    """Containers may share their temporary directory."""
    return Path(tempfile.gettempdir(), f"chronik-node-{socket.gethostname()}{ending}")


def _write(ending: str, content: bytes) -> str:
    path = _path(ending)
    with tempfile.NamedTemporaryFile(prefix=path.name, delete=False) as unfinished:
        unfinished.write(content)
    return str(Path(unfinished.name).replace(path))


def read_note() -> dict[str, str]:
    """Empty outside the image, and where no node has started. Only the node's user and root can read it.

    It says where passwords go, so it must belong to this user or to the container's.
    """
    if sys.platform != "win32" and os.environ.get(IMAGE_VARIABLE):
        with suppress(OSError, ValueError), _path(NOTE).open("rb") as file:
            owner = os.fstat(file.fileno()).st_uid
            if owner == os.geteuid() or owner == Path("/proc/1").stat().st_uid:
                return dict(json.load(file))
    return {}


def completed(given: Mapping[str, Any], note: Mapping[str, str]) -> dict[str, Any]:
    """The settings of a command, with those of the note. One that names an address or authorities may mean another cluster, and gets none."""
    if given.keys() & {"servers", "registry", "admin", "tls_ca", "client_file"}:
        return dict(given)
    names = ("servers", "registry", "tls_ca", "sasl_mechanism")
    return {name: note[name] for name in names if name in note} | dict(given)
