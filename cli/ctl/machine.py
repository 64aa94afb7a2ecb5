"""Checks of this machine and its connections, for `chronik doctor`."""

from __future__ import annotations

import ctypes
import os
import shutil
import socket
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import psutil

from chronik._base.place import advice_for
from chronik._values.size import size_text
from cli.ctl.findings import OK, PROBLEM, WARNING, Finding
from wal import system

if TYPE_CHECKING:
    from broker.config import NodeConfig

CONNECT_TIMEOUT_S = 2.0
SLOW_CONNECT_MS = 50
FREE_PART_MIN = 0.1
OPEN_FILES_MIN = 65_536
VOLATILE = ("tmpfs", "ramfs")
REMOTE = ("nfs", "nfs4", "cifs", "smb3", "fuse.sshfs", "ceph", "glusterfs")
_NOT_SYNCHRONIZED = 5


def runs_here(info: Mapping[str, Any]) -> bool:
    """Whether the node with this /admin/node/info runs on this machine. Containers have the same process ids and paths, but other names."""
    if info.get("container") and info["container"]["name"] != socket.gethostname():
        return False
    try:
        command = " ".join(psutil.Process(info["pid"]).cmdline())
    except psutil.Error:
        return False
    return ("chronik" in command or "kraft-server" in command) and os.path.isdir(info["paths"]["data"])


def check_connection(node: str, address: str, what: str, remedy: str) -> Finding:
    """Resolve the name, and connect to the port."""
    host, _, port = address.rpartition(":")
    host = host.strip("[]")
    try:
        socket.getaddrinfo(host, int(port), type=socket.SOCK_STREAM)
    except OSError, ValueError:
        return Finding("names", PROBLEM, f"{node}: {host} cannot be resolved", f"add {host} to the DNS or to /etc/hosts, or correct the address")
    start = time.perf_counter()
    try:
        socket.create_connection((host, int(port)), CONNECT_TIMEOUT_S).close()  # tries each address of the name, as clients do
    except TimeoutError:
        return Finding("ports", PROBLEM, f"{node}: {address} ({what}) does not respond; a firewall may drop packets", remedy)
    except OSError as error:
        return Finding("ports", PROBLEM, f"{node}: {address} ({what}) cannot be reached: {error.strerror or error}", remedy)
    took_ms = (time.perf_counter() - start) * 1000
    if took_ms > SLOW_CONNECT_MS:
        text = f"{node}: connecting to {address} ({what}) took {took_ms:.0f} ms"
        return Finding("ports", WARNING, text, "look for a slow network; nodes should be in one region")
    return Finding("ports", OK, f"{node}: {address} ({what}) accepts connections", "")


def check_ports_of_stopped_node(config: NodeConfig) -> Iterator[Finding]:
    """Whether a node could start here."""
    from cli.exits import StartError
    from cli.start import check_ports

    try:
        check_ports(config)
    except StartError as error:
        text, _, remedy = str(error).partition("; ")
        yield Finding("ports", PROBLEM, text, remedy)
    else:
        yield Finding("ports", OK, f"ports {config.kafka_port}, {config.raft_port} and {config.admin_port} of this machine are free", "")


def check_data_directory(path: str) -> Finding:
    """Free space, and whether the file system keeps what is written."""
    place = Path(path)
    while not os.path.exists(place) and place != place.parent:  # also if this user may not look
        place = place.parent
    if not os.access(place, os.W_OK):
        return Finding(
            "disk",
            PROBLEM,
            f"{place} is not writable for {os.environ.get('USER') or system.user()}",
            "run this as the user of the node, or change the owner",
        )
    kind = file_system(place)
    if kind in VOLATILE:
        return Finding(
            "disk", PROBLEM, f"{path} is in memory ({kind}): all records are lost when the machine restarts", "set data_dir to a directory on a disk"
        )
    usage = shutil.disk_usage(place)
    room = f"{size_text(usage.free)} of {size_text(usage.total)} are free in {path}"
    if usage.free < FREE_PART_MIN * usage.total:
        return Finding("disk", WARNING, room, "delete records or topics, or make the disk larger (docs/operations/disk-full.md)")
    if kind in REMOTE:
        return Finding("disk", WARNING, f"{path} is on a network file system ({kind}); each acknowledgement waits for it", "use a local disk")
    return Finding("disk", OK, room, "")


def file_system(path: Path) -> str:
    """Type of the file system that contains `path`, "" if unknown."""
    try:
        mounts = [line.split()[1:3] for line in Path("/proc/self/mounts").read_text().splitlines()]
    except OSError:
        return ""
    above = {str(path.resolve()), *map(str, path.resolve().parents)}
    return max(((len(where), kind) for where, kind in mounts if where in above), default=(0, ""))[1]


def check_open_files(pid: int) -> Finding:
    """The limit of the node's process."""
    try:
        line = next(line for line in Path(f"/proc/{pid}/limits").read_text().splitlines() if line.startswith("Max open files"))
    except OSError, StopIteration:
        return Finding("limits", WARNING, "the limits of the node are not visible", "run this as the user of the node" if system.LINUX else "")
    limit = line.split()[3]
    if limit != "unlimited" and int(limit) < OPEN_FILES_MIN:
        text = f"the node may open only {limit} files and connections"
        setting = advice_for(
            machine="LimitNOFILE=1048576 in its systemd unit, or ulimit -n",
            container="the container's ulimit nofile to 65536",
            pod="the limit of open files to 65536 in the container runtime of its machine",
        )
        return Finding("limits", WARNING, text, f"set {setting}, and restart it")
    return Finding("limits", OK, f"the node may open {limit} files and connections", "")


def check_clock() -> Finding:
    """Whether the system synchronizes its clock."""
    if not system.LINUX:
        return Finding("clock", OK, "not checked on this system", "")
    timex = ctypes.create_string_buffer(1024)  # struct timex, all zero: only read
    if ctypes.CDLL(None).adjtimex(timex) == _NOT_SYNCHRONIZED:
        advice = advice_for(machine="start chrony or systemd-timesyncd; see timedatectl", container="synchronize the clock of the host (NTP)")
        return Finding("clock", WARNING, "the clock of this machine is not synchronized", advice)
    return Finding("clock", OK, "synchronized", "")
