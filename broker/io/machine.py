"""Memory and file descriptors that the machine or container provides."""

from __future__ import annotations

from pathlib import Path

from wal import system

MIB = 1024 * 1024
BUDGET_SHARE = 4
"""The memory budget is a quarter of the memory. The rest is for the interpreter, its objects and malloc."""
BUDGET_BYTES_MIN = 256 * MIB
NODE_BYTES_MIN = 512_000_000
"""With less, the interpreter and a full budget do not fit."""

DESCRIPTORS_RESERVED_SHARE = 4
DESCRIPTORS_RESERVED_MIN = 256
PEER_CONNECTIONS_MIN, PEER_CONNECTIONS_MAX = 128, 2048


def text_of(path: Path) -> str:
    """The content of a file of the kernel; "" if this system lacks it."""
    try:
        return path.read_text().strip()
    except OSError:
        return ""


def _cgroups(root: Path, controller: str) -> list[Path]:
    """Directories of this process's cgroup and of those above it, in both versions. A container's limit is at the top, a systemd unit's below."""
    top = root / "sys/fs/cgroup"
    found = [top, top / controller]
    for line in text_of(root / "proc/self/cgroup").splitlines():
        _, controllers, name = line.split(":", 2)
        if not controllers or controller in controllers.split(","):
            own = Path(name.lstrip("/"))
            found += [(top / controller if controllers else top) / part for part in (own, *own.parents)]
    return list(dict.fromkeys(found))


def memory_limits(root: Path = Path("/")) -> dict[Path, int]:
    """The limits that are below the memory of the machine, by the directory of their cgroup."""
    texts = {group: text_of(group / "memory.max") or text_of(group / "memory.limit_in_bytes") for group in _cgroups(root, "memory")}
    return {group: int(text) for group, text in texts.items() if text.isdecimal() and int(text) < system.physical_memory_bytes()}  # not "max"


def memory_bytes(root: Path = Path("/")) -> int:
    """Memory of the machine, or the limit of a cgroup if that is lower."""
    return min(memory_limits(root).values(), default=system.physical_memory_bytes())


def swapped_bytes(root: Path = Path("/")) -> int:
    """Memory of this process that is in swap; 0 on systems that do not tell."""
    _, found, rest = text_of(root / "proc/self/status").partition("\nVmSwap:")
    return 1024 * int(rest.split()[0]) if found else 0


def lack_of_memory(memory: int, nodes: int = 1) -> str:
    """Why `memory` bytes are too few for the nodes that share them, as "what; what to do"; "" if they are enough."""
    if memory >= nodes * NODE_BYTES_MIN:
        return ""
    victim = "the node" if nodes == 1 else f"one of the {nodes} nodes"
    advice = f"give the container or machine at least {nodes * NODE_BYTES_MIN // 1_000_000} MB"
    return f"the memory is only {memory // MIB} MiB, so the kernel may kill {victim} under load; {advice}"


def cores(root: Path = Path("/")) -> int:
    """Processor cores that this process may use, or the limit of a cgroup if that is lower; at least 1."""
    found = system.usable_cores()
    for group in _cgroups(root, "cpu"):
        quota, period = text_of(group / "cpu.max").split() or (text_of(group / "cpu.cfs_quota_us"), text_of(group / "cpu.cfs_period_us"))
        if quota.isdecimal():  # not "max" or -1
            found = min(found, int(quota) // int(period))
    return max(1, found)


def memory_budget_bytes(configured: int = -1, log_bytes: int = 0) -> int:
    """`configured` (queued.max.request.bytes) if it is above 0, else a quarter of the memory, at least 256 MiB.

    `log_bytes`: memory that the log cannot do without. The budget is raised to twice that.
    """
    return max(configured if configured > 0 else max(memory_bytes() // BUDGET_SHARE, BUDGET_BYTES_MIN), 2 * log_bytes)


def shared_budget_bytes(memory: int, nodes: int) -> int:
    """The budget of each of several nodes that share `memory` bytes. Each keeps as much beside its budget as the smallest node does."""
    beside_bytes = NODE_BYTES_MIN - BUDGET_BYTES_MIN
    return max(min(memory // BUDGET_SHARE, memory // nodes - beside_bytes), BUDGET_BYTES_MIN)


def descriptors_for_clients(limit: int) -> int:
    """Descriptors that client connections may use. The rest is reserved for the log, peers and administration."""
    return limit - max(limit // DESCRIPTORS_RESERVED_SHARE, min(DESCRIPTORS_RESERVED_MIN, limit // 2))


def descriptors_for_peers(limit: int) -> int:
    """Descriptors that connections from other brokers may use: a quarter of the reserved ones. As many are needed for connections to them."""
    return min(max((limit - descriptors_for_clients(limit)) // 4, PEER_CONNECTIONS_MIN), PEER_CONNECTIONS_MAX)
