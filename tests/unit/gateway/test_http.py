"""Connections that the node passes to the gateway."""

import asyncio
import socket
from types import SimpleNamespace

from starlette.requests import Request
from starlette.responses import Response

from admin_api import connections
from gateway.http import HttpServer, LargeRequests


async def count_bytes(scope, receive, send):
    await Response(str(len(await Request(scope, receive).body())))(scope, receive, send)


async def connect():
    with socket.create_server(("127.0.0.1", 0)) as port:
        streams = await asyncio.open_connection(*port.getsockname())
        await HttpServer(lambda: count_bytes).open(port.accept()[0], {})
    return streams


async def test_a_request_may_be_larger_than_on_the_admin_port():
    reader, writer = await connect()
    writer.write(b"POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 5000000\r\n\r\n" + bytes(5_000_000))
    assert (await reader.read()).endswith(b"\r\n\r\n5000000")
    writer.close()


async def test_a_connection_without_a_request_is_closed(monkeypatch):
    monkeypatch.setattr(connections, "IDLE_SECONDS", 0.01)
    reader, writer = await connect()
    assert await reader.read() == b""
    writer.close()


class Upload:
    """A request whose body arrives with `arrived`, and which is answered with `finish`."""

    def __init__(self, requests, size_bytes, arrived=True):
        self.arrived, self.read, self.finish = asyncio.Event(), asyncio.Event(), asyncio.Event()
        if arrived:
            self.arrived.set()
        scope = {"headers": [(b"content-length", b"%d" % size_bytes)]}
        self.task = asyncio.ensure_future(requests.serve(self.app, scope, self.receive, None))

    async def receive(self):
        await self.arrived.wait()
        return {"type": "http.request"}

    async def app(self, scope, receive, send):
        await receive()
        self.read.set()
        await self.finish.wait()

    async def runs(self):
        await asyncio.wait_for(self.read.wait(), 30)

    async def waits(self):
        await asyncio.sleep(0.15)
        assert not self.read.is_set()

    async def end(self):
        self.finish.set()
        await asyncio.wait_for(self.task, 30)


async def test_large_requests_take_turns_in_order_while_memory_is_short():
    requests = LargeRequests(SimpleNamespace(spare_bytes=lambda: 24_000_000))
    first, second, largest, later, small = (Upload(requests, size) for size in (1_000_000, 1_000_000, 9_000_000, 100_000, 1000))
    await second.runs()
    await small.end()
    await first.end()
    await later.waits()
    await largest.waits()
    await second.end()
    await largest.runs()
    await later.waits()
    await largest.end()
    await later.end()


async def test_a_slow_upload_lets_others_pass_and_gets_a_turn_when_it_is_complete(monkeypatch):
    monkeypatch.setattr("gateway.http.UPLOAD_S", 0.01)
    requests = LargeRequests(SimpleNamespace(spare_bytes=lambda: 0))
    slow, other = Upload(requests, 1_000_000, arrived=False), Upload(requests, 1_000_000)
    await other.runs()
    slow.arrived.set()
    await slow.waits()
    await other.end()
    await slow.end()
