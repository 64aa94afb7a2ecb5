"""Connections that the node passes to the gateway."""

import asyncio
import socket

from starlette.requests import Request
from starlette.responses import Response

from admin_api import connections
from gateway.http import HttpServer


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
