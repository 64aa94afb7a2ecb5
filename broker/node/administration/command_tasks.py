"""Tasks of a node that are commands of `chronik`. Each runs in a process of its own with low priority, so that clients do not wait for it.

If the node is killed, the process ends at its next line of progress, because nobody reads it.
"""

from __future__ import annotations

import asyncio
import json
import os
from concurrent.futures import ThreadPoolExecutor
from subprocess import DEVNULL, PIPE
from typing import IO, Any

from broker.config import NodeConfig
from broker.io import helper
from broker.node.parts.local_tasks import TaskState
from broker.refused import Refused
from chronik import _processes as processes
from chronik._base.address import host_of, join_address
from chronik._values.count import named

ARCHIVE = "diagnostics.tar.gz"


async def verify(config: NodeConfig, state: TaskState) -> str:
    """Check all files of the data directory. Raises Refused if some are damaged."""
    report = await _run(state, "verify-data", str(config.data_dir))
    state.done = state.total = report["bytes"]
    if not report["ok"]:
        places = [f"{one['file']}, position {one['position']}: {one['reason']}" for one in report["problems"] if not one["torn_tail"]]
        places += [f"missing: {one}" for one in report["missing"]]
        raise Refused("damaged", f"DAMAGE: {named(places)}", "see docs/operations/damaged-or-stuck.md")
    return f"{report['files']} files, no damage"


async def collect(config: NodeConfig, state: TaskState) -> str:
    """Save the state of all nodes as ARCHIVE in the data directory."""
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(config.admin_host, config.admin_host)
    path, unfinished = config.data_dir / ARCHIVE, config.data_dir / f"{ARCHIVE}.new"
    admin = ["--admin", join_address(host, config.admin_port)]
    if config.admin.tls is not None:  # the certificate has at least one of these names
        names = filter(None, (host, config.advertised_host, host_of(config.advertised_raft_address)))
        admin = ["--admin", ",".join(f"https://{join_address(name, config.admin_port)}" for name in names)]
        admin += ["--tls-ca", config.admin.nodes_ca_file or "system"]
    result = await _run(state, "collect-diagnostics", *admin, "--output", str(unfinished), token=config.admin.token)
    await asyncio.to_thread(unfinished.replace, path)
    state.done = state.total = result["nodes"]
    return f"{len(result['findings'])} findings; download /admin/diagnostics from node {config.node_id}"


async def _run(state: TaskState, *arguments: str, token: str = "") -> Any:
    """Run a command, copy its progress to `state`, and return its result. Raises Refused if it has none."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("CHRONIKCTL_")} | {"CHRONIKCTL_CONFIG": os.devnull}
    if token:
        environment["CHRONIKCTL_TOKEN"] = token
    process = helper.launch(*arguments, "--format", "json", script="ctl.py", stdin=DEVNULL, stdout=PIPE, stderr=PIPE, env=environment)
    assert process.stdout is not None and process.stderr is not None
    readers = ThreadPoolExecutor(2, "command")  # an event loop cannot watch pipes on every system
    try:
        processes.lower_priority(process.pid, helper.NICENESS)
        result = asyncio.wrap_future(readers.submit(_read_all, process.stdout))
        progress = asyncio.wrap_future(readers.submit(_follow, process.stderr, state))
        output, error = await asyncio.gather(result, progress)
        code = await asyncio.to_thread(process.wait)
    finally:
        readers.shutdown(wait=False)
        await asyncio.to_thread(helper.end, process)
    try:
        return json.loads(output)
    except ValueError:
        raise Refused("failed", error or f"its process ended with {code}", f"run chronik {arguments[0]} on the machine of the node") from None


def _read_all(pipe: IO[bytes]) -> bytes:
    with pipe:
        return pipe.read()


def _follow(pipe: IO[bytes], state: TaskState) -> str:
    """Returns the last line that is no progress. Runs on a thread; the loop only reads the two numbers."""
    error = ""
    with pipe:
        for line in pipe:
            if line.startswith(b'{"progress"'):
                progress = json.loads(line)["progress"]
                state.done, state.total = progress["done"], progress["total"]
            else:
                error = line.decode(errors="replace").strip()
    return error
