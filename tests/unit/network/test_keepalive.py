"""A connection ends when its client's machine is lost, but not when the client is silent or reads nothing."""

import asyncio
import ctypes
import socket
import struct
import sys

import pytest

from broker.network import keepalive
from tests.support.conditions import until
from tests.unit.network.test_listener import node  # noqa: F401

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells which packets are unanswered")
SO_ATTACH_FILTER = 26
BPF_RETURN = 0x06


def lose_machine(client):
    """Let the kernel drop each packet for this socket, without an answer."""
    drop = ctypes.create_string_buffer(struct.pack("HBBI", BPF_RETURN, 0, 0, 0))
    client.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(drop)))


async def connect(listener, client, *limits_ms):
    before = set(listener.connections)
    client.connect(("127.0.0.1", listener.port))
    await until(lambda: listener.connections - before)
    (connection,) = listener.connections - before
    for limit_ms in limits_ms:
        connection.close_if_unreachable(limit_ms)
    return connection


@pytest.mark.parametrize("unread_bytes", [0, 100, 20_000_000], ids=["idle", "a response", "a full window"])
async def test_only_the_connection_of_a_lost_machine_ends(node, monkeypatch, unread_bytes):  # noqa: F811
    monkeypatch.setattr(keepalive, "PROBE_S", 1)
    listener = node.listener
    with socket.socket() as silent_client, socket.socket() as patient_client, socket.socket() as lost_client:
        silent = await connect(listener, silent_client, 1)
        patient = await connect(listener, patient_client, 3_600_000, 1)
        lost = await connect(listener, lost_client, 1_500)
        lose_machine(patient_client)
        lose_machine(lost_client)
        for connection in (silent, patient, lost):
            connection._transport.write(bytes(unread_bytes))
        await until(lambda: listener.sweep() or lost.closed)
        await asyncio.sleep(0)
        assert listener.connections == {silent, patient}
        for connection in (silent, patient):
            connection.abort("the test has ended")
