"""The port of a test node for the helper's own Kafka connections. They need neither TLS nor a login, and no ACLs apply to them.

It takes the place of the admin port, on loopback. A connection begins with the cluster's token, which only the helper and its nodes know.
`kafka_client.connect` is the other side. Runs on the node's loop thread.
"""

from __future__ import annotations

import asyncio
import hmac
import logging
import socket

from admin_api.view import GatewayHost
from broker.config import AdminConfig
from broker.security.caller import Caller

log = logging.getLogger("chronik_server")

HELPER = Caller("chronik.testing", "127.0.0.1", unlimited=True)
TOKEN_S, RETRY_S = 10.0, 1.0


class OwnPort:
    """Open from its creation until `stop`."""

    def __init__(self, config: AdminConfig, host: GatewayHost) -> None:
        self._token = config.token.encode()
        self._host = host
        self._port = socket.create_server((config.host, config.port))
        self._port.setblocking(False)
        self._accepting = asyncio.ensure_future(self._accept())

    async def stop(self) -> None:
        self._accepting.cancel()
        await asyncio.wait([self._accepting])
        self._port.close()

    async def _accept(self) -> None:
        async with asyncio.TaskGroup() as admissions:
            while True:
                try:
                    connection, _ = await asyncio.get_running_loop().sock_accept(self._port)
                except OSError as error:
                    log.error("a connection of chronik.testing cannot be accepted: %s", error)
                    await asyncio.sleep(RETRY_S)
                else:
                    admissions.create_task(self._admit(connection))

    async def _admit(self, connection: socket.socket) -> None:
        try:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if hmac.compare_digest(await self._read_token(connection), self._token):
                await self._host.connect(connection, self._host.node_id, HELPER)
                return
        except OSError as error:
            log.debug("a connection to the port of chronik.testing has failed: %r", error)
        connection.close()

    async def _read_token(self, connection: socket.socket) -> bytes:
        received = b""
        async with asyncio.timeout(TOKEN_S):
            while len(received) < len(self._token):
                data = await asyncio.get_running_loop().sock_recv(connection, len(self._token) - len(received))
                if not data:
                    break
                received += data
        return received
