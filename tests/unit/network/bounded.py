"""A server with a small memory budget, and clients that use it up."""

from __future__ import annotations

from broker.memory import MemoryBudget
from broker.network.limits import ConnectionLimits
from broker.network.listener import KafkaListener
from tests.unit.handlers.fakes import Client
from tests.unit.network.server import FETCH, Server

MIB = 1024 * 1024


class Bounded(Server):
    def __init__(self, limit_bytes: int = 8 * MIB) -> None:
        super().__init__()
        self.budget = MemoryBudget(limit_bytes)
        self.listener = KafkaListener(self.dispatcher, self.clock, self.stats, self.pressure, ConnectionLimits(), 1000, self.budget)
        self.listener.administrative_turns.rest_factor = 0  # the clock stands still


def unread_response(server: Bounded, client: Client, size: int) -> None:
    """The client requests `size` bytes and does not read them."""
    client.feed(client.frame(FETCH, 1, b""))
    client.transport.unread_bytes = size
    server.requests[-1].reply_parts([bytes(size)], size)
    server.clock.turn()


def send_while_read(client: Client, data: bytes) -> int:
    """Deliver `data` until reading is paused; returns the number of delivered bytes."""
    position = 0
    while position < len(data) and not client.transport.paused and not client.transport.closing:
        buffer = client.connection.get_buffer(-1)
        piece = data[position : position + len(buffer)]
        buffer[: len(piece)] = piece
        client.connection.buffer_updated(len(piece))
        position += len(piece)
        client.take_turn_to_receive()
    return position
