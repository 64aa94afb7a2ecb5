"""A Raft port that accepts connections with and without TLS, while a cluster moves from one to the other.

gRPC cannot serve both on one port. So it listens on two loopback ports, and each connection is relayed to one of them, by its first byte.
"""

from __future__ import annotations

import asyncio
import logging

from chronik._base.address import is_wildcard, split_address
from raft.transport.options import HANDSHAKE_TIMEOUT_MS, NetworkConfig

logger = logging.getLogger("chronik_raft")

LOOPBACK = "127.0.0.1"
_TLS_HANDSHAKE = b"\x16"
_PIECE_BYTES = 1 << 20


class MixedPort:
    """Loop thread only."""

    def __init__(self, config: NetworkConfig, plain_port: int, tls_port: int) -> None:
        self._config = config
        self._plain_port = plain_port
        self._tls_port = tls_port
        self._relays: set[asyncio.Task[None]] = set()
        self._server: asyncio.Server | None = None

    async def start(self) -> int:
        """Returns the port. Raises OSError. As for gRPC, a wildcard means both IPv4 and IPv6."""
        host, port = split_address(self._config.listen)
        self._server = await asyncio.start_server(self._accept, None if is_wildcard(host) else host, port, limit=_PIECE_BYTES)
        return int(self._server.sockets[0].getsockname()[1])

    def close(self) -> None:
        """Accept no more connections."""
        if self._server is not None:
            self._server.close()

    async def stop(self) -> None:
        for relay in self._relays:
            relay.cancel()
        await asyncio.gather(*self._relays, return_exceptions=True)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if len(self._relays) >= self._config.connections_max:
            writer.transport.abort()
            return
        relay = asyncio.create_task(self._relay(reader, writer))
        self._relays.add(relay)
        relay.add_done_callback(self._relays.discard)
        relay.add_done_callback(lambda _: writer.transport.abort())

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            async with asyncio.timeout(HANDSHAKE_TIMEOUT_MS / 1000):
                first = await reader.readexactly(1)
                port = self._tls_port if first == _TLS_HANDSHAKE else self._plain_port
                inner_reader, inner_writer = await asyncio.open_connection(LOOPBACK, port, limit=_PIECE_BYTES)
            try:
                inner_writer.write(first)
                async with asyncio.TaskGroup() as both:
                    both.create_task(_copy(reader, inner_writer))
                    both.create_task(_copy(inner_reader, writer))
            finally:
                inner_writer.transport.abort()
        except* (OSError, EOFError) as errors:
            logger.debug("a relayed connection has ended: %r", errors.exceptions[0])


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Always raises, which ends the other direction."""
    while (data := await reader.read(_PIECE_BYTES)) and not writer.is_closing():
        writer.write(data)
        await writer.drain()
    raise EOFError
