"""`python -m benchmarks.low_memory`: the memory of the README's `shop.py`, with and without `low_memory_mode`.

Each round runs `chronik dev`, sends an order with `python shop.py`, and handles it with `chronik run shop`; the two modes take turns. When the nodes
have settled, it adds up the memory of the three of them, and of all five processes. *Resident* counts a shared library once for each process,
*proportional* once in all, as a container's limit does. Then it asks each node for `/health`, as monitoring would, and measures again. Last, it
writes a burst of records with kcat, for the peak of the largest node and the nodes' CPU time. Needs Linux.
"""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from statistics import median

import psutil

from tools.harness.children import ROOT, Children
from tools.harness.ports import free_base

CHRONIK = str(Path(sys.executable).with_name("chronik"))
SETTLE_S = 12.0
RECORD_BYTES = 1_000
PORTS = [10 * node + offset for node in range(3) for offset in (0, 1, 5, 6, 7)]


def _memory(state: str, nodes: Sequence[psutil.Process], others: Sequence[psutil.Process]) -> dict[str, float]:
    time.sleep(SETTLE_S)
    of_nodes = [one.memory_full_info() for node in nodes for one in (node, *node.children(recursive=True))]
    of_all = [*of_nodes, *(one.memory_full_info() for one in others)]
    return {
        f"{state}: nodes, resident MB": sum(one.rss for one in of_nodes) / 1e6,
        f"{state}: nodes, proportional MB": sum(one.pss for one in of_nodes) / 1e6,
        f"{state}: all processes, proportional MB": sum(one.pss for one in of_all) / 1e6,
    }


def _peak_mb(node: psutil.Process) -> float:
    status = Path(f"/proc/{node.pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024 / 1e6


def _burst(servers: str, nodes: Sequence[psutil.Process], megabytes: int) -> dict[str, float]:
    records = (b"x" * RECORD_BYTES + b"\n") * (megabytes * 1_000_000 // RECORD_BYTES)
    before_s = sum(sum(node.cpu_times()[:2]) for node in nodes)
    subprocess.run(["kcat", "-P", "-b", servers, "-t", "burst", "-X", "acks=all"], input=records, check=True)
    used_s = sum(sum(node.cpu_times()[:2]) for node in nodes) - before_s
    return {"burst: largest node's peak, MB": max(map(_peak_mb, nodes)), "burst: nodes' CPU s/GB": used_s / megabytes * 1000}


def shop_example() -> str:
    """The source of `shop.py`, which is one of several examples in the README."""
    readme = (ROOT / "README.md").read_text()
    sources: list[str] = re.findall(r"```python\n# shop\.py\n(.*?)```", readme, re.DOTALL)
    (source,) = sources
    return source


def measure(children: Children, folder: Path, is_low: bool, megabytes: int) -> dict[str, float]:
    """One round of one mode."""
    (folder / "shop.py").write_text(shop_example())
    port = free_base(PORTS)
    environment = {
        "CHRONIK_LOW_MEMORY_MODE": str(is_low),
        "PYTHONPATH": str(folder),
        "PYTHONUNBUFFERED": "1",
        "PYTHONDONTWRITEBYTECODE": "",  # cache bytecode, as ordinary installations do
    }
    flags = ["--kafka-port", str(port), "--admin-port", str(port + 5), "--data-dir", str(folder / "data"), "--format", "json"]
    dev = children.start([CHRONIK, "dev", *flags], output=subprocess.PIPE, errors=None, environment=environment)
    assert dev.stdout is not None
    cluster = json.loads(dev.stdout.readline())
    environment["CHRONIK_URL"] = cluster["bootstrap_servers"]
    if children.start([sys.executable, str(folder / "shop.py")], environment=environment).wait():
        raise RuntimeError("shop.py has failed")
    handler = children.start([CHRONIK, "run", "shop"], output=subprocess.PIPE, environment=environment)
    assert handler.stdout is not None
    if not any(b"billing Order(" in line for line in handler.stdout):
        raise RuntimeError("the handler has ended without the order")
    nodes = [psutil.Process(node["pid"]) for node in cluster["nodes"]]
    others = [psutil.Process(dev.pid), psutil.Process(handler.pid)]
    found = _memory("example", nodes, others)
    for node in cluster["nodes"]:
        urllib.request.urlopen(f"http://{node['admin']}/health", timeout=60).close()
    found |= _memory("with /health", nodes, others)
    found |= _burst(cluster["bootstrap_servers"], nodes, megabytes)
    children.stop(handler)
    children.stop(dev)
    return found


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.low_memory", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--megabytes", type=int, default=200, help="of the burst")
    options = parser.parse_args()
    children = Children()
    children.guard()
    rounds: dict[bool, list[dict[str, float]]] = {False: [], True: []}
    for _ in range(options.rounds):
        for is_low, found in rounds.items():
            with tempfile.TemporaryDirectory(prefix="bench-low-memory-") as folder:
                found.append(measure(children, Path(folder), is_low, options.megabytes))
    print(f"{'medians':46}{'usual':>8}{'low':>8}   low ÷ usual")
    for name in rounds[False][0]:
        usual, low = ([one[name] for one in rounds[is_low]] for is_low in (False, True))
        ratios = [small / large for small, large in zip(low, usual, strict=True)]
        print(f"{name:46}{median(usual):8.1f}{median(low):8.1f}   {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


if __name__ == "__main__":
    main()
