"""The event loop of the gateway process. It lets a library that connects to a host and port use the node's tunnels."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Any

from gateway.node import Caller, Node


@dataclass(frozen=True)
class TunnelHost:
    """Stands for a host name. The port that goes with it is the id of a broker."""

    node: Node
    caller: Caller

    def __repr__(self) -> str:
        return "node"


class Loop(asyncio.SelectorEventLoop):
    async def create_connection(self, protocol_factory: Any, host: Any = None, port: Any = None, **options: Any) -> Any:
        if not isinstance(host, TunnelHost):
            return await super().create_connection(protocol_factory, host, port, **options)
        end = host.node.open({"caller": host.caller, "node": port}, 0)
        try:
            if (greeting := await self.sock_recv(end, 1024)) != b"\0":
                raise ConnectionRefusedError(greeting.decode(errors="replace"))
        except BaseException:
            end.close()
            raise
        return await self.create_unix_connection(protocol_factory, sock=end)
