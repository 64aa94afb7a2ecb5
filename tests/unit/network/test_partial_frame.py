"""Huge requests leave memory and time of the event loop to others while they arrive."""

from __future__ import annotations

import pytest

from broker.network.memory_limiter import RESUME_MS
from tests.unit.handlers.fakes import Client
from tests.unit.network.bounded import MIB, Bounded, send_while_read, unread_response
from tests.unit.network.server import PRODUCE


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


@pytest.mark.parametrize(("used_mib", "received"), [(114, True), (120, False)])
def test_room_for_a_usual_request(used_mib: int, received: bool) -> None:
    server = Bounded(128 * MIB)
    server.budget.account("others").set(used_mib * MIB)
    client = server.client()
    send_while_read(client, client.frame(PRODUCE, 1, bytes(MIB)))
    assert bool(server.requests) == received


def test_a_huge_request_continues_soon_after_there_is_room_although_memory_stays_short() -> None:
    server = Bounded(128 * MIB)
    others, client = server.budget.account("others"), server.client()
    others.set(110 * MIB)
    send_while_read(client, client.frame(PRODUCE, 1, bytes(8 * MIB)))
    server.clock.advance(RESUME_MS)
    assert client.transport.paused
    others.set(100 * MIB)
    server.clock.advance(RESUME_MS)
    server.clock.turn()
    assert server.budget.short and not client.transport.paused


def test_usual_requests_of_many_new_connections_are_received_in_turns() -> None:
    server = Bounded(4096 * MIB)
    clients = [server.client() for _ in range(20)]
    for client in clients:
        client.feed(client.frame(PRODUCE, 1, bytes(MIB))[:100])
    assert sum(map(receive_zeros, clients)) <= 3 * MIB


def test_waiting_for_a_turn_gives_a_slow_client_no_more_time() -> None:
    server = Bounded(1024 * MIB)
    client, turns = server.client(), server.listener.steady_turns
    client.feed(client.frame(PRODUCE, 1, bytes(20 * MIB))[:100])
    for step in range(10):  # a MiB in 30 s is half of the least rate
        turns.end()
        receive_zeros(client)
        turns._serve()
        client.connection.sweep(step * 30_000, -1)
        if client.transport.closing:
            break
    assert server.stats.connections_closed_slow == 1


def test_a_connection_is_not_read_between_finding_room_and_taking_it() -> None:
    """The room is that of its own response, which the client has just read."""
    server = Bounded(256 * MIB)
    client = server.client()
    server.budget.account("log").set(233 * MIB)
    unread_response(server, client, 2 * MIB)
    client.feed(client.frame(PRODUCE, 1, bytes(900_000))[:100])
    client.transport.unread_bytes = 0
    receive_zeros(client)
    server.clock.turn()
    receive_zeros(client)
    assert len(server.requests) == 2
