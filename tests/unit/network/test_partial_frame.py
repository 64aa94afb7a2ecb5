"""Huge requests leave memory and time of the event loop to others while they arrive."""

from __future__ import annotations

from tests.unit.handlers.fakes import Client
from tests.unit.network.server import PRODUCE
from tests.unit.network.test_memory_limiter import MIB, Bounded, send_while_read


def test_huge_requests_leave_room_for_usual_ones_and_for_fetches() -> None:
    server = Bounded(128 * MIB)
    honest, *others = (server.client() for _ in range(9))
    incomplete = honest.frame(PRODUCE, 1, bytes(25 * MIB))[:-1]
    for client in others:
        send_while_read(client, incomplete)
    assert server.budget.short and not server.budget.nearly_used_up
    send_while_read(honest, honest.frame(PRODUCE, 1, bytes(MIB)))
    assert len(server.requests) == 1


def receive_zeros(client: Client) -> int:
    """Fill all buffers that the connection offers for its incomplete request in this turn. Returns their size."""
    size = 0
    while client.connection.partial_frame_bytes and not client.transport.paused:
        step = len(client.connection.get_buffer(-1))
        assert step, "the event loop closes a connection that is read and has no buffer"
        client.connection.buffer_updated(step)
        size += step
    return size


def test_little_of_huge_requests_is_received_in_one_turn() -> None:
    """Forty of them held the loop for 255 ms. The second request of a connection is no exception."""
    server = Bounded(4096 * MIB)
    clients = [server.client() for _ in range(4)]
    start = clients[0].frame(PRODUCE, 1, bytes(10 * MIB))[:100]
    for _ in range(2):
        for client in clients:
            client.feed(start)
        for _ in range(100):
            assert sum(map(receive_zeros, clients)) <= 3 * MIB
            server.listener.steady_turns._serve()
    assert len(server.requests) == 8
