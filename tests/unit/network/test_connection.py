"""A client connection over a transport in memory: framing, order of responses, back-pressure, limits."""

from __future__ import annotations

import itertools
import struct

import pytest

from broker.network.connection import TURN_SHARE_NS, Connection
from broker.network.limits import ConnectionLimits
from broker.network.request import NEVER_FLEXIBLE, Request, Route
from chronik._kafka.protocol._generated.api_versions import ApiVersionsRequest, ApiVersionsResponse
from tests.unit.handlers.fakes import Client, World
from tests.unit.network.server import FETCH, METADATA, PRODUCE, Server


def numbers(client: Client) -> list[int]:
    return [struct.unpack_from(">i", answer)[0] for answer in client.answers()]


def test_frames_are_received_in_pieces_of_any_size() -> None:
    bodies = [bytes([index]) * size for index, size in enumerate((0, 1, 5, 1000, 20_000, 70_000, 300_000, 3))]
    for key in (PRODUCE, METADATA):
        for piece in (1, 3, 7, 1000, 65_536, 10**9):
            if piece < 7 and key == METADATA:
                continue
            server = Server()
            client = server.client()
            data = b"".join(client.frame(key, 1, body) for body in bodies)
            if piece < 7:
                data = b"".join(client.frame(key, 1, body) for body in bodies[:4])
            for start in range(0, len(data), piece):
                client.feed(data[start : start + piece])
            if key == PRODUCE:
                assert server.bodies == bodies[: len(server.bodies)]
                assert len(server.bodies) == (4 if piece < 7 else len(bodies))
                assert set(server.kinds) == {memoryview}
                assert all(not request.buffer.readonly for request in server.requests)  # type: ignore[union-attr]
            else:
                assert [answer[4:] for answer in client.answers()] == bodies
            assert client.connection.partial_frame_bytes == 0


def test_records_of_a_produce_request_are_not_overwritten_by_later_requests() -> None:
    server = Server()
    client = server.client()
    client.feed(client.frame(PRODUCE, 1, b"first"))
    client.feed(client.frame(PRODUCE, 1, b"other"))
    first = server.requests[0]
    assert bytes(first.buffer[first.position :]) == b"first"


def test_a_large_frame_is_dispatched_without_a_copy() -> None:
    server = Server()
    client = server.client()
    frame = client.frame(PRODUCE, 1, bytes(200_000))
    client.feed(frame)
    client.feed(client.frame(PRODUCE, 1, bytes(200_000))[:5000])
    # The client has sent a frame of this size before, so the second one gets its whole buffer at once.
    offered = client.connection.get_buffer(-1)
    assert len(offered) == len(frame) - 5000
    buffer = offered.obj
    client.feed(bytes(len(offered)))
    second = server.requests[1].buffer
    assert isinstance(second, memoryview)
    assert second.obj is buffer


def test_responses_are_sent_in_the_order_of_requests() -> None:
    server = Server()
    client = server.client()
    client.feed(b"".join(client.frame(PRODUCE, 1, b"") for _ in range(4)))
    for index in (2, 1):
        server.requests[index].reply(b"x")
    assert numbers(client) == []
    server.requests[0].reply(b"x")
    assert numbers(client) == [1, 2, 3]
    server.requests[3].reply(b"x")
    assert numbers(client) == [4]


def test_responses_pass_each_other_if_the_client_has_asked_for_that() -> None:
    server = Server()
    client = server.client()
    client.connection.any_order = True
    client.feed(b"".join(client.frame(PRODUCE, 1, b"") for _ in range(4)))
    for index in (2, 0, 3, 1):
        server.requests[index].reply(b"x")
        assert numbers(client) == [index + 1]
    assert not client.connection.slots and not client.connection.in_flight_bytes


def test_responses_of_one_loop_turn_are_sent_with_one_write() -> None:
    server = Server()
    client = server.client()
    client.feed(b"".join(client.frame(PRODUCE, 1, b"") for _ in range(10)))
    for request in server.requests:
        request.reply(b"x")
    server.clock.turn()
    assert client.transport.writes == 1
    client.feed(b"".join(client.frame(METADATA, 1, b"y") for _ in range(10)))
    assert client.transport.writes == 2


def test_large_responses_are_sent_in_parts() -> None:
    server = Server()
    client = server.client()
    client.feed(client.frame(FETCH, 1, b""))
    chunk = memoryview(bytes(100_000))
    server.requests[0].reply_parts([b"head", chunk, b"tail"], 100_008)
    (answer,) = client.answers()
    assert answer[4:] == b"head" + bytes(100_000) + b"tail"


def test_a_second_response_to_a_request_is_ignored() -> None:
    server = Server()
    client = server.client()
    client.feed(client.frame(PRODUCE, 1, b""))
    server.requests[0].reply(b"x")
    server.requests[0].reply(b"y")
    server.requests[0].reply_parts([b"z"], 1)
    server.requests[0].close()
    assert numbers(client) == [1]
    assert server.stats.requests_in_flight == 0


def test_a_consumer_is_read_while_its_requests_wait_so_that_a_disconnect_is_noticed() -> None:
    server = Server()
    client = server.client()
    client.feed(client.frame(FETCH, 1, b"a") + client.frame(FETCH, 1, b"b"))
    assert server.bodies == [b"a"] and not client.transport.paused


def test_requests_behind_a_request_that_is_not_pipelined_wait() -> None:
    server = Server()
    client = server.client()
    client.feed(client.frame(FETCH, 1, b"a") + client.frame(PRODUCE, 1, b"b") + client.frame(FETCH, 1, b"c"))
    assert server.bodies == [b"a"]
    assert client.transport.paused, "to notice a disconnect would drop the Produce"
    server.requests[0].reply(b"")
    server.clock.turn()
    assert server.bodies == [b"a", b"b"]


def test_a_request_that_is_not_pipelined_waits_for_all_earlier_ones() -> None:
    server = Server()
    client = server.client()
    client.feed(client.frame(PRODUCE, 1, b"a") + client.frame(PRODUCE, 1, b"b") + client.frame(FETCH, 1, b"c") + client.frame(PRODUCE, 1, b"d"))
    server.requests[0].reply(b"")
    server.clock.turn()
    assert server.bodies == [b"a", b"b"]
    server.requests[1].reply(b"")
    server.clock.turn()
    assert server.bodies == [b"a", b"b", b"c"]


def test_a_disconnect_is_not_noticed_while_a_request_waits_for_a_pipelined_one() -> None:
    """A client may commit, leave its group and close, all without waiting."""
    server = Server()
    server.dispatcher.register([Route(8, "OffsetCommit", (0, 3), NEVER_FLEXIBLE, server.take, pipelined=True, administrative=False)])
    client = server.client()
    client.feed(client.frame(8, 1, b"commit") + client.frame(FETCH, 1, b"leave"))
    assert client.transport.paused
    server.requests[0].reply(b"")
    server.clock.turn()
    assert server.bodies == [b"commit", b"leave"]
    assert not client.transport.paused


UNBLOCKINGS = {
    "a response": (lambda client: client.feed(client.frame(FETCH, 1, b"", 0)), lambda server, client: server.requests[0].reply_nothing()),
    "a request that lets others pass": (
        lambda client: client.feed(client.frame(FETCH, 1, b"", 0)),
        lambda server, client: (client.connection.resume(server.requests[0]), server.requests[0].reply_nothing()),
    ),
    "a pipelined response": (lambda client: client.feed(client.frame(PRODUCE, 1, b"", 0)), lambda server, client: server.requests[0].reply_nothing()),
    "a quota": (lambda client: client.connection.mute(True), lambda server, client: client.connection.mute(False)),
    "a client that reads": (lambda client: client.connection.pause_writing(), lambda server, client: client.connection.resume_writing()),
}


@pytest.mark.parametrize("cause", UNBLOCKINGS)
def test_a_frame_that_arrives_just_after_the_unblocking_passes_no_waiting_one(cause) -> None:
    block, unblock = UNBLOCKINGS[cause]
    server = Server()
    client = server.client()
    block(client)
    client.feed(client.frame(METADATA, 1, b""))
    unblock(server, client)
    client.feed(client.frame(METADATA, 1, b""))
    assert numbers(client) == [1, 2]


def test_a_request_cannot_release_the_frames_behind_a_later_one() -> None:
    server = Server()
    client = server.client()
    client.feed(client.frame(FETCH, 1, b"a") + client.frame(FETCH, 1, b"b") + client.frame(FETCH, 1, b"c"))
    for _ in range(2):
        client.connection.resume(server.requests[0])
        server.clock.turn()
    assert server.bodies == [b"a", b"b"]


def test_a_frame_out_of_order_closes_the_connection_before_it_acts(caplog: pytest.LogCaptureFixture) -> None:
    server = Server()
    client = server.client()
    client.feed(client.frame(FETCH, 1, b"a") + client.frame(FETCH, 1, b"b") + client.frame(FETCH, 1, b"c"))
    client.connection._waiting.reverse()
    server.requests[0].reply(b"")
    server.clock.turn()
    assert server.bodies == [b"a"]
    assert client.transport.aborted
    assert "request 3 is dispatched after 1" in caplog.text


def test_other_connections_are_handled_between_many_requests_of_one() -> None:
    server = Server()
    now = itertools.count(step=TURN_SHARE_NS)
    server.dispatcher._now_ns = lambda: next(now)
    greedy, other = server.client(), server.client()
    greedy.feed(b"".join(greedy.frame(METADATA, 1, b"x") for _ in range(10)))
    other.feed(other.frame(METADATA, 1, b"x"))
    response_bytes = len(other.transport.written)
    assert 0 < len(greedy.transport.written) <= 2 * response_bytes
    assert numbers(greedy) == list(range(1, 11))


def test_reading_pauses_when_too_many_bytes_wait_for_dispatch() -> None:
    server = Server(ConnectionLimits(waiting_bytes=10_000))
    client = server.client()
    client.feed(client.frame(FETCH, 1, b""))
    client.feed(client.frame(FETCH, 1, bytes(9_000)))
    assert not client.transport.paused
    client.feed(client.frame(FETCH, 1, bytes(9_000)))
    assert client.transport.paused
    server.requests[0].reply(b"")
    server.clock.turn()
    assert not client.transport.paused
    assert len(server.requests) == 2


def test_reading_pauses_when_too_many_bytes_are_in_flight() -> None:
    server = Server(ConnectionLimits(in_flight_bytes=10_000))
    client = server.client()
    for _ in range(3):
        client.feed(client.frame(PRODUCE, 1, bytes(4_000)))
    assert client.transport.paused
    client.feed(client.frame(PRODUCE, 1, b"still in the socket buffer"))
    assert len(server.requests) == 3
    server.requests[0].reply(b"")
    server.clock.turn()
    assert client.transport.paused
    server.requests[1].reply(b"")
    server.clock.turn()
    assert not client.transport.paused
    assert len(server.requests) == 4


def test_requests_in_flight_are_limited() -> None:
    server = Server(ConnectionLimits(in_flight_requests=10))
    client = server.client()
    client.feed(b"".join(client.frame(PRODUCE, 1, b"") for _ in range(25)))
    assert len(server.requests) == 10
    for index in range(25):
        server.requests[index].reply(b"")
        server.clock.turn()
    assert numbers(client) == list(range(1, 26))


def test_reading_pauses_while_the_client_does_not_read_responses() -> None:
    server = Server()
    client = server.client()
    client.connection.pause_writing()
    assert client.transport.paused
    client.feed(client.frame(METADATA, 1, b"x"))
    assert client.transport.written == b""
    client.connection.resume_writing()
    server.clock.turn()
    assert not client.transport.paused
    assert numbers(client) == [1]


def test_memory_pressure_pauses_only_producers() -> None:
    server = Server()
    producer, consumer, fresh = server.client(), server.client(), server.client()
    producer.feed(producer.frame(PRODUCE, 1, b"before"))
    server.pressure.set(True)
    assert producer.transport.paused
    assert not consumer.transport.paused
    consumer.feed(consumer.frame(METADATA, 1, b""))
    assert numbers(consumer) == [1]
    fresh.feed(fresh.frame(METADATA, 1, b"") + fresh.frame(PRODUCE, 1, b"held back"))
    assert fresh.transport.paused
    assert server.bodies == [b"before"]
    server.pressure.set(False)
    server.clock.turn()
    assert not producer.transport.paused
    assert not fresh.transport.paused
    assert server.bodies == [b"before", b"held back"]


def test_memory_pressure_holds_back_a_produce_request_that_waits_behind_a_fetch() -> None:
    server = Server()
    client = server.client()
    client.feed(client.frame(FETCH, 1, b"") + client.frame(PRODUCE, 1, b"p"))
    server.pressure.set(True)
    server.requests[0].reply(b"")
    server.clock.turn()
    assert len(server.requests) == 1
    server.pressure.set(False)
    server.clock.turn()
    assert server.bodies[1:] == [b"p"]


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"\x16\x03\x01\x02\x00\x01\x00\x01", "TLS on a plaintext port"),
        (b"GET / HTTP/1.1\r\n\r\n", "HTTP"),
        (struct.pack(">i", -1), "invalid request size -1"),
        (struct.pack(">i", 3), "invalid request size 3"),
        (struct.pack(">i", 7) + bytes(7), "malformed request header"),
        (struct.pack(">i", 2**31 - 1), "socket.request.max.bytes"),
        (struct.pack(">i", 100 * 1024 * 1024 + 1), "socket.request.max.bytes"),
    ],
)
def test_invalid_data_closes_the_connection_and_logs_the_reason_once(data: bytes, text: str, caplog: pytest.LogCaptureFixture) -> None:
    server = Server()
    client = server.client()
    client.feed(data)
    assert client.transport.closing
    assert [text in record.getMessage() for record in caplog.records] == [True]
    assert client.connection.partial_frame_bytes == 0


@pytest.mark.parametrize("pieces", [1, 4, 5, 6, 100])
def test_only_produce_requests_may_exceed_8_mib(pieces: int) -> None:
    for key, refused in ((PRODUCE, False), (METADATA, True)):
        server = Server()
        client = server.client()
        data = client.frame(key, 1, bytes(9 << 20))[:200]
        for start in range(0, len(data), pieces):
            client.feed(data[start : start + pieces])
        assert client.transport.closing == refused
        assert client.connection.partial_frame_bytes == (0 if refused else 196)


def test_warnings_about_connections_are_rate_limited(caplog: pytest.LogCaptureFixture) -> None:
    server = Server(max_connections=1000)
    for _ in range(200):
        server.client().feed(b"GET / HTTP/1.1\r\n\r\n")
    assert len(caplog.records) == 20
    server.listener.sweep()
    assert "180 more" in caplog.records[-1].getMessage()


def test_frame_buffer_takes_memory_only_for_received_data() -> None:
    server = Server()
    client = server.client()
    client.feed(struct.pack(">i", 100 * 1024 * 1024))
    received = 4
    for _ in range(40):
        offered = client.connection.get_buffer(-1)
        piece = min(len(offered), 50_000)
        client.feed(bytes(piece))
        received += piece
        frame = client.connection._reader.frame
        assert frame is not None and frame.ready_bytes <= max(16 * 1024, received + 1024 * 1024)


def test_a_request_without_memory_for_its_buffer_closes_only_its_connection(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def no_memory(*arguments: object, **options: object) -> object:
        raise OSError(12, "Cannot allocate memory")

    monkeypatch.setattr("mmap.mmap", no_memory)
    server = Server()
    client, other = server.client(), server.client()
    client.feed(struct.pack(">i", 100 * 1024 * 1024) + bytes(300_000))
    assert client.transport.closing
    assert "no memory for a request of 104857600 bytes" in caplog.text
    other.feed(other.frame(METADATA, 1, b"x"))
    assert len(other.answers()) == 1


def test_idle_connections_are_closed() -> None:
    server = Server(ConnectionLimits(idle_ms=600_000))
    idle, busy, waiting = server.client(), server.client(), server.client()
    waiting.feed(waiting.frame(FETCH, 1, b""))
    for _ in range(130):
        busy.feed(busy.frame(METADATA, 1, b""))
        server.clock.advance(5_000)
        server.listener.sweep()
    assert (idle.transport.closing, busy.transport.closing, waiting.transport.closing) == (True, False, False)
    assert server.stats.connections_closed_idle == 1


def test_a_throttled_connection_is_not_idle() -> None:
    server = Server(ConnectionLimits(idle_ms=10_000))
    client = server.client()
    for muted in (True, False):
        client.connection.mute(muted)
        for _ in range(4):
            server.clock.advance(5_000)
            server.listener.sweep()
        assert client.transport.closing != muted


def test_a_connection_with_an_incomplete_request_is_closed_after_a_timeout() -> None:
    server = Server()
    client, other = server.client(), server.client()
    client.feed(client.frame(METADATA, 1, bytes(100))[:50])
    for _ in range(8):
        server.clock.advance(5_000)
        server.listener.sweep()
        other.feed(other.frame(METADATA, 1, bytes(100)))
    assert (client.transport.closing, other.transport.closing) == (True, False)
    assert server.stats.connections_closed_slow == 1


def test_connections_above_max_connections_are_refused() -> None:
    server = Server(max_connections=2)
    clients = [server.client() for _ in range(3)]
    assert [client.transport.closing for client in clients] == [False, False, True]
    clients[2].connection.connection_lost(None)
    clients[0].connection.connection_lost(None)
    assert server.stats.connections == 1
    assert not server.client().transport.closing
    assert server.stats.connections_refused == 1
    assert server.stats.troubles.counts() == {"connections_refused": 1}


def test_unknown_api_key_or_version_closes_the_connection_without_response() -> None:
    for key, version in ((999, 0), (PRODUCE, 9), (-5, 3), (METADATA, -1)):
        server = Server()
        client = server.client()
        client.feed(client.frame(METADATA, 1, b"before") + client.frame(key, version, b"") + client.frame(METADATA, 1, b"after"))
        assert numbers(client) == [1]
        assert client.transport.closing


def test_unknown_api_key_closes_the_connection_after_earlier_responses() -> None:
    server = Server()
    client = server.client()
    client.feed(client.frame(PRODUCE, 1, b"") + client.frame(999, 0, b""))
    assert not client.transport.closing
    server.requests[0].reply(b"")
    assert numbers(client) == [1]
    assert client.transport.closing


def test_unsupported_version_of_api_versions_gets_a_version_0_response() -> None:
    world = World()
    client = world.client()
    client.feed(client.frame(18, 99, b""))
    (answer,) = client.answers()
    response, end = ApiVersionsResponse.decode(answer, 4, 0)
    assert end == len(answer) and response.error_code == 35
    assert {one.api_key for one in response.api_keys} == set(world.dispatcher.routes)
    assert not client.transport.closing


def test_an_unexpected_error_is_logged_and_fails_only_its_request(caplog: pytest.LogCaptureFixture) -> None:
    server = Server()

    def broken(request: Request) -> None:
        raise ZeroDivisionError("secret detail")

    server.dispatcher.register(
        [Route(50, "Broken", (0, 0), NEVER_FLEXIBLE, broken), Route(51, "Told", (0, 0), NEVER_FLEXIBLE, broken, error_body=error_body)]
    )
    client = server.client()
    client.feed(client.frame(51, 0, b""))
    assert [answer[4:] for answer in client.answers()] == [struct.pack(">h", -1)]
    client.feed(client.frame(50, 0, b""))
    assert client.transport.closing
    assert len([record for record in caplog.records if record.exc_info]) == 2
    assert b"secret" not in client.transport.written
    assert server.stats.errors == 2
    other = server.client()
    other.feed(other.frame(METADATA, 1, b"x"))
    assert len(other.answers()) == 1


def error_body(version: int, code: int) -> bytes:
    return struct.pack(">h", code)


def test_requests_latency_and_bytes_are_counted() -> None:
    server = Server()
    client = server.client()
    client.feed(client.frame(METADATA, 1, b"x") * 3)
    api = server.stats.apis[METADATA]
    assert (api.requests, sum(api.latency_buckets)) == (3, 3)
    client.answers()
    assert (server.stats.bytes_in, server.stats.bytes_out) == (3 * len(client.frame(METADATA, 1, b"x")), len(client.transport.written))


def test_a_closing_connection_is_aborted_if_the_client_does_not_read() -> None:
    server = Server()
    client = server.client()
    client.connection.close()
    server.listener.sweep()
    server.listener.sweep()
    assert not client.transport.aborted
    server.listener.sweep()
    assert client.transport.aborted


def test_data_received_after_close_is_ignored() -> None:
    server = Server()
    client = server.client()
    client.connection.close()
    connection: Connection = client.connection
    buffer = connection.get_buffer(-1)
    frame = client.frame(METADATA, 1, b"x")
    buffer[: len(frame)] = frame
    connection.buffer_updated(len(frame))
    assert client.transport.written == b""


def test_handlers_see_the_local_address_of_the_connection() -> None:
    world = World()
    client = world.client()
    assert (client.connection.local_host, client.connection.local_port) == ("10.0.0.1", 9092)
    response = client.call(ApiVersionsRequest(), ApiVersionsResponse, 0)
    assert response.error_code == 0
