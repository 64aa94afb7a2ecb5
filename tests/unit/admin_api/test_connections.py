"""What the connections assume of uvicorn."""

import asyncio
import gc
import weakref
from types import SimpleNamespace

from starlette.requests import Request
from starlette.responses import StreamingResponse

from admin_api import connections
from admin_api.server import serve_app
from tests.support.conditions import until


async def test_websockets_are_passed_on_with_their_request_and_do_not_count(monkeypatch):
    taken = []

    def take(scope, head, transport):
        taken.append(Request(scope))
        transport.write(head)
        transport.close()

    monkeypatch.setattr(connections, "CONNECTIONS_MAX", 1)
    handle = await serve_app(lambda: (None, SimpleNamespace(take=take, stop=lambda: asyncio.sleep(0))), "127.0.0.1", 0)
    head = b"GET /li%76e?a=b HTTP/1.1\r\nHost:a\r\nConnection: upgrade\r\nUpgrade: websocket\r\nEmpty:\r\nOrigin:  x: y\r\n\r\n"
    for _ in range(3):
        reader, writer = await asyncio.open_connection("127.0.0.1", handle.port)
        writer.write(head)
        assert (await reader.read()).startswith(b"GET /li%76e?a=b HTTP/1.1\r\n")
        request = taken.pop()
        assert (str(request.url), request.headers["origin"], request.headers["empty"]) == ("http://a/live", "x: y", "")
        assert (request.client, request.scope["server"]) == (writer.get_extra_info("sockname"), writer.get_extra_info("peername"))
        writer.close()
    await handle.stop()


async def test_a_websocket_leaves_nothing_to_the_garbage_collector(monkeypatch):
    seen = []
    monkeypatch.setattr(connections, "IDLE_SECONDS", 0)
    monkeypatch.setattr(connections.Connection, "_check", lambda connection, _: seen.append(weakref.ref(connection)))
    live = SimpleNamespace(take=lambda scope, head, transport: transport.close(), stop=lambda: asyncio.sleep(0))
    handle = await serve_app(lambda: (None, live), "127.0.0.1", 0)
    gc.disable()
    try:
        _, writer = await asyncio.open_connection("127.0.0.1", handle.port)
        writer.write(b"GET /live HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
        await until(lambda: seen and seen[0]() is None)
        writer.close()
    finally:
        gc.enable()
        await handle.stop()


async def test_a_client_that_does_not_read_holds_up_its_response_and_is_closed(monkeypatch):
    sent, ended = [], []

    async def parts():
        for number in range(200):
            sent.append(number)
            yield bytes(1 << 20)
            await asyncio.sleep(0)

    async def app(scope, receive, send):
        await StreamingResponse(parts())(scope, receive, send)
        ended.append(len(sent))

    handle = await serve_app(lambda: (app, None), "127.0.0.1", 0)
    checks, check = [], connections.Connection._check
    monkeypatch.setattr(connections, "IDLE_SECONDS", 0)
    monkeypatch.setattr(connections.Connection, "_check", lambda connection, _: checks.append(connection))
    _, writer = await asyncio.open_connection("127.0.0.1", handle.port)
    writer.write(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
    await until(lambda: sent and checks)
    for _ in range(1000):
        await asyncio.sleep(0)
    check(checks[0], 0)
    await until(lambda: ended)
    assert ended[0] < 100
    writer.close()
    await handle.stop()
