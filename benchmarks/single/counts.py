"""Counts what the nodes of a cluster have done so far. It needs Linux, and `ss` of iproute2."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterable
from pathlib import Path
from urllib.request import urlopen

from tools.harness.systems.chronik import Chronik

Counts = dict[str, float]


def _get(port: int, path: str) -> str:
    with urlopen(f"http://127.0.0.1:{port}{path}", timeout=30) as response:
        return str(response.read().decode())


def _total(pattern: str, text: str) -> float:
    return sum(map(float, re.findall(pattern, text, re.MULTILINE)))


def _threads(pids: Iterable[int], name: str) -> str:
    return "".join(path.read_text() for pid in pids for path in Path(f"/proc/{pid}/task").glob(f"*/{name}"))


def ask_nodes(system: Chronik, topic: str, partitions: int) -> Counts:
    """Return the entries of a topic, and the synchronous writes of all nodes. The questions cost the nodes CPU time."""
    admin_ports = [ports[2] for ports in system.ports.values()]
    states = [json.loads(_get(admin_ports[0], f"/admin/raft/state?topic={topic}&partition={number}")) for number in range(partitions)]
    metrics = "".join(_get(port, "/metrics") for port in admin_ports)
    return {
        "entries": sum(state["log"]["last_index"] for state in states),
        "writes": _total(r"^chronik_wal_fsync_latency_seconds_count\S* (\S+)", metrics),
    }


def ask_kernel(system: Chronik) -> Counts:
    """A message is a TCP segment with data between two nodes. A wake-up follows each sleep of a thread."""
    pids = system.pids().values()
    is_between_nodes = " or ".join(f"{end} = :{ports[1]}" for ports in system.ports.values() for end in ("sport", "dport"))
    sockets = subprocess.run(["ss", "--tcp", "--info", "--numeric", is_between_nodes], capture_output=True, text=True, check=True).stdout
    return {
        "messages": _total(r"\bdata_segs_out:(\d+)", sockets),
        "wake-ups": _total(r"^voluntary_ctxt_switches:\s+(\d+)", _threads(pids, "status")),
        "CPU ms": _total(r"^(\d+) ", _threads(pids, "schedstat")) / 1e6,
    }
