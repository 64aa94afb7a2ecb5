"""A proxy in front of the Raft port of each node, whose connections can be cut or slowed down in each direction. For Linux without namespaces.

A cut holds data back until it is healed, as TCP does with lost packets. Connections of clients cannot be cut.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import threading
import time
from functools import partial
from pathlib import Path

from tests.chaos.namespaces import DELAY_MS
from tests.support.processes import LOOPBACK, NodeProcess, ProcessCluster, free_ports

CHUNK_BYTES, CHUNKS_MAX = 1 << 16, 256
POLL_SECONDS = 0.01

Direction = tuple[int, int]
"""Sender and receiver."""


class Proxies:
    """Create it before the nodes start. It runs on a thread of its own until the process ends."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self._nodes = list(cluster.nodes.values())
        self._cut: set[Direction] = set()
        self._slow: set[Direction] = set()
        self._handlers: set[asyncio.Task[None] | None] = set()  # the loop keeps only weak references
        loop = asyncio.new_event_loop()
        ports = dict(zip(self._nodes, free_ports(len(self._nodes)), strict=True))
        for node, port in ports.items():
            loop.run_until_complete(asyncio.start_server(partial(self._serve, node), LOOPBACK, port))
            node.environment["CHRONIK_ADVERTISED_NODE_ADDR"] = f"{LOOPBACK}:{port}"
            node.seeds = json.dumps([f"{seed.node}@{LOOPBACK}:{seed_port}" for seed, seed_port in ports.items()])
        threading.Thread(target=loop.run_forever, name="proxies", daemon=True).start()

    def cut(self, *directions: Direction) -> None:
        self._cut.update(directions)

    def slow_down(self, *directions: Direction) -> None:
        self._slow.update(directions)

    def heal(self) -> None:
        self._cut.clear()
        self._slow.clear()

    def _owner(self, local: int, remote: int) -> int:
        """The node whose connection has these ports, 0 if it has closed it already."""
        table = b"".join(path.read_bytes() for path in Path("/proc/net").glob("tcp*"))  # psutil would need a core for this
        sockets = {f"socket:[{int(inode)}]" for inode in re.findall(rb": \w+:%04X \w+:%04X 01 (?:\S+ +){5}(\d+)" % (local, remote), table)}
        for node in self._nodes:
            for descriptor in Path(f"/proc/{node.pid}/fd").iterdir() if node.running else ():
                with contextlib.suppress(OSError):
                    if str(descriptor.readlink()) in sockets:
                        return node.node
        return 0

    async def _serve(self, node: NodeProcess, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._handlers.add(asyncio.current_task())
        with contextlib.closing(writer), contextlib.suppress(OSError):
            if caller := await asyncio.to_thread(self._owner, writer.get_extra_info("peername")[1], writer.get_extra_info("sockname")[1]):
                there, back = (caller, node.node), (node.node, caller)
                await self._wait_until_open(there, back)
                node_reader, node_writer = await asyncio.open_connection(LOOPBACK, node.raft)
                await asyncio.gather(self._forward(reader, node_writer, there), self._forward(node_reader, writer, back))
        self._handlers.remove(asyncio.current_task())

    async def _wait_until_open(self, *directions: Direction) -> None:
        while not self._cut.isdisjoint(directions):
            await asyncio.sleep(POLL_SECONDS)

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, direction: Direction) -> None:
        """Pass on the data of one direction, and then its end."""
        chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(CHUNKS_MAX)

        async def receive() -> None:
            with contextlib.suppress(OSError):
                while data := await reader.read(CHUNK_BYTES):
                    await chunks.put((time.monotonic() + (DELAY_MS / 1000 if direction in self._slow else 0), data))
            await chunks.put((0.0, b""))

        receiving = asyncio.create_task(receive())
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while True:
                due, data = await chunks.get()
                await asyncio.sleep(due - time.monotonic())
                await self._wait_until_open(direction)
                if not data:
                    break
                writer.write(data)
                await writer.drain()
        receiving.cancel()
