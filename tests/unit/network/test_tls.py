"""Handshakes of TLS on real sockets."""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
import struct
from collections import Counter
from pathlib import Path

import aiofastnet
import pytest

from broker.io.clock import LoopClock
from broker.io.watchdog import LoopWatchdog
from broker.network import handshake_queue, tls
from tests.support.conditions import WAIT_S, until
from tests.unit.network.encrypted import first_message, started
from wal.system import tls_context

pytestmark = pytest.mark.usefixtures("carrier")


async def test_hanging_handshakes_keep_no_client_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tls, "WAITING_MAX", 2)
    monkeypatch.setattr(tls, "HANDSHAKE_S", 1000.0)  # none ends because of its age
    authority, listener = await started(tmp_path)
    stats = listener.stats
    hanging = [socket.create_connection(("127.0.0.1", listener.port)) for _ in range(4)]
    await until(lambda: stats.connections_refused == 2, "the end of the oldest handshakes")
    _, writer = await asyncio.open_connection("127.0.0.1", listener.port, ssl=tls_context(ca_file=str(authority)))
    await until(lambda: stats.connections == 1, "the connection")
    assert hanging[0].recv(1) == b"", "the oldest is closed"
    writer.close()
    for one in hanging:
        one.close()
    await listener.stop(0)


class SlowClient:
    """Has sent its first message, and finishes its handshake when the test says so."""

    def __init__(self, port, authority):
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setblocking(False)
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = tls_context(ca_file=str(authority)).wrap_bio(self._incoming, self._outgoing, server_hostname="localhost")
        assert not self._has_answer()
        self.send()

    def _has_answer(self):
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        return True

    async def read_answer(self):
        async with asyncio.timeout(WAIT_S):
            while not self._has_answer():
                data = await asyncio.get_running_loop().sock_recv(self.socket, 1 << 16)
                assert data, "the node has closed the connection"
                self._incoming.write(data)

    def send(self):
        self.socket.sendall(self._outgoing.read())


async def test_a_crowd_does_not_displace_a_client_that_has_got_its_answer(tmp_path, monkeypatch):
    monkeypatch.setattr(tls, "WAITING_MAX", 2)
    monkeypatch.setattr(tls, "HANDSHAKE_S", 1000.0)
    monkeypatch.setattr(handshake_queue, "STALLED_S", 1000.0)
    authority, listener = await started(tmp_path)
    first = SlowClient(listener.port, authority)
    await first.read_answer()
    crowd = [SlowClient(listener.port, authority) for _ in range(6)]
    await until(lambda: listener.stats.connections_refused == 4, "the end of those that have waited longest")
    first.send()
    await until(lambda: listener.stats.connections == 1, "the first connection")
    await crowd[-1].read_answer()
    for one in (first, *crowd):
        one.socket.close()
    await listener.stop(0)


async def test_clients_that_stall_after_their_answer_keep_no_client_out(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(tls, "HANDSHAKE_S", 1000.0)
    monkeypatch.setattr(handshake_queue, "ANSWERED_MAX", 1)
    monkeypatch.setattr(handshake_queue, "STALLED_S", 0.05)
    authority, listener = await started(tmp_path)
    stalling = SlowClient(listener.port, authority)
    await stalling.read_answer()
    _, writer = await asyncio.open_connection("127.0.0.1", listener.port, ssl=tls_context(ca_file=str(authority)))
    await until(lambda: listener.stats.connections == 1, "the connection")
    assert "others needed its place" in caplog.text
    writer.close()
    stalling.socket.close()
    await listener.stop(0)


@pytest.mark.parametrize("turns", range(4))
async def test_a_handshake_that_is_dropped_as_it_ends_silences_no_later_client(tmp_path, turns):
    authority, listener = await started(tmp_path)
    dropped = SlowClient(listener.port, authority)
    await dropped.read_answer()
    dropped.send()
    for _ in range(turns):
        await asyncio.sleep(0)
    listener._handshakes.stop()
    await until(lambda: listener._handshakes.count == 0, "the end of the handshake")
    before = listener.stats.connections_opened
    later = [SlowClient(listener.port, authority) for _ in range(4)]  # one of them gets its descriptor
    for one in later:
        await one.read_answer()
        one.send()
    await until(lambda: listener.stats.connections_opened == before + len(later), "the later connections")
    for one in (dropped, *later):
        one.socket.close()
    await listener.stop(0)


async def test_a_refused_client_gets_an_alert(tmp_path: Path) -> None:
    authority, listener = await started(tmp_path)
    (certificates,) = listener._certificates.values()
    certificates.context.verify_mode = ssl.CERT_REQUIRED
    reader, writer = await asyncio.open_connection("127.0.0.1", listener.port, ssl=tls_context(ca_file=str(authority)))
    with pytest.raises(ssl.SSLError, match="CERTIFICATE_REQUIRED"):
        await reader.read(1)
    writer.close()
    await listener.stop(0)


async def test_a_client_with_too_old_a_version_gets_an_alert(tmp_path, caplog):
    authority, listener = await started(tmp_path)
    (certificates,) = listener._certificates.values()
    certificates.context.minimum_version = ssl.TLSVersion.TLSv1_3
    old = tls_context(ca_file=str(authority))
    old.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises(ssl.SSLError, match="ALERT_PROTOCOL_VERSION"):
        await asyncio.open_connection("127.0.0.1", listener.port, ssl=old)
    await until(lambda: "the TLS handshake failed: UNSUPPORTED_PROTOCOL" in caplog.text, "the reason in the log")
    await listener.stop(0)


async def test_the_library_carries_clients_that_need_no_certificate(tmp_path, carrier):
    authority, listener = await started(tmp_path)
    _, writer = await asyncio.open_connection("127.0.0.1", listener.port, ssl=tls_context(ca_file=str(authority)))
    await until(lambda: listener.connections, "the connection")
    (connection,) = listener.connections
    assert isinstance(connection._transport, aiofastnet.Transport) == (carrier == "aiofastnet")
    assert connection.certificate() is None
    writer.close()
    await listener.stop(0)


async def test_a_client_that_leaves_in_its_handshake_is_no_error_of_the_node(tmp_path, caplog):
    _, listener = await started(tmp_path)
    loop = asyncio.get_running_loop()
    watchdog = LoopWatchdog(LoopClock(loop), lambda: "")
    watchdog.start(loop)
    reader, writer = await asyncio.open_connection("127.0.0.1", listener.port)
    writer.write(first_message())
    writer.write_eof()
    assert await reader.read()
    await until(lambda: "the TLS handshake failed: ConnectionResetError" in caplog.text, "the reason in the log")
    assert [record for record in caplog.records if record.levelno >= logging.ERROR] == []
    writer.close()
    watchdog.stop()
    await listener.stop(0)


@pytest.mark.slow
async def test_many_handshakes_at_once_do_not_hold_the_loop(tmp_path: Path) -> None:
    """Each takes some milliseconds, so they are spread over many turns of the event loop."""
    _, listener = await started(tmp_path)
    turn, handled = 0, Counter[int]()
    (certificates,) = listener._certificates.values()
    certificates.context.sni_callback = lambda *_: handled.update([turn])  # called for each first message
    clients = [socket.create_connection(("127.0.0.1", listener.port)) for _ in range(20)]
    message = first_message()
    for client in clients:
        client.sendall(message[:50])
    for _ in range(100):
        await asyncio.sleep(0)
    for client in clients:
        client.sendall(message[50:])
    while handled.total() < len(clients):
        turn += 1
        await asyncio.sleep(0)
    assert max(handled.values()) <= 3
    for client in clients:
        client.close()
    await listener.stop(0)


async def test_a_first_message_in_several_records_is_refused(tmp_path: Path) -> None:
    _, listener = await started(tmp_path)
    message = first_message()
    with socket.create_connection(("127.0.0.1", listener.port)) as client:
        client.sendall(message[:3] + (20).to_bytes(2, "big") + message[5:25])
        await until(lambda: listener.stats.connections_refused == 1, "the end of the connection")
    await listener.stop(0)


async def test_tcp_probes_are_no_failed_handshakes(tmp_path, caplog):
    authority, listener = await started(tmp_path)
    for resets in (0, 1):
        with socket.create_connection(("127.0.0.1", listener.port)) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))
    _, writer = await asyncio.open_connection("127.0.0.1", listener.port, ssl=tls_context(ca_file=str(authority)))
    await until(lambda: listener.stats.connections == 1, "the connection after them")
    assert listener.stats.connections_refused == 0 and "handshake" not in caplog.text
    writer.close()
    await listener.stop(0)
