"""The process of the live feed takes connections from its node."""

import asyncio
import socket

import pytest

from cli.live.process import Server
from tests.conditions import until


async def test_all_waiting_connections_are_taken_in_one_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    taken: list[None] = []

    async def close(_server: Server, connection: socket.socket, _handover: object) -> None:
        taken.append(connection.close())

    monkeypatch.setattr(Server, "_open", close)
    node, own = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with node, own, socket.socket() as client:
        for _ in range(8):
            socket.send_fds(node, [b"{}"], [client.fileno()])
        Server(own)
        await until(lambda: taken)
        asyncio.get_running_loop().remove_reader(own)
    assert len(taken) == 8
