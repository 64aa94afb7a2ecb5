"""Opens the Kafka ports of a node, except those that would admit anybody where most other nodes do not (docs/adr/0121). Loop thread only.

A port may go on lacking a guard that it has lacked so far, so that guards can be added node by node. While a port is closed, other nodes lead.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

from broker.config import ListenerConfig
from broker.io.tasks import OneAtATime
from broker.network.listener import KafkaListener, Sharing
from broker.node.parts.base import NodeBase
from broker.settings.guards import Guard, demanded, guards_of
from wal.troubles import UNTIL_CLEARED, Trouble

log = logging.getLogger("chronik_server")

CLOSED = Trouble(
    "port_closed",
    "give this node the others' configuration or set allow_open_ports, and restart it (docs/operations/differing-nodes.md)",
    0,
    UNTIL_CLEARED,
)
_FAULTS = {
    Guard.LOGIN: "it would admit clients without the login or certificate that most other nodes demand",
    Guard.ACLS: "it would not check the ACLs that most other nodes check",
}


class Ports:
    """Opens a node's Kafka listeners, and keeps those closed that lack a guard of most other nodes.

    `closed`: why listeners are closed, by name. `_lacked`: the guards that each listener lacked when it was last allowed to be open.

    `stand_aside(True)` keeps leaderships away from this node.
    """

    def __init__(
        self, base: NodeBase, listener: KafkaListener, stand_aside: Callable[[bool], None], is_healthy: Callable[[], bool] = lambda: True
    ) -> None:
        self._base = base
        self._listener = listener
        self._stand_aside = stand_aside
        self._is_healthy = is_healthy
        self._opening = OneAtATime(partial(base.tasks.spawn, essential=True))
        self._lacked: dict[str, set[Guard]] = {}
        self._bound: set[str] = set()
        self._started = False
        self.closed: dict[str, str] = {}
        self.update()

    async def start(self) -> None:
        """Raises ListenError or TlsError."""
        await self._open_allowed()
        self._started = True

    def stop(self) -> None:
        """Open no further port."""
        self._started = False

    def update(self) -> None:
        """Brokers or their settings have changed."""
        for via in self._base.config.open_listeners:
            why = self._why_closed(via)
            if not why:
                self.closed.pop(via.name, None)
                self._base.troubles.clear(CLOSED, via.name)
            elif why != self.closed.get(via.name):
                self.closed[via.name] = why
                log.error("%s; %s", why, CLOSED.action)
                self._base.troubles.report(CLOSED, why, via.name)
                self._close(via)
        self._stand_aside(bool(self.closed))
        if self._started and self._next_to_open() is not None:
            self._opening.maybe_start(self._open_allowed)

    def _why_closed(self, via: ListenerConfig) -> str:
        if self._base.config.allow_open_ports:
            return ""
        settings, dynamic = self._base.settings, self._base.image().broker_configs
        lacking = set(Guard) - guards_of(settings, dynamic, settings.node_id, via.name)
        newly_lacking = lacking - self._lacked.get(via.name, set())
        for guard, machines in demanded(settings, dynamic, via.name).items() if newly_lacking else ():
            if guard in newly_lacking:
                port = f"listener {via.name}" if via.name else "the Kafka port"
                return f"{port} ({via.shared_port or via.port}) stays closed: {_FAULTS[guard]} ({', '.join(map(str, machines))})"
        self._lacked[via.name] = lacking
        return ""

    def _next_to_open(self) -> ListenerConfig | None:
        return next((via for via in self._base.config.open_listeners if via.name not in self._bound and via.name not in self.closed), None)

    async def _open_allowed(self) -> None:
        while (via := self._next_to_open()) is not None:
            await self._listener.start(via.host, via.port, via=via)
            if via.shared_port:
                await self._open_shared(via)
            self._bound.add(via.name)
            if via.name in self.closed:  # meanwhile
                self._close(via)

    async def _open_shared(self, via: ListenerConfig) -> None:
        """The system spreads the connections over nodes that are no workers."""
        config = self._base.config
        if config.worker is None or config.admin.socket is None:
            await self._listener.start(via.host, via.shared_port, reuse_port=True, via=via)
        else:
            await self._listener.share(via, Sharing(config.admin.socket.parent, config.worker, config.workers, self._is_healthy))

    def _close(self, via: ListenerConfig) -> None:
        self._bound.discard(via.name)
        self._listener.close_ports(via.name)
