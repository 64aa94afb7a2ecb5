"""A producer sends over TLS and closes without waiting for responses. The sockets are real."""

import asyncio
import random
import socket
import ssl
import struct
from contextlib import suppress

import pytest

from broker.network.leftover import LeftoverTransport
from broker.network.request import NEVER_FLEXIBLE, Route
from tests.support.conditions import until
from tests.support.loops import new_uvloop
from tests.unit.network.encrypted import started
from wal.system import tls_context

pytestmark = pytest.mark.usefixtures("carrier")


def send_and_leave(port, authority, bodies, ending):
    with tls_context(ca_file=str(authority)).wrap_socket(socket.create_connection(("127.0.0.1", port)), server_hostname="127.0.0.1") as client:
        client.sendall(struct.pack(">ihhih", 10, 3, 0, 0, -1))
        assert client.recv(100)  # Unread session tickets would turn the end into a reset.
        client.sendall(b"".join(struct.pack(">ihhih", 10 + len(body), 0, 0, 0, -1) + body for body in bodies))
        if ending == "close_notify":
            client.setblocking(False)
            with suppress(ssl.SSLWantReadError):
                client.unwrap()


async def listening(folder, take):
    authority, listener = await started(folder)
    produce = Route(0, "Produce", (0, 3), NEVER_FLEXIBLE, take, pipelined=True, administrative=False, request_bytes_max=1 << 30)
    listener.dispatch.__self__.register([produce, Route(3, "Metadata", (0, 3), NEVER_FLEXIBLE, lambda request: request.reply(b"x"))])
    return authority, listener


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["close", "close_notify"])
def test_all_requests_are_handled_whenever_reading_pauses(tmp_path, ending):
    async def run():
        rng, taken = random.Random(1), []

        def take(request):
            taken.append(bytes(request.buffer[request.position :]))
            request.reply_nothing()
            if len(taken) == 1 or rng.random() < 0.01:
                listener.pressure.set(True)
                asyncio.get_running_loop().call_later(0.01, listener.pressure.set, False)

        authority, listener = await listening(tmp_path, take)
        for count, size in [(3, 100), (3000, 200), (20, 100_000), (1, 900_000), (2, 4_000_000)]:
            bodies = [rng.randbytes(rng.randrange(size // 2, size)) for _ in range(count)]
            await asyncio.to_thread(send_and_leave, listener.port, authority, bodies, ending)
            await until(lambda: not listener.connections, "the end of the connection")
            assert list(map(hash, taken)) == list(map(hash, bodies))
            assert listener.memory.used_bytes == listener.stats.requests_in_flight == 0
            taken.clear()
        await listener.stop(0)

    asyncio.run(run(), loop_factory=new_uvloop)


def test_no_request_waits_for_further_bytes_after_a_pause(tmp_path):
    """Bursts end with a small request behind large ones, at which reading may pause."""

    async def run():
        rng, taken, sent = random.Random(2), [], []

        def take(request):
            taken.append(hash(bytes(request.buffer[request.position :])))
            request.reply_nothing()
            if rng.random() < 0.5:
                listener.pressure.set(True)
                asyncio.get_running_loop().call_later(0.001, listener.pressure.set, False)

        authority, listener = await listening(tmp_path, take)
        _, writer = await asyncio.open_connection("127.0.0.1", listener.port, ssl=tls_context(ca_file=str(authority)))
        for _ in range(40):
            bodies = [rng.randbytes(rng.choice((10, 20_000, 70_000, 300_000))) for _ in range(rng.randint(1, 5))] + [b"last"]
            sent.extend(map(hash, bodies))
            writer.write(b"".join(struct.pack(">ihhih", 10 + len(body), 0, 0, 0, -1) + body for body in bodies))
            await until(lambda: len(taken) == len(sent), "the last request")
        assert taken == sent
        writer.close()
        await listener.stop(0)

    asyncio.run(run(), loop_factory=new_uvloop)


def test_a_node_stops_although_leftover_requests_wait(tmp_path):
    async def run():
        taken = []
        authority, listener = await listening(tmp_path, taken.append)
        listener.pressure.set(True)
        await asyncio.to_thread(send_and_leave, listener.port, authority, [b"x"] * 10, "close")
        (connection,) = listener.connections
        await until(lambda: isinstance(connection._transport, LeftoverTransport), "the end of the socket")
        await listener.stop(60_000)
        assert connection.closed and not taken

    asyncio.run(run(), loop_factory=new_uvloop)


@pytest.mark.parametrize("is_whole", [True, False], ids=["acks=0", "half a request"])
async def test_a_reset_behind_bytes_that_need_no_response_ends_the_connection(tmp_path, is_whole):
    authority, listener = await listening(tmp_path, lambda request: request.reply_nothing())
    plain = socket.create_connection(("127.0.0.1", listener.port))
    client = await asyncio.to_thread(tls_context(ca_file=str(authority)).wrap_socket, plain, server_hostname="127.0.0.1")
    await until(lambda: listener.connections, "the connection")
    listener.sweep()
    await asyncio.sleep(0)
    assert listener.connections

    request = struct.pack(">ihhih", 10, 0, 0, 0, -1)
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.sendall(request if is_whole else request[:8])
    client.close()  # The loop has had no turn since the bytes arrived.

    def is_gone():
        listener.sweep()
        return not listener.connections

    await asyncio.sleep(0.01)  # It reads them before the sweep.
    await until(is_gone, "the end of the connection")
    assert listener.stats.connections_closed_slow == listener.stats.connections_closed_idle == 0
    await listener.stop(0)
