"""Health probes in the forms that kubelets and load balancers send, also on a crowded port."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from admin_api.app import create_app
from admin_api.connections import CONNECTIONS_MAX
from admin_api.server import serve_app
from broker.config import AdminConfig
from tests.support.conditions import until

KUBELET = "GET {} HTTP/1.1\r\nHost: 10.1.2.3:8080\r\nUser-Agent: kube-probe/1.33\r\nAccept: */*\r\nConnection: close\r\n\r\n"
PROBES = {
    "kubelet": KUBELET,
    "HAProxy": "OPTIONS {} HTTP/1.0\r\n\r\n",
    "keepalived": "GET {} HTTP/1.0\r\n\r\n",
    "wget --spider": "HEAD {} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n",
    "Envoy": "GET {} HTTP/1.1\r\nhost: outbound|8080||chronik\r\nx-forwarded-proto: http\r\nconnection: close\r\n\r\n",
    "Java": "GET {} HTTP/1.1\r\nHost: a\r\nConnection: Upgrade, HTTP2-Settings, close\r\nUpgrade: h2c\r\nHTTP2-Settings: AAEAAEAA\r\n\r\n",
    "a shell": "GET {} HTTP/1.0\n\n",
}


@pytest.fixture
async def port():
    view = Mock(ready=lambda exclude: (200 if "disk_full" in exclude else 503, {}), startup=lambda: (200, {}), health=lambda: (503, {}))
    writers, waiting, done = [], [], asyncio.Event()

    async def groups():
        waiting.append(1)
        await done.wait()
        return []

    async def send(text):
        reader, writer = await asyncio.open_connection("127.0.0.1", handle.port)
        writers.append(writer)
        writer.write(text.encode())
        return reader

    async def ask(text, half_close=False):
        reader = await send(text)
        if half_close:
            writers[-1].write_eof()
        head, _, body = (await reader.read()).partition(b"\r\n\r\n")
        assert bool(body) != text.startswith("HEAD"), text
        return int(head.split()[1])

    app = create_app(view, Mock(), Mock(), Mock(groups=groups), AdminConfig(token="secret"))
    handle = await serve_app(lambda: (app, None), "127.0.0.1", 0)
    yield SimpleNamespace(send=send, ask=ask, waiting=waiting, done=done)
    done.set()
    for writer in writers:
        writer.close()
    await handle.stop()


async def test_every_form_of_probe_gets_the_true_status(port):
    expected = {"/health": 503, "/health/live": 200, "/health/startup": 200, "/health/ready": 503, "/health/ready?exclude=a,disk_full": 200}
    for name, form in PROBES.items():
        assert {path: await port.ask(form.format(path), name == "a shell") for path in expected} == expected, name


@pytest.mark.slow
@pytest.mark.parametrize("sent", ["", "GET /metr", "GET /health HTTP/1.1\r\nHost: a\r\n\r\n"])
async def test_idle_connections_make_room(port, sent):
    for _ in range(CONNECTIONS_MAX + 10):
        reader = await port.send(sent)
        if sent.endswith("\n"):
            await reader.readline()
    assert await port.ask(KUBELET.format("/health/live")) == 200


@pytest.mark.slow
async def test_slow_requests_neither_keep_probes_out_nor_lose_their_connections(port):
    slow = [await port.send(KUBELET.format("/admin/groups")) for _ in range(CONNECTIONS_MAX // 2)]
    await until(lambda: len(port.waiting) == len(slow))
    for _ in range(CONNECTIONS_MAX):
        await port.send("")
    assert [await port.ask(KUBELET.format(path)) for path in ("/admin/groups", "/health/live")] == [503, 200]
    port.done.set()
    assert {await reader.readline() for reader in slow} == {b"HTTP/1.1 200 OK\r\n"}
    assert await port.ask(KUBELET.format("/admin/groups")) == 200
