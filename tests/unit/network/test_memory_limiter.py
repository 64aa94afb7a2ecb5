"""Memory of client connections is limited: incomplete requests, unread responses, and which connections are closed when memory is short."""

from __future__ import annotations

import resource
import struct
import subprocess
import sys
from pathlib import Path

import pytest

from broker.io import allocator
from broker.network import blocked_by
from broker.network.dispatcher import Dispatcher
from broker.network.limits import ConnectionLimits
from broker.network.listener import KafkaListener
from broker.network.stats import NetworkStats
from tests.unit.handlers.fakes import Client
from tests.unit.network.bounded import MIB, Bounded, send_while_read, unread_response
from tests.unit.network.server import FETCH, METADATA, PRODUCE, Server

ROOT = Path(__file__).resolve().parents[3]


def test_memory_held_by_a_connection_is_counted_until_it_closes() -> None:
    server = Bounded(64 * MIB)
    client = server.client()
    client.feed(client.frame(PRODUCE, 1, bytes(MIB)))
    assert server.budget.used_bytes >= MIB - 16 * 1024
    server.requests[0].reply(b"")
    server.clock.turn()
    assert server.budget.used_bytes < 100
    unread_response(server, client, 2 * MIB)
    assert server.budget.used_bytes >= 2 * MIB
    client.transport.unread_bytes = 0
    client.feed(client.frame(METADATA, 1, b""))
    server.clock.turn()
    assert server.budget.used_bytes < 100
    client.feed(client.frame(PRODUCE, 1, bytes(MIB))[: MIB // 2])
    assert server.budget.used_bytes >= MIB // 2 - 16 * 1024
    client.connection.connection_lost(None)
    assert server.budget.used_bytes == 0


def test_memory_pinned_by_a_slice_is_counted_in_full() -> None:
    server = Bounded(64 * MIB)
    client = server.client()
    client.feed(client.frame(FETCH, 1, b""))
    client.transport.unread_bytes = 100
    server.requests[0].pinned_bytes = 16 * MIB
    server.requests[0].reply_parts([bytes(100)], 100)
    server.clock.turn()
    assert server.budget.used_bytes >= 16 * MIB


def test_incomplete_requests_of_many_connections_stay_within_the_budget() -> None:
    server = Bounded()
    clients = [server.client() for _ in range(40)]
    start = struct.pack(">i", 50 * MIB)
    for client in clients:
        send_while_read(client, start + bytes(4 * MIB))
    for _ in range(20):
        server.clock.turn()
        for client in clients:
            send_while_read(client, bytes(MIB))
    start_of_each = 20 * 1024
    assert server.budget.used_bytes <= server.budget.limit_bytes + len(clients) * start_of_each
    frames = [client.connection._reader.frame for client in clients]
    assert sum(frame.ready_bytes for frame in frames if frame is not None) <= server.budget.limit_bytes + len(clients) * start_of_each


def growth_with_incomplete_requests() -> int:
    """Memory that a new process takes for incomplete requests of many connections, some of which close while the others go on."""
    assert allocator.tune({}, 64 * MIB)
    server = Bounded(64 * MIB)
    clients = [server.client() for _ in range(20)]
    data = struct.pack(">i", 90 * MIB) + bytes(40 * MIB)
    taken = dict.fromkeys(clients, 0)
    before = resident_peak()
    while clients:
        for _ in range(30):
            for client in clients:
                taken[client] += send_while_read(client, data[taken[client] : taken[client] + MIB])
            server.clock.turn()
        clients.pop().connection.connection_lost(None)
    return resident_peak() - before


def resident_peak() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="allocators differ")
def test_incomplete_requests_take_no_more_memory_than_is_counted() -> None:
    script = f"from {__name__} import growth_with_incomplete_requests as growth; print(growth())"
    done = subprocess.run([sys.executable, "-c", script], cwd=ROOT, capture_output=True, text=True, check=True)
    assert int(done.stdout) < (64 + 16) * MIB


def test_small_requests_are_handled_while_memory_is_short() -> None:
    server = Bounded()
    greedy, modest = server.client(), server.client()
    unread_response(server, greedy, 7 * MIB)
    assert server.budget.short
    assert greedy.transport.paused
    modest.feed(modest.frame(METADATA, 1, b"x"))
    assert len(modest.answers()) == 1


def test_reading_resumes_when_memory_is_free() -> None:
    server = Bounded()
    producer, greedy = server.client(), server.client()
    unread_response(server, greedy, 7 * MIB)
    frame = producer.frame(PRODUCE, 1, bytes(3 * MIB))
    taken = send_while_read(producer, frame)
    assert taken < len(frame) and producer.transport.paused
    greedy.connection.connection_lost(None)
    for _ in range(20):
        server.clock.turn()
        taken += send_while_read(producer, frame[taken:])
    assert taken == len(frame)
    assert len(server.bodies[-1]) == 3 * MIB


def test_under_memory_pressure_only_clients_that_do_not_read_are_closed(caplog: pytest.LogCaptureFixture) -> None:
    server = Bounded()
    stuck, reading, small = server.client(), server.client(), server.client()
    unread_response(server, stuck, 4 * MIB)
    unread_response(server, reading, 4 * MIB)
    small.feed(small.frame(METADATA, 1, b""))
    for _ in range(10):
        reading.transport.unread_bytes -= 300_000
        server.clock.advance(1_000)
        if stuck.transport.aborted:
            break
    assert (stuck.transport.aborted, reading.transport.aborted, small.transport.aborted) == (True, False, False)
    assert server.stats.connections_closed_slow == 1
    stuck.connection.connection_lost(None)
    server.clock.advance(2_000)
    assert not server.budget.short
    texts = [record.getMessage() for record in caplog.records]
    assert len([text for text in texts if "memory budget: 8 of 8 MiB used" in text]) == 1
    assert len([text for text in texts if "read its responses" in text]) == 1


def test_a_connection_is_not_closed_for_records_ahead_of_a_request_that_waits() -> None:
    server, client = short_because_of_the_log()
    server.budget.account("log").set(0)
    send_while_read(client, client.frame(PRODUCE, 1, bytes(MIB)) + client.frame(FETCH, 1, b""))
    server.budget.account("log").set(49 * MIB)
    server.clock.advance(60_000)
    assert not client.transport.closing
    server.requests[0].reply(b"done")
    server.clock.turn()
    assert len(server.requests) == 2


def test_a_connection_is_not_closed_for_a_frame_behind_a_request_that_waits_for_its_records() -> None:
    server, client = short_because_of_the_log()
    server.budget.account("log").set(0)
    server.clock.turn()
    large = client.frame(PRODUCE, 1, bytes(900_000))
    send_while_read(client, large)
    server.requests[0].reply(b"")
    server.clock.turn()
    send_while_read(client, client.frame(PRODUCE, 1, b"") + client.frame(METADATA, 1, b"") + large)
    server.budget.account("log").set(60 * MIB)
    server.clock.advance(60_000)
    assert not client.transport.closing


def test_a_connection_is_not_closed_for_requests_that_the_node_has_not_handled() -> None:
    server = Bounded()
    client = server.client()
    client.feed(client.frame(PRODUCE, 1, bytes(3 * MIB)))
    server.budget.account("other").add(4 * MIB)
    assert server.budget.short
    server.clock.advance(60_000)
    assert not client.transport.closing
    server.requests[0].reply(b"done")
    server.clock.turn()
    assert len(client.answers()) == 1 and not client.transport.paused


def test_connections_beyond_the_reserved_descriptors_are_refused(caplog: pytest.LogCaptureFixture) -> None:
    server = Server()
    limits = ConnectionLimits(descriptors=100)
    listener = KafkaListener(Dispatcher(NetworkStats()), server.clock, server.stats, limits=limits)
    first = Client(listener, server.clock)
    assert listener.register(first.connection, 99)
    assert not listener.register(first.connection, 100)
    assert "ulimit -n" in caplog.text


def test_idle_limit_is_shorter_when_most_connections_are_in_use() -> None:
    server = Server(ConnectionLimits(idle_ms=600_000), max_connections=10)
    silent = [server.client() for _ in range(8)]
    busy = server.client()
    for _ in range(8):
        busy.feed(busy.frame(METADATA, 1, b""))
        server.clock.advance(5_000)
        server.listener.sweep()
    assert all(client.transport.closing for client in silent)
    assert not busy.transport.closing


def test_a_client_that_does_not_read_cannot_keep_the_budget_short_after_a_peak() -> None:
    """The budget stays short until a sixteenth below its threshold. In between no connection was closed, and fetches stayed small for ever."""
    server = Bounded()
    client, peak = server.client(), server.budget.account("peak")
    unread_response(server, client, server.budget.short_bytes - MIB // 4)
    peak.set(MIB)
    peak.set(0)
    assert server.budget.short
    for _ in range(6):
        server.clock.advance(1_000)
    assert server.stats.connections_closed_slow > 0


def short_because_of_the_log() -> tuple[Bounded, Client]:
    """A client whose share is less than 1 MiB."""
    server = Bounded(64 * MIB)
    server.budget.account("log").set(49 * MIB)
    clients = [server.client() for _ in range(40)]
    return server, clients[0]


def test_a_consumer_that_reads_each_response_is_not_closed() -> None:
    """At each check the same amount is unread."""
    server, client = short_because_of_the_log()
    for _ in range(8):
        unread_response(server, client, MIB)
        server.clock.advance(1_000)
        assert not server.stats.connections_closed_slow
        client.transport.unread_bytes = 0
        client.connection.resume_writing()
        server.clock.turn()


def test_a_producer_that_completes_each_request_is_not_closed() -> None:
    server, client = short_because_of_the_log()
    data = client.frame(PRODUCE, 1, bytes(MIB))
    for _ in range(8):
        send_while_read(client, data[:600_000])
        server.clock.advance(1_000)
        assert not server.stats.connections_closed_slow
        send_while_read(client, data[600_000:])
        server.requests[-1].reply(b"")
        server.clock.turn()


@pytest.mark.parametrize("arrived", [60_000, 600_000])
def test_a_producer_that_is_paused_in_the_middle_of_a_request_is_not_closed(arrived: int) -> None:
    server, client = short_because_of_the_log()
    data = client.frame(PRODUCE, 1, bytes(MIB))
    send_while_read(client, data)
    server.requests[-1].reply(b"")
    server.clock.turn()
    send_while_read(client, data[:arrived])
    client.connection.pressure_changed(True)
    server.clock.advance(8_000)
    assert client.transport.paused and not server.stats.connections_closed_slow


def test_a_stuck_producer_is_closed_although_producers_are_often_paused() -> None:
    server, client = short_because_of_the_log()
    send_while_read(client, client.frame(PRODUCE, 1, bytes(MIB))[:600_000])
    client.connection.produces = True
    for second in range(8):
        client.connection.pressure_changed(second % 2 == 0)
        server.clock.advance(1_000)
    assert server.stats.connections_closed_slow


@pytest.mark.parametrize("requests", ["one long one", "many short ones"])
def test_a_client_cannot_keep_a_large_request_behind_requests_that_wait(requests: str) -> None:
    """Two such connections took the whole budget, and all fetches were empty for as long as the client liked."""
    server = Bounded(64 * MIB)
    client = server.client()
    send_while_read(client, client.frame(FETCH, 1, b"") * 20 + client.frame(PRODUCE, 1, bytes(50 * MIB)))
    assert server.budget.short
    for _ in range(8):
        server.clock.advance(1_000)
        if requests == "many short ones":
            server.requests[-1].reply(b"")
            server.clock.turn()
    assert client.transport.aborted


def test_a_producer_whose_records_wait_some_seconds_behind_another_request_is_not_closed() -> None:
    server, client = short_because_of_the_log()
    server.clock.advance(10_000)
    send_while_read(client, client.frame(FETCH, 1, b"") + client.frame(PRODUCE, 1, bytes(MIB)))
    server.clock.advance(4_000)
    server.requests[-1].reply(b"")
    server.clock.advance(60_000)
    assert not client.transport.closing


def test_received_requests_are_handled_although_they_make_the_budget_short() -> None:
    """They waited for memory that only they could release."""
    server = Bounded(64 * MIB)
    client = server.client()
    send_while_read(client, client.frame(FETCH, 1, b"") + client.frame(PRODUCE, 1, bytes(50 * MIB)))
    server.requests[0].reply(b"")
    server.clock.turn()
    assert len(server.bodies[-1]) == 50 * MIB


def test_only_a_share_of_waiting_requests_is_read_while_the_budget_is_short() -> None:
    server = Bounded()
    server.budget.account("log").set(7 * MIB)
    client, *_ = (server.client() for _ in range(200))
    assert send_while_read(client, client.frame(FETCH, 1, bytes(1_000)) * 200) < 64 * 1024


def test_small_requests_that_were_received_together_are_handled_while_the_budget_is_short() -> None:
    server = Bounded()
    client, *_ = (server.client() for _ in range(200))
    client.feed(client.frame(METADATA, 1, b"") * 3_000)
    server.budget.account("log").set(7 * MIB)
    client.connection.update_memory()
    assert len(client.answers()) == 3_000


def test_a_client_cannot_keep_a_large_request_behind_a_response_that_it_does_not_read() -> None:
    server = Bounded(64 * MIB)
    client = server.client()
    send_while_read(client, client.frame(FETCH, 1, b"") + client.frame(PRODUCE, 1, bytes(55 * MIB)))
    client.transport.unread_bytes = 2 * MIB
    client.connection.pause_writing()
    server.requests[0].reply_parts([bytes(2 * MIB)], 2 * MIB)
    server.clock.turn()
    assert server.budget.nearly_used_up
    for _ in range(60):
        server.clock.advance(1_000)
    assert client.transport.aborted


def test_responses_are_no_progress_for_a_large_request_that_still_waits() -> None:
    server = Bounded(64 * MIB)
    client = server.client()
    send_while_read(client, client.frame(FETCH, 1, b"") * 20 + client.frame(PRODUCE, 1, bytes(50 * MIB)))
    for _ in range(15):
        for _ in range(4):
            server.clock.advance(1_000)
        if client.transport.aborted:
            break
        assert server.budget.short
        server.requests[-1].reply(bytes(2 * MIB))
        server.clock.turn()
    assert client.transport.aborted


def crowded() -> tuple[Bounded, Client]:
    """A client whose share is 160 KiB."""
    server = Bounded(64 * MIB)
    return server, [server.client() for _ in range(101)][-1]


def test_reading_a_small_response_slowly_does_not_keep_a_large_request() -> None:
    server, client = crowded()
    send_while_read(client, client.frame(FETCH, 1, b"") * 2 + client.frame(PRODUCE, 1, bytes(50 * MIB)))
    client.transport.unread_bytes = 900_000
    server.requests[0].reply(bytes(900_000))
    server.clock.advance(1_000)
    server.requests[1].reply(b"")
    server.clock.turn()
    assert len(server.requests) == 2, "the Produce waits for nothing but the unread response"
    for _ in range(15):
        server.clock.advance(1_000)
        client.transport.unread_bytes -= 40_000
    assert client.transport.aborted


def test_a_client_that_keeps_fetching_and_producing_is_not_closed() -> None:
    """At each tick, a Produce of the same size waits behind a Fetch."""
    server, client = crowded()
    server.budget.account("others").add(50 * MIB)
    for _ in range(15):
        requests = client.frame(FETCH, 1, b"") + client.frame(PRODUCE, 1, bytes(MIB))
        sent = send_while_read(client, requests)
        server.clock.advance(1_000)
        for _ in range(2):
            server.requests[-1].reply(b"")
            server.clock.turn()
            sent += send_while_read(client, requests[sent:])
    assert len(server.requests) == 30 and not client.transport.aborted


def test_reading_a_response_just_before_each_tick_does_not_keep_a_large_request() -> None:
    server, client = crowded()
    send_while_read(client, client.frame(FETCH, 1, b"") * 40 + client.frame(PRODUCE, 1, bytes(50 * MIB)))
    for _ in range(15):
        client.transport.unread_bytes = 900_000
        server.requests[-1].reply(bytes(900_000))
        server.clock.turn()
        server.requests[-1].reply(b"")
        server.clock.turn()
        client.transport.unread_bytes = 0
        server.clock.advance(1_000)
        if client.transport.aborted:
            break
    assert client.transport.aborted


def test_ticks_in_which_the_node_holds_up_a_large_request_do_not_excuse_the_others() -> None:
    server, client = crowded()
    send_while_read(client, client.frame(FETCH, 1, b"") + client.frame(PRODUCE, 1, bytes(50 * MIB)))
    for second in range(15):
        if not client.transport.aborted:
            client.connection.blocked = blocked_by.EXCLUSIVE if second % 3 else blocked_by.IN_FLIGHT
            server.clock.advance(1_000)
    assert client.transport.aborted


def test_a_client_that_reads_a_large_response_is_not_closed_for_a_smaller_request_behind_it() -> None:
    server, client = crowded()
    send_while_read(client, client.frame(FETCH, 1, b"") + client.frame(PRODUCE, 1, bytes(MIB)))
    server.budget.account("others").add(50 * MIB)
    for _ in range(4):
        server.clock.advance(1_000)  # the time in which it waits for the node does not count as reading slowly
    client.transport.unread_bytes = 32 * MIB
    client.connection.pause_writing()
    server.requests[0].reply_parts([bytes(32 * MIB)], 32 * MIB)
    server.clock.turn()
    for _ in range(10):
        server.clock.advance(1_000)
        client.transport.unread_bytes -= 3 * MIB
    assert server.budget.short and len(server.requests) == 1 and not client.transport.aborted


def test_a_large_response_is_counted_at_once() -> None:
    """Until the next turn, other fetches took its memory for free."""
    server = Bounded(64 * MIB)
    client = server.client()
    client.feed(client.frame(FETCH, 1, b""))
    client.transport.unread_bytes = 8 * MIB
    server.requests[0].reply_parts([bytes(8 * MIB)], 8 * MIB)
    assert server.budget.used_bytes >= 8 * MIB
