"""Tasks of a node that are commands of `kraft-ctl`. Each runs in a process of its own with low priority, so that clients do not wait for it.

If the node is killed, the process ends at its next line of progress, because nobody reads it.
"""

from __future__ import annotations

import asyncio
import json
import os
from asyncio.subprocess import DEVNULL, PIPE
from contextlib import suppress
from pathlib import Path
from typing import Any

import chronik
from broker.config import NodeConfig
from broker.node.health.problems import named
from broker.node.parts.local_tasks import TaskState
from broker.node.parts.refused import Refused
from raft.address import join_address
from wal.errors import InvariantError

ARCHIVE = "diagnostics.tar.gz"
NICENESS = 10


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
    result = await _run(
        state, "collect-diagnostics", "--admin", join_address(host, config.admin_port), "--output", str(unfinished), token=config.admin.token
    )
    await asyncio.to_thread(unfinished.replace, path)
    state.done = state.total = result["nodes"]
    return f"{len(result['findings'])} findings; download /admin/diagnostics from node {config.node_id}"


async def _run(state: TaskState, *arguments: str, token: str = "") -> Any:
    """Run a command, copy its progress to `state`, and return its result. Raises Refused if it has none."""
    *python, server = chronik.program()
    command = (*python, str(Path(server).with_name("ctl.py")), *arguments, "--format", "json")
    environment = {name: value for name, value in os.environ.items() if not name.startswith("CHRONIKCTL_")} | {"CHRONIKCTL_CONFIG": os.devnull}
    if token:
        environment["CHRONIKCTL_TOKEN"] = token
    process = await asyncio.create_subprocess_exec(*command, stdin=DEVNULL, stdout=PIPE, stderr=PIPE, env=environment)
    try:
        if process.stdout is None or process.stderr is None:
            raise InvariantError("the process has no pipes")
        with suppress(ProcessLookupError, PermissionError):  # it has ended, or its priority is lower already
            os.setpriority(os.PRIO_PROCESS, process.pid, NICENESS)
        output, error, code = await asyncio.gather(process.stdout.read(), _follow(process.stderr, state), process.wait())
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
    try:
        return json.loads(output)
    except ValueError:
        raise Refused("failed", error or f"its process ended with {code}", f"run kraft-ctl {arguments[0]} on the machine of the node") from None


async def _follow(lines: asyncio.StreamReader, state: TaskState) -> str:
    """Returns the last line that is no progress."""
    error = ""
    async for line in lines:
        if line.startswith(b'{"progress"'):
            progress = json.loads(line)["progress"]
            state.done, state.total = progress["done"], progress["total"]
        else:
            error = line.decode(errors="replace").strip()
    return error
