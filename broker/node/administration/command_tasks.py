"""Tasks of a node that are commands of `kraft-ctl`. Each runs in a process of its own with low priority, so that clients do not wait for it.

If the node is killed, the process ends at its next line of progress, because nobody reads it.
"""

from __future__ import annotations

import asyncio
import json
import os
import socket
from contextlib import AsyncExitStack, suppress
from subprocess import DEVNULL
from typing import Any

from broker.config import NodeConfig
from broker.io import helper
from broker.node.health.problems import named
from broker.node.parts.local_tasks import TaskState
from broker.node.parts.refused import Refused
from chronik._base.address import host_of, join_address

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
    async with AsyncExitStack() as stack:
        (stdout, out), (stderr, err) = await _stream(stack), await _stream(stack)
        with out, err:
            process = helper.launch(*arguments, "--format", "json", script="ctl.py", stdin=DEVNULL, stdout=out, stderr=err, env=environment)
        stack.push_async_callback(asyncio.to_thread, helper.end, process)
        with suppress(ProcessLookupError, PermissionError):  # it has ended, or its priority is lower already
            os.setpriority(os.PRIO_PROCESS, process.pid, helper.NICENESS)
        output, error = await asyncio.gather(stdout.read(), _follow(stderr, state))
        code = await asyncio.to_thread(process.wait)
    try:
        return json.loads(output)
    except ValueError:
        raise Refused("failed", error or f"its process ended with {code}", f"run kraft-ctl {arguments[0]} on the machine of the node") from None


async def _stream(stack: AsyncExitStack) -> tuple[asyncio.StreamReader, socket.socket]:
    """A reader of what is written to the socket."""
    ours, theirs = socket.socketpair()
    reader, writer = await asyncio.open_connection(sock=ours)
    stack.callback(writer.close)
    return reader, stack.enter_context(theirs)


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
