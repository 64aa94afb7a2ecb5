"""Back-pressure on producers: while it is on, connections that produce are not read, so that TCP slows them down."""

from __future__ import annotations

from collections.abc import Callable


class Pressure:
    """Whether producers are paused. Set by `broker.replicas.memory`, used by connections. Other requests are handled as usual.

    `starved`: they are paused because the node may be starved of CPU. Periodic work waits then, too.
    """

    __slots__ = ("_disconnects", "_listeners", "paused", "starved", "times_paused")

    def __init__(self) -> None:
        self.paused = False
        self.starved = False
        self.times_paused = 0
        self._listeners: list[Callable[[bool], None]] = []
        self._disconnects: list[Callable[[], None]] = []

    def subscribe(self, listener: Callable[[bool], None]) -> None:
        """Call `listener(paused)` at each change."""
        self._listeners.append(listener)

    def on_disconnect(self, disconnect: Callable[[], None]) -> None:
        """`disconnect()` closes the connections of one listener that produce."""
        self._disconnects.append(disconnect)

    def disconnect_producers(self) -> None:
        """Send producers to other nodes without reading what they have sent. They ask for the leaders again, and repeat it unless acks is 0."""
        for disconnect in self._disconnects:
            disconnect()

    def set(self, paused: bool) -> None:
        if paused == self.paused:
            return
        self.paused = paused
        self.times_paused += paused
        for listener in self._listeners:
            listener(paused)
