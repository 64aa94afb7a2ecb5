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


async def test_large_requests_take_turns_while_memory_is_short():
    memory = SimpleNamespace(spare_bytes=lambda: 0)
    requests = LargeRequests(memory)
    large = {"headers": [(b"content-length", b"1000000")]}

    async def run(scope):
        async with requests.turn(scope):
            pass

    async with requests.turn(large):
        second = asyncio.ensure_future(run(large))
        await run({"headers": [(b"content-length", b"1000")]})
        await asyncio.sleep(0.1)
        assert not second.done()
    await second
    memory.spare_bytes = lambda: 24_000_000
    async with requests.turn(large):
        await run(large)
