"""Makes clients ask other brokers while this one is cut off from all of them.

librdkafka asks the broker that it has used last for metadata. If that one led all its partitions and is cut off, the client never learns of the new
leaders. It turns to another broker only when the connection is closed.
"""

from __future__ import annotations

from collections import Counter

from broker.handlers.broker import Broker
from broker.network.request import Request
from broker.protocol._generated.metadata import MetadataRequest

ASKS_MAX = 3
"""A connection is closed after so many Metadata requests for named topics. Tools that only look at the cluster send fewer."""
CONNECTIONS_MAX = 10_000


class Isolation:
    __slots__ = ("_asks", "_broker")

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._asks: Counter[str] = Counter()  # by address of the client

    def on_metadata(self, request: Request) -> None:
        """Decide whether the connection is closed after the response."""
        asks = self._asks
        if not self._is_cut_off():
            asks.clear()
        elif MetadataRequest.decode(request.buffer, request.position, request.api_version)[0].topics:
            if len(asks) >= CONNECTIONS_MAX:
                asks.clear()
            peer = request.connection.peer
            asks[peer] += 1
            if asks[peer] >= ASKS_MAX:
                del asks[peer]
                request.close_after = True

    def _is_cut_off(self) -> bool:
        """Whether the other brokers may have a majority without this one."""
        broker = self._broker
        return broker.controller.controller_id < 0 and len(broker.image.brokers) > 2 and len(broker.administration.alive()) == 1
