"""A proxy in front of the Kafka port of each node, which stalls the connections of producers. No byte is lost or reordered."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from functools import partial

from tests.support.processes import LOOPBACK, ProcessCluster, free_ports

PRODUCE_KEY = b"\0\0"
CHUNK_BYTES = 1 << 16


class Stalls:
    """The network between clients and nodes. Create it before the nodes start, which then advertise it. It runs on a thread of its own.

    During a stall, each connection delivers one Produce request. Its response and all later requests wait for the end of the stall.
    `held`: the Produce requests that have waited behind another.
    """

    def __init__(self, cluster: ProcessCluster) -> None:
        self.held = 0
        self._loop = asyncio.new_event_loop()
        self._stall_end = asyncio.Event()
        self._stall_end.set()
        self._handlers = set()  # the loop keeps only weak references
        self._servers = []
        ports = free_ports(len(cluster.nodes))
        for node, port in zip(cluster.nodes.values(), ports, strict=True):
            self._servers.append(self._loop.run_until_complete(asyncio.start_server(partial(self._serve, node.kafka), LOOPBACK, port)))
            node.environment["CHRONIK_ADVERTISED_HOST"] = f"{LOOPBACK}:{port}"
        self.bootstrap = ",".join(f"{LOOPBACK}:{port}" for port in ports)
        self._thread = threading.Thread(target=self._loop.run_forever, name="stalls", daemon=True)
        self._thread.start()

    def begin(self) -> None:
        self._stall_end = asyncio.Event()

    def end(self) -> None:
        self._loop.call_soon_threadsafe(self._stall_end.set)

    def close(self) -> None:
        asyncio.run_coroutine_threadsafe(self._close(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    async def _close(self) -> None:
        for server in self._servers:
            server.close()
        for handler in self._handlers:
            handler.cancel()
        await asyncio.gather(*self._handlers, return_exceptions=True)

    async def _serve(self, port: int, client_reader: asyncio.StreamReader, client_writer: asyncio.StreamWriter) -> None:
        self._handlers.add(asyncio.current_task())
        stall_end = asyncio.Event()
        stall_end.set()

        async def upward() -> None:
            nonlocal stall_end
            with contextlib.closing(node_writer), contextlib.suppress(OSError, asyncio.IncompleteReadError):
                while True:
                    size = await client_reader.readexactly(4)
                    frame = await client_reader.readexactly(int.from_bytes(size))
                    is_produce = frame.startswith(PRODUCE_KEY)
                    self.held += is_produce and not stall_end.is_set()
                    await stall_end.wait()
                    if is_produce:
                        stall_end = self._stall_end
                    node_writer.write(size + frame)

        async def downward() -> None:
            with contextlib.closing(client_writer), contextlib.suppress(OSError):
                while data := await node_reader.read(CHUNK_BYTES):
                    await stall_end.wait()
                    client_writer.write(data)
                    await client_writer.drain()

        with contextlib.closing(client_writer), contextlib.suppress(OSError, asyncio.CancelledError):
            node_reader, node_writer = await asyncio.open_connection(LOOPBACK, port)
            await asyncio.gather(upward(), downward())
        self._handlers.remove(asyncio.current_task())
