"""Access to a secured node, and the local token."""

import asyncio
import os
from unittest.mock import Mock

import httpx
import pytest

from admin_api.local_token import FILE, HEADER, LocalToken, proof_for
from admin_api.registry import serve_rest_proxy
from admin_api.server import serve
from broker.config import AdminConfig
from cli.ctl.admin import Admin
from tests.unit.admin_api.fakes import LOCAL, REMOTE, FakeDiagnostics, FakeOperations, FakeTasks, FakeView, client_of

CHANGE = "/admin/cluster/transfer-leader"
NODE = ("127.0.0.1", 8080)


def view_of(restricted):
    view = FakeView()
    view.restricted = restricted
    return view


@pytest.mark.parametrize(
    ("restricted", "config", "peer", "change", "log"),
    [
        (False, {}, LOCAL, 200, 200),
        (False, {}, REMOTE, 401, 200),
        (False, {"token": "secret"}, LOCAL, 401, 401),
        (True, {}, LOCAL, 401, 401),
        (None, {}, LOCAL, 503, 200),
        (None, {"token": "secret"}, LOCAL, 401, 401),
        (True, {"token": "secret", "trust_loopback": True}, LOCAL, 200, 200),
        (True, {"trust_loopback": True}, REMOTE, 401, 401),
        (True, {"authentication": False}, REMOTE, 200, 200),
    ],
)
async def test_what_a_client_without_a_token_may_do(restricted, config, peer, change, log):
    async with client_of(view_of(restricted), peer=peer, **config) as client:
        assert (await client.post(CHANGE, json={"target_node_id": 2})).status_code == change
        for path in ("/admin/log", "/admin/%6Cog", "/admin/diagnostics"):
            assert (await client.get(path)).status_code == log, path
            assert (await client.head(path)).status_code in ((200, 405) if log == 200 else (log,)), path  # newer versions of FastAPI serve it
        assert (await client.get("/admin/log%0A")).status_code in (log, 404)  # older versions of Starlette ignore the newline
        for path in ("/health", "/metrics", "/admin/log-level"):
            assert (await client.get(path)).status_code == 200


@pytest.mark.parametrize(
    ("config", "peer", "token", "allowed"),
    [
        ({}, LOCAL, None, True),
        ({}, REMOTE, None, False),
        ({"token": "secret"}, LOCAL, None, False),  # it may be a reverse proxy
        ({"token": "secret"}, REMOTE, "secret", True),
        ({"token": "secret", "trust_loopback": True}, LOCAL, None, True),
    ],
)
async def test_the_rest_proxy_has_the_operators_of_the_admin_port(config, peer, token, allowed):
    gateway = Mock(answers={})
    serve_rest_proxy(gateway, Mock(), view_of(False), AdminConfig("127.0.0.1", 0, **config))
    request = {"client": peer, "server": NODE, "scheme": "http", "method": "DELETE", "path": "/v3/clusters/one/topics/orders"}
    headers = [["host", "localhost"], *([["authorization", f"Bearer {token}"]] if token else [])]
    assert await gateway.answers["is_operator"](request, headers, "") is allowed


@pytest.mark.parametrize("padding", [0, 900_000])
async def test_the_command_line_finds_the_local_token_and_changes_once(tmp_path, padding):
    directory, operations = tmp_path / "däta 100%", FakeOperations()
    directory.mkdir()
    handle = await serve(view_of(True), operations, FakeTasks(), FakeDiagnostics(), AdminConfig("127.0.0.1", 0), directory)
    try:
        admin, body = Admin(f"127.0.0.1:{handle.port}", 60), {"target_node_id": 2, **({"topic": "t" * padding} if padding else {})}
        reply = await asyncio.to_thread(admin.ask, CHANGE, body)
        assert (reply.status, len(operations.asked)) == ((422, 0) if padding else (200, 1)), "a large body gets past the guard, too"
        assert (directory / FILE).stat().st_mode & 0o777 == 0o600
        header = dict([(directory / FILE).read_text().strip().split(": ")])
        async with httpx.AsyncClient(trust_env=False) as client:
            assert (await client.get(f"http://127.0.0.1:{handle.port}/admin/log", headers=header)).status_code == 200
        (directory / FILE).unlink()
        reply = await asyncio.to_thread(admin.ask, CHANGE, body)
        assert reply.status == 401 and "as its user or root" in reply.data["hint"]
    finally:
        await handle.stop()


async def test_a_node_starts_although_it_cannot_write_its_token(tmp_path):
    handle = await serve(view_of(True), None, None, FakeDiagnostics(), AdminConfig("127.0.0.1", 0), tmp_path / "missing")
    try:
        assert (await asyncio.to_thread(Admin(f"127.0.0.1:{handle.port}", 60).ask, "/admin/log")).status == 401
    finally:
        await handle.stop()


def connection(own=LOCAL, peer=NODE):
    return Mock(getsockname=lambda: own, getpeername=lambda: peer)


def test_a_proof_is_valid_on_one_connection_in_one_run(tmp_path):
    token = LocalToken(tmp_path)
    token.save()
    proof = proof_for(connection(), token.headers[HEADER]).encode()
    assert token.accepts(proof, LOCAL, NODE)
    assert token.accepts(proof, ("::ffff:127.0.0.1", 5000), ("::ffff:127.0.0.1", 8080))
    assert not token.accepts(proof, LOCAL, ("127.0.0.1", 8081))
    assert not token.accepts(proof, LOCAL, ("127.0.0.2", 8080))
    assert not token.accepts(proof, ("127.0.0.1", 5001), NODE)
    assert not LocalToken(tmp_path).accepts(proof, LOCAL, NODE)
    assert not token.accepts(b"", LOCAL, NODE)


def test_other_machines_and_other_files_get_no_proof(tmp_path):
    token = LocalToken(tmp_path)
    token.save()
    assert proof_for(connection(REMOTE, (REMOTE[0], 8080)), str(token.path))
    assert not proof_for(connection(REMOTE, ("10.0.0.8", 8080)), str(token.path))
    assert not proof_for(connection(), str(token.path.rename(tmp_path / "other")))
    assert not proof_for(connection(), f"/%00/{FILE}")
    for make in (os.mkfifo, lambda path: path.write_text("Authorization: Bearer other\n"), lambda path: path.symlink_to("other")):
        make(token.path)
        assert not proof_for(connection(), str(token.path))
        token.path.unlink()
