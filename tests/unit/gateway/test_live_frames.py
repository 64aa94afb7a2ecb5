"""The gateway process limits what a client of the live feed may send."""

import asyncio
from unittest.mock import Mock

import pytest
from uvicorn.config import Config
from uvicorn.server import ServerState

from gateway.live.server import Connection


@pytest.mark.slow
@pytest.mark.parametrize("first_byte", [b"\x89", b"\x00"], ids=["pings whose answers are not read", "empty fragments"])
async def test_endless_frames_end_the_connection(first_byte: bytes) -> None:
    connection = Connection(Config(lambda _scope, _receive, _send: asyncio.sleep(0), interface="asgi3", log_config=None), ServerState(), {})
    connection.connection_made(transport := Mock(get_extra_info=lambda _: None))
    head = b"GET /live HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    connection.data_received(head + b"Sec-WebSocket-Key: " + b"A" * 22 + b"==\r\n\r\n")
    await connection.send({"type": "websocket.accept"})
    connection.pause_writing()
    empty = b"\x80\0\0\0\0"
    connection.data_received(b"\x01" + empty + (first_byte + empty) * 100)
    assert not transport.abort.called
    connection.data_received((first_byte + empty) * 5000)
    assert transport.abort.called
    connection.connection_lost(None)
