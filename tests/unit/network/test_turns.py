"""Client connections share the event loop fairly. Time is counted in the work of the handlers, not measured."""

from __future__ import annotations

import heapq

import pytest

from broker.network.connection import AROUND_NS, Connection
from broker.network.listener import REST_FACTOR, SWEEP_MS
from broker.network.request import Request
from broker.network.turns import OVERTAKING_NS, TURN_NS, WINDOW_NS, CpuMeter, Turns
from tests.unit.handlers.fakes import Client
from tests.unit.network.server import FETCH, METADATA, PRODUCE, Server
from wal.entry import Buffer

MS = 1_000_000


class Busy(Server):
    """The body of a request says how many milliseconds its handler works."""

    def __init__(self) -> None:
        super().__init__()
        self.now_ns = MS
        self.around_ns = 0  # that a request takes besides its handler
        self.listener.dispatch = self.dispatch
        self.listener.administrative_turns.rest_factor = REST_FACTOR
        self.dispatcher._now_ns = lambda: self.now_ns
        for route in self.dispatcher.routes.values():
            route.now_ns = self.dispatcher._now_ns

    def dispatch(self, connection: Connection, frame: Buffer) -> None:
        self.now_ns += self.around_ns
        self.dispatcher.dispatch(connection, frame)

    def one_turn(self) -> None:
        """Run what is due in one turn of the event loop. If there is nothing, a millisecond passes."""
        if self.clock.idle:
            self.now_ns += MS
            self.clock.now += 1
            while self.clock._timers and self.clock._timers[0][0] <= self.clock.now:
                self.clock.call_soon(heapq.heappop(self.clock._timers)[2])
            return
        self.clock.one_turn()

    def echo(self, request: Request) -> None:
        body = bytes(request.buffer[request.position :])
        self.now_ns += int(body or b"0") * MS
        super().echo(request)

    def take(self, request: Request) -> None:
        super().take(request)
        self.now_ns += int(self.bodies[-1] or b"0") * MS

    def work_before_answer(self, client: Client) -> int:
        """Send a cheap request. Returns how many milliseconds other requests take until its response."""
        start_ns, before = self.now_ns, len(client.transport.written)
        ask(client, 0)
        for _ in range(20_000):
            if len(client.transport.written) > before:
                return (self.now_ns - start_ns) // MS
            self.one_turn()
        raise AssertionError("no response")


def ask(client: Client, work_ms: int, count: int = 1, key: int = METADATA) -> None:
    client.feed(b"".join(client.frame(key, 1, b"%d" % work_ms) for _ in range(count)))


@pytest.fixture
def server() -> Busy:
    return Busy()


def test_a_cheap_request_waits_for_few_expensive_ones(server: Busy) -> None:
    honest = server.client()
    ask(honest, 0)
    hostile = [server.client() for _ in range(50)]
    for client in hostile:
        ask(client, 10, 20)
    for _ in range(20):
        assert server.work_before_answer(honest) <= 10 * (1 + REST_FACTOR)
        server.one_turn()
    server.clock.advance(60_000)
    assert all(len(client.answers()) == 20 for client in hostile)


def test_new_connections_come_after_those_with_cheap_requests(server: Busy) -> None:
    honest = server.client()
    ask(honest, 0)
    ask(server.client(), 10)  # uses up this turn
    for _ in range(50):
        ask(server.client(), 10)
    assert server.work_before_answer(honest) <= 10 * (1 + REST_FACTOR)


def test_a_new_connection_is_served_before_its_client_gives_up(server: Busy) -> None:
    server.listener.administrative_turns.give_way = lambda: True
    for _ in range(300):
        ask(server.client(), 1, 100)
    for _ in range(10_000):
        server.one_turn()
    assert server.work_before_answer(server.client()) < 10_000


def test_a_turn_of_the_event_loop_ends_after_its_share(server: Busy) -> None:
    clients = [server.client() for _ in range(50)]
    for client in clients:
        ask(client, 1, 4)
    for _ in range(3_000):
        before_ns = server.now_ns
        server.one_turn()
        assert server.now_ns - before_ns <= TURN_NS + MS
    assert all(len(client.answers()) == 4 for client in clients)


@pytest.mark.slow
@pytest.mark.parametrize(("work_ms", "around_ns", "each"), [(1, 0, 50), (0, AROUND_NS, 50 * MS // AROUND_NS)])
@pytest.mark.parametrize(("writing", "seconds"), [(False, 4), (True, 16)])
def test_a_flood_of_administrative_requests_uses_a_part_of_the_time(
    server: Busy, work_ms: int, around_ns: int, each: int, writing: bool, seconds: int
) -> None:
    """The rest is left to the threads and nodes that write and replicate records."""
    server.around_ns = around_ns
    server.listener.administrative_turns.give_way = lambda: writing
    clients, start_ns = [server.client() for _ in range(20)], server.now_ns
    for client in clients:
        ask(client, work_ms, each)
    while server.stats.api(METADATA, "").requests < 20 * each:
        server.one_turn()
    assert server.now_ns - start_ns == pytest.approx(seconds * 1_000 * MS, rel=0.1)


@pytest.mark.parametrize(("connections", "each", "key"), [(1_000, 1, METADATA), (50, 200, METADATA), (1_000, 1, FETCH)])
def test_cheap_requests_end_a_turn(server: Busy, connections: int, each: int, key: int) -> None:
    """Their handlers take no time. A thousand of them together held the event loop for 40 ms."""
    server.around_ns = AROUND_NS
    clients = [server.client() for _ in range(connections)]
    start_ns = server.now_ns
    for client in clients:
        ask(client, 0, each, key)
    assert server.now_ns - start_ns <= WINDOW_NS + AROUND_NS
    while server.stats.api(key, "").requests < connections * each:
        before_ns = server.now_ns
        server.one_turn()
        assert server.now_ns - before_ns <= WINDOW_NS + AROUND_NS


def test_the_loop_does_not_rest_for_steady_requests(server: Busy) -> None:
    for _ in range(100):
        ask(server.client(), 10, 1, FETCH)
    server.clock.turn()
    assert server.stats.api(FETCH, "").requests == 100 and not server.clock.pending_timers


@pytest.mark.parametrize("key", [PRODUCE, FETCH])
def test_steady_requests_do_not_wait_for_administrative_ones(server: Busy, key: int) -> None:
    """A producer waited for a second, because the system had interrupted one of its requests."""
    for _ in range(50):
        ask(server.client(), 1, 20)
    honest = server.client()
    for count in range(1, 4):
        ask(honest, 30, 1, key)
        server.one_turn()
        assert len(server.requests) == count
        server.requests[-1].reply(b"")
        server.one_turn()


def test_a_busy_consumer_is_not_last_with_an_administrative_request(server: Busy) -> None:
    honest = server.client()
    ask(honest, 0)
    for _ in range(50):
        ask(server.client(), 1, 20)
    ask(honest, 500, 1, FETCH)
    server.requests[0].reply(b"")
    server.one_turn()
    assert server.work_before_answer(honest) <= 2 * (1 + REST_FACTOR)


def test_no_connection_waits_for_ever(server: Busy) -> None:
    """A client that has used much is handled, although there are always others that have used less."""
    greedy = server.client()
    ask(greedy, 200, 2)
    others = [server.client() for _ in range(5)]
    before, start_ns = len(greedy.transport.written), server.now_ns
    while len(greedy.transport.written) == before:
        for client in others:
            ask(client, 10)
        server.one_turn()
        assert server.now_ns - start_ns < (1 + REST_FACTOR) * 6 * 200 * MS, "the others have used as much"


def test_requests_are_not_split_before_it_is_their_turn(server: Busy) -> None:
    """Splitting those of a hundred connections held the event loop for 40 ms."""
    ask(server.client(), 10)
    client = server.client()
    ask(client, 0, 200)
    assert len(client.connection._waiting) == 1 and not client.connection.reading
    assert client.connection._memory_bytes() == 200 * len(client.frame(METADATA, 1, b"0")) - 4
    server.clock.advance(1_000)
    assert len(client.answers()) == 200 and client.connection.reading


def test_fast_produce_requests_are_handled_at_once(server: Busy) -> None:
    """What arrives together is replicated together."""
    ask(server.client(), 10, 1, FETCH)
    assert server.listener.steady_turns.full
    ask(server.client(), 0, 3, PRODUCE)
    assert len(server.requests) == 1 + 3


def test_an_expensive_produce_request_ends_the_turn_of_its_connection(server: Busy) -> None:
    client = server.client()
    ask(client, 10, 3, PRODUCE)
    assert len(server.requests) == 1
    server.clock.turn()
    assert len(server.requests) == 3


def test_a_request_behind_one_without_response_keeps_its_place(server: Busy) -> None:
    client = server.client()
    ask(client, 0, 1, FETCH)
    ask(server.client(), 10)
    ask(client, 0)
    server.clock.advance(1_000)
    assert len(server.requests) == 1 and client.answers() == []
    server.requests[0].reply(b"x")
    assert len(client.answers()) == 2


def test_an_error_in_a_callback_does_not_stop_the_others(server: Busy) -> None:
    turns: Turns = server.listener.steady_turns
    called = []
    share = server.client().connection.steady

    def fail() -> None:
        raise RuntimeError

    turns.wait(share, fail)
    turns.wait(share, lambda: called.append(1))
    with pytest.raises(RuntimeError):
        server.one_turn()
    server.one_turn()
    assert called == [1]


@pytest.mark.parametrize("paused", [True, False], ids=["the process was paused", "a garbage collection"])
def test_one_long_request_does_not_starve_its_client(server: Busy, paused: bool) -> None:
    paused_ns, charged = 0, []
    server.listener.cpu = CpuMeter(lambda: server.now_ns - paused_ns)
    for _ in range(60):
        ask(server.client(), 1, 300)
    unlucky = server.client()
    unlucky.connection.charge_time = charged.append

    def echo(request: Request) -> None:
        nonlocal paused_ns
        if request.connection is unlucky.connection and not charged:
            server.now_ns += 200 * MS
            paused_ns += paused * 200 * MS
        server.echo(request)

    server.dispatcher.intercept = echo
    server.work_before_answer(unlucky)
    assert (charged[0] < 20 * MS) == paused, "a quota counts only the time in which the process ran"
    assert server.work_before_answer(unlucky) < (1 + REST_FACTOR) * 1.5 * OVERTAKING_NS / MS


def test_requests_that_wait_for_their_turn_are_neither_incomplete_nor_idle(server: Busy) -> None:
    ask(server.client(), 10)
    client = server.client()
    ask(client, 0, 3)
    for minutes in range(3):
        client.connection.sweep(minutes * 60_000, 30_000)
    server.clock.advance(1_000)
    assert len(client.answers()) == 3


def test_a_pause_of_the_node_does_not_count_against_a_slow_client(server: Busy) -> None:
    client, listener = server.client(), server.listener
    client.feed(client.frame(METADATA, 1, b"0")[:-1])
    listener.sweep()
    listener._sweeping, due_ms = True, server.clock.now + SWEEP_MS
    server.clock.now += 600_000
    listener._sweep(due_ms)
    assert not server.stats.connections_closed_slow
    server.clock.advance(listener.limits.slow_frame_ms + SWEEP_MS)
    assert server.stats.connections_closed_slow == 1
