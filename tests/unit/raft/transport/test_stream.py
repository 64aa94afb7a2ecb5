"""Sessions on the event loop: beside grpcio's, with TLS and logins, and with peers that are slow, silent or wrong."""

import asyncio
import logging
import socket
import struct
import subprocess
import tempfile
import time
from dataclasses import replace
from random import Random

import aiofastnet
import grpc
import pytest

from broker.config import TlsConfig
from broker.io.node_tls import NodeCertificates
from broker.security.node_certificates import name_in
from raft import http2
from raft.api import Lane
from raft.transport import client, front, loop_calls
from raft.transport.headers import request_headers
from raft.transport.login import ChannelLogin
from raft.transport.loop_calls import LoopCalls, NotGreetedError
from raft.transport.options import CALL_METHOD, EXCHANGE_METHOD, KEY_PROOF, MESSAGE_SIZE_MAX_BYTES, UnreachableError
from raft.transport.relay import relay
from raft.transport.stream import Stream
from tests.support.certificates import expire, make_authority, make_certificate
from tests.support.conditions import WAIT_S, until
from tests.unit.raft.transport.harness import CLUSTER, CONFIG, connected, introduce
from wal import system

pytestmark = [pytest.mark.medium, pytest.mark.usefixtures("both_loops")]

LOGIN = {"login": ("node", "right"), "passwords": {"node": "right"}}
CALLER = {"chronik-cluster-id-bin": CLUSTER, "chronik-sender": "9", "chronik-target": "1", "chronik-incarnation": "1", "chronik-lane": "0"}
SIZES = (0, 1, 5, 1000, 16_379, 16_384, 65_535, 300_000, (1 << 20) - 5, 1 << 20, 3_000_000)


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return make_authority(tmp_path_factory.mktemp("tls"), plain=True)


def with_tls(authority, name="node", signer=None, **options):
    return with_files(*make_certificate(signer or authority, name, **options), authority)


def with_files(*files):
    current = NodeCertificates(TlsConfig(*map(str, files))).current
    return replace(CONFIG, channel_pem=current, server_pem=current)


async def started(make_node, *configs):
    nodes = [make_node(number, config=config) for number, config in enumerate(configs, 1)]
    for node in nodes:
        node.network.serve("echo", echo)
        node.recorder.echo = lambda peer, lane, data, node=node: node.network.send_answer(peer, lane, [data])
        await node.start()
    return nodes


async def echo(_sender, payload):
    return payload


async def check_echo(node, peer, sizes=SIZES):
    random = Random(1)
    messages = [b"\n"[:size] + random.randbytes(max(0, size - 1) // 2).ljust(size - 1) for size in random.sample(sizes, len(sizes))]
    node.recorder.answers.clear()
    for message in messages:
        assert node.network.send_request(peer, Lane.DATA, [message[:3], memoryview(message)[3:]])
    await until(lambda: len(node.recorder.answers) == len(messages), "all answers")
    assert [data for _, _, data in node.recorder.answers] == messages


def on_loop(node, outgoing):
    """Whether its control sessions in this direction run on the event loop."""
    registry = node.network._registry
    return {session.stream is not None for session in (registry.outgoing if outgoing else registry.incoming)[Lane.CONTROL].values()}


async def status_of(config, address, metadata):
    """How a call on the event loop is answered."""
    try:
        stream, _ = await LoopCalls(config).open(address, metadata.items())
    except grpc.aio.AioRpcError as error:
        return error.code().name
    stream.close()
    return "OK"


@pytest.mark.parametrize("other_on_loop", [True, False])
@pytest.mark.parametrize("kind", ["plain", "secured", "compressed", "on the way to TLS"])
async def test_either_end_can_be_grpcio(make_node, authority, caplog, kind, other_on_loop):
    first = second = replace(CONFIG, compresses=kind == "compressed")
    if kind == "secured":
        first = second = replace(with_tls(authority), **LOGIN)
    elif kind == "on the way to TLS":
        first = replace(with_tls(authority), accepts_plain=True)
        second = replace(first, channel_pem=None)
    one, two = await started(make_node, first, replace(second, stream_on_loop=other_on_loop))
    introduce(one, two)
    await connected(one, two)
    assert [on_loop(node, outgoing) for node in (one, two) for outgoing in (True, False)] == [{True}, *[{other_on_loop}] * 3]
    for node, peer in ((one, 2), (two, 1)):
        await check_echo(node, peer)
        assert await node.network.call(peer, "echo", b"x" * 5_000_000) == b"x" * 5_000_000
        assert node.recorder.lost(peer, True) == []
        assert (node.network.saved_bytes() > 0) == (kind == "compressed")
    assert [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING] == []


@pytest.mark.parametrize("has_room", [True, False])
async def test_nodes_with_tls_need_no_room_for_temporary_files(make_node, authority, caplog, monkeypatch, tmp_path, has_room):
    config = with_tls(authority)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path if has_room else tmp_path / "missing"))
    one, two = await started(make_node, config, config)
    introduce(one, two)
    await connected(one, two)
    registry = one.network._registry
    transports = [session.stream.transport for sessions in (registry.outgoing, registry.incoming) for session in sessions[Lane.DATA].values()]
    is_fast = has_room and aiofastnet.OPENSSL_DYN_LIBS is not None
    assert [isinstance(transport, aiofastnet.Transport) for transport in transports] == [is_fast, is_fast]
    await check_echo(one, 2)
    assert [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING] == []


async def test_the_largest_message_passes(make_node):
    one, two = await started(make_node, CONFIG, CONFIG)
    two.recorder.echo = None
    introduce(one, two)
    await connected(one, two)
    assert one.network.send_request(2, Lane.DATA, [bytes(MESSAGE_SIZE_MAX_BYTES)])
    await until(lambda: two.recorder.requests, "the message")
    assert len(two.recorder.requests[0][2]) == MESSAGE_SIZE_MAX_BYTES


# The gate


async def test_a_session_needs_a_fresh_proof_for_its_method(make_node):
    config = replace(CONFIG, **LOGIN)
    (node,) = await started(make_node, config)
    async with grpc.aio.insecure_channel(node.address) as channel:
        login = ChannelLogin(channel, config)
        right, for_another = dict(await login.metadata(EXCHANGE_METHOD)), dict(await login.metadata(CALL_METHOD))
    for proof in ({}, {KEY_PROOF: bytes(56) + b"node"}, {KEY_PROOF: "?"}, for_another):
        assert await status_of(config, node.address, CALLER | proof) == "UNAUTHENTICATED"
    assert node.recorder.events == []
    assert [await status_of(config, node.address, CALLER | right) for _ in range(2)] == ["OK", "UNAUTHENTICATED"]


async def test_a_session_needs_the_certificate_of_a_node(make_node, authority, tmp_path):
    def refusal(certificate):
        return "" if certificate == authority.with_name("node.pem").read_bytes() else "it is a client"

    own, client = with_tls(authority), with_tls(authority, "client")
    for needed, status in ((True, ["OK", "UNAUTHENTICATED"]), (False, ["UNAUTHENTICATED"] * 2)):
        (node,) = await started(make_node, replace(own, certificate_refusal=refusal, needs_certificates=needed))
        assert [await status_of(config, node.address, CALLER) for config in (own, client)] == status
    (node,) = await started(make_node, own)
    for config in (CONFIG, with_tls(authority, "stranger", make_authority(tmp_path, "other"))):
        with pytest.raises(NotGreetedError):
            await status_of(config, node.address, CALLER)
    assert node.recorder.events == []


@pytest.mark.parametrize("is_linux", [system.LINUX, False])
async def test_a_relayed_caller_is_logged_with_its_own_address(make_node, caplog, monkeypatch, is_linux):
    monkeypatch.setattr(system, "LINUX", is_linux)
    (node,) = await started(make_node, replace(CONFIG, **LOGIN))
    async with grpc.aio.insecure_channel(node.address) as channel:
        assert await channel.unary_unary(CALL_METHOD)(b"").code() is grpc.StatusCode.UNAUTHENTICATED
        (address,) = node.network._front.callers.values()
    assert address.startswith("127.0.0.1:") and f"has refused {address}: it did not log in" in caplog.text
    await until(lambda: not node.network._front.callers, "the end of the relay")


async def test_the_connection_serves_no_other_method(make_node, monkeypatch):
    (node,) = await started(make_node, CONFIG)
    monkeypatch.setattr(loop_calls, "request_headers", lambda address, tls, _, metadata: request_headers(address, tls, CALL_METHOD, metadata))
    assert await status_of(CONFIG, node.address, CALLER) == "UNIMPLEMENTED"


# Certificates


@pytest.mark.parametrize(
    ("server", "client", "cause"),
    [("expired", "good", "this node refuses its certificate"), ("misnamed", "good", "lacks the host"), ("good", "expired", "ends the TLS handshake")],
)
async def test_a_bad_certificate_is_explained_and_its_renewal_needs_no_restart(make_node, tmp_path, caplog, server, client, cause):
    authority = make_authority(tmp_path)

    def config_of(name, kind):
        files = make_certificate(authority, name, "DNS:elsewhere" if kind == "misnamed" else "IP:127.0.0.1")
        if kind == "expired":
            expire(authority, files[0])
        return with_files(*files, authority)

    one, two = await started(make_node, config_of("one", client), config_of("two", server))
    one.network.set_peers({2: two.address})
    await until(lambda: cause in one.network.why_refused(two.address), "the explanation")
    assert two.recorder.events == []
    if client == "expired":
        await until(lambda: "its certificate is not valid (certificate has expired)" in caplog.text, "the reason in the log of the port")
        assert "the Raft port has refused 127.0.0.1:" in caplog.text
    for name in ("one", "two"):
        make_certificate(authority, name)
    await until(lambda: one.recorder.opened(2, True) == 2, "both lanes")
    assert on_loop(one, True) == on_loop(two, False) == {True} and "only grpcio" not in caplog.text


async def test_the_host_need_not_be_verified(make_node, authority):
    config = replace(with_tls(authority, "elsewhere", hosts="DNS:elsewhere"), name_in_certificate=name_in, **LOGIN)
    one, two = await started(make_node, config, config)
    introduce(one, two)
    await connected(one, two)
    assert on_loop(one, True) == {True}


async def test_a_certificate_that_only_grpcio_accepts_goes_on_working(make_node, authority, caplog, monkeypatch):
    monkeypatch.setattr(client, "_LOOP_AGAIN_MS", 10)
    certificate, key = make_certificate(authority, "weak")
    signer = ("-CA", authority, "-CAkey", authority.with_suffix(".key"), "-extfile", key.with_suffix(".ext"))
    subprocess.run(
        ["openssl", "x509", "-req", "-sha1", "-in", key.with_suffix(".csr"), *signer, "-out", certificate], check=True, capture_output=True
    )
    one, two = await started(make_node, with_files(certificate, key, authority), with_tls(authority))
    introduce(one, two)
    await connected(one, two)
    await check_echo(one, 2)
    assert on_loop(one, True) == on_loop(two, True) == {False}
    await until(lambda: caplog.text.count("because only grpcio can connect") == 2, "the warnings")
    make_certificate(authority, "weak")
    await until(lambda: on_loop(one, True) == on_loop(two, True) == {True}, "the return to the event loop")
    assert caplog.text.count("because only grpcio can connect") == 2


@pytest.mark.parametrize("uses_tls", [False, True])
async def test_dropped_connections_leave_no_session_on_grpcio(make_node, authority, caplog, monkeypatch, uses_tls):
    drops, serve = [None] * 4, LoopCalls.serve  # two in a row for each lane

    async def drop_or_serve(*arguments):
        return drops.pop() if drops else await serve(*arguments)

    monkeypatch.setattr(LoopCalls, "serve", drop_or_serve)
    monkeypatch.setattr(client, "_LOOP_AGAIN_MS", 10)
    config = with_tls(authority) if uses_tls else CONFIG
    one, two = await started(make_node, config, config)
    one.network.set_peers({2: two.address})
    sessions = [one.network._registry.outgoing[lane] for lane in Lane]
    await until(lambda: all(2 in lane and lane[2].stream for lane in sessions), "both lanes on the event loop")
    await check_echo(one, 2, (10,))
    assert not drops and "only grpcio" not in caplog.text


async def test_an_intermediate_authority_is_enough_to_trust(make_node, authority):
    intermediate, _ = make_certificate(authority, "intermediate", "DNS:intermediate\nbasicConstraints=critical,CA:true")
    config = with_tls(intermediate, "below")
    one, two = await started(make_node, config, config)
    introduce(one, two)
    await connected(one, two)
    assert on_loop(one, True) == on_loop(two, False) == {True}


async def test_a_name_that_only_openssl_accepts_is_refused_as_for_calls(make_node, authority):
    """OpenSSL looks at the common name if the certificate lists only IP addresses."""
    one, two = await started(make_node, with_tls(authority), with_tls(authority, "localhost", hosts="IP:127.0.0.1"))
    address = f"localhost:{two.network.port}"
    one.network.set_peers({2: address})
    await until(lambda: one.network.why_refused(address) or two.recorder.events, "the answer")
    assert two.recorder.events == []


# Slow, silent and wrong peers


async def test_a_relay_ends_when_last_bytes_and_a_reset_arrive_together():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        caller = socket.create_connection(listener.getsockname())
        accepted, _ = listener.accept()
    inner, server = socket.socketpair()
    with caller, accepted, inner, server:
        accepted.setblocking(False)
        inner.setblocking(False)
        caller.sendall(b"last")
        caller.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        caller.close()
        await asyncio.wait_for(relay(accepted, inner), 10)


@pytest.mark.parametrize("uses_tls", [False, True])
async def test_a_peer_that_does_not_read_fills_the_queue_and_no_more(make_node, authority, uses_tls):
    config = with_tls(authority) if uses_tls else CONFIG
    (node,) = await started(make_node, replace(config, data_queue_bytes=4 << 20, keepalive_timeout_ms=60_000))
    stream, _ = await LoopCalls(config).open(node.address, CALLER.items())
    await until(lambda: node.recorder.opened(9, False), "the session")
    sent = 0
    for _ in range(100):
        while node.network.send_answer(9, Lane.DATA, [sent.to_bytes(100_000, "big")]):
            sent += 1
        await asyncio.sleep(0.001)
    assert sent < 400 and not node.network.ready(9, Lane.DATA, False)
    assert [int.from_bytes(await stream.read(), "big") for _ in range(sent)] == list(range(sent))
    assert node.network.ready(9, Lane.DATA, False)
    stream.close()


async def test_no_encrypted_message_waits_for_further_bytes_after_a_pause(make_node, authority):
    """A reader that is behind pauses its stream. No ping follows that would wake it."""
    config = replace(with_tls(authority), keepalive_time_ms=3_600_000, keepalive_timeout_ms=3_600_000)
    (node,) = await started(make_node, config)
    stream, _ = await LoopCalls(config).open(node.address, CALLER.items())
    await until(lambda: node.recorder.opened(9, False), "the session")
    for size in range(26_150, 26_350, 10):  # ten of them are about one read
        for _ in range(10):
            assert node.network.send_answer(9, Lane.DATA, [bytes(size)])
        async with asyncio.timeout(WAIT_S):
            assert [len(await stream.read()) for _ in range(10)] == [size] * 10
    stream.close()


async def test_large_messages_that_arrive_together_take_a_turn_each(make_node):
    (node,) = await started(make_node, CONFIG)
    stream, _ = await LoopCalls(CONFIG).open(node.address, CALLER.items())
    events, loop = [], asyncio.get_running_loop()
    node.recorder.echo = lambda *_: (events.append("message"), loop.call_soon(events.append, "turn"))
    for number in range(20):
        await stream.write(bytes([number]) * 20_000)
    await until(lambda: len(events) == 40, "all messages")
    assert events == ["message", "turn"] * 20
    assert [data[0] for _, _, data in node.recorder.requests] == list(range(20))
    stream.close()


async def test_a_long_turn_of_the_own_loop_is_no_dead_peer(make_node):
    config = replace(CONFIG, keepalive_time_ms=200, keepalive_timeout_ms=300)
    one, two = await started(make_node, config, config)
    introduce(one, two)
    await connected(one, two)
    time.sleep(1)  # the long turn
    await asyncio.sleep(0.6)
    await check_echo(one, 2, (10,))
    assert one.recorder.lost(2, True) == two.recorder.lost(1, True) == []


async def test_a_silent_caller_is_given_up(make_node, caplog):
    caplog.set_level(logging.DEBUG, "chronik_raft")
    (node,) = await started(make_node, replace(CONFIG, keepalive_time_ms=100, keepalive_timeout_ms=100))
    stream, _ = await LoopCalls(replace(CONFIG, keepalive_time_ms=10**6, keepalive_timeout_ms=10**6)).open(node.address, CALLER.items())
    stream.transport.pause_reading()
    await until(lambda: node.recorder.lost(9, False), "the loss")
    assert "no answer to pings within 200 ms" in caplog.text
    stream.close()


async def test_a_broken_rule_ends_the_session_and_both_ends_know_why(make_node, caplog):
    caplog.set_level(logging.DEBUG, "chronik_raft")
    (node,) = await started(make_node, CONFIG)
    stream, _ = await LoopCalls(CONFIG).open(node.address, CALLER.items())
    stream.transport.write(http2.frame(http2.DATA, 0, 1, http2.message_prefix(MESSAGE_SIZE_MAX_BYTES + 1)))
    with pytest.raises(grpc.aio.AioRpcError, match=f"the limit is {MESSAGE_SIZE_MAX_BYTES}"):
        await stream.read()
    await until(lambda: f"the limit is {MESSAGE_SIZE_MAX_BYTES}" in caplog.text, "the reason in the log")
    stream.close()


async def test_answers_to_pings_do_not_pile_up():
    ours, theirs = socket.socketpair()
    stream = Stream(CONFIG, True, memoryview(bytearray(1000)))
    with theirs:
        await asyncio.get_running_loop().connect_accepted_socket(lambda: stream, ours)
        stream.pause_writing()
        theirs.setblocking(False)
        await asyncio.get_running_loop().sock_sendall(theirs, http2.SERVER_OPENING + http2.KEEPALIVE * 20_000)
        with pytest.raises(grpc.aio.AioRpcError, match="does not read them"):
            await stream.headers()
        stream.close()


async def test_connections_are_limited_and_those_that_begin_no_call_are_closed(make_node, monkeypatch):
    (node,) = await started(make_node, replace(CONFIG, connections_max=3))
    for module in (front, loop_calls):
        monkeypatch.setattr(module, "HANDSHAKE_TIMEOUT_MS", 1000)
    connections = [await asyncio.open_connection("127.0.0.1", node.network.port) for _ in range(4)]
    for (_, writer), first in zip(connections, (b"", http2.PREFACE[:9], http2.CALLER_OPENING), strict=False):
        writer.write(first)
    assert await connections[3][0].read() == b""
    assert len(node.network._front._connections) == 3
    await until(lambda: not node.network._front._connections, "the end of the connections")
    assert await status_of(CONFIG, node.address, CALLER) == "OK"
    for _, writer in connections:
        writer.close()


async def test_another_kind_of_server_is_explained(make_node):
    def answer(_reader, writer):
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        writer.close()

    (node,) = await started(make_node, CONFIG)
    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        node.network.set_peers({2: address})
        await until(lambda: node.network._registry.failures.get(address, "").startswith("UNAVAILABLE: failed to connect"), "grpcio's reason")
        node.network.set_peers({})
    assert node.recorder.events == []


async def test_a_burst_of_calls_fetches_the_certificate_once(make_node, authority):
    fetched = []

    def name_of(certificate):
        fetched.append(certificate)
        return name_in(certificate)

    config = replace(with_tls(authority), name_in_certificate=name_of, connect_timeout_ms=60_000)
    one, two = await started(make_node, config, config)
    assert await asyncio.gather(*(one.network.call(two.address, "echo", b"x", 60_000) for _ in range(200))) == [b"x"] * 200
    assert len(fetched) == 1


async def test_calls_that_get_no_certificate_fail_as_not_executed(make_node, authority):
    (one,) = await started(make_node, replace(with_tls(authority), name_in_certificate=name_in, connect_timeout_ms=50))
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        errors = await asyncio.gather(*(one.network.call(address, "echo", b"") for _ in range(20)), return_exceptions=True)
    assert {(type(error), error.unknown) for error in errors} == {(UnreachableError, False)}
