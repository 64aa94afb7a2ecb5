"""The admin interface with a fake view: routes, status codes, response formats, errors without traceback."""

import asyncio
import contextlib
import errno
import json
import re
import socket

import httpx
import pytest
from prometheus_client.parser import text_string_to_metric_families

from admin_api import connections, server
from admin_api.answers import LINES_AT_A_TIME
from admin_api.metrics import MetricsText
from admin_api.server import serve
from broker.config import AdminConfig
from broker.metrics import gauge
from tests.support.conditions import until
from tests.support.processes import free_ports
from tests.unit.admin_api.fakes import LOCAL, REMOTE, FakeDiagnostics, FakeOperations, FakeTasks, FakeView, client_of


@pytest.fixture
def view():
    return FakeView()


@pytest.fixture
async def client(view):
    async with client_of(view) as opened:
        yield opened


async def test_health_returns_reasons(client, view):
    answer = await client.get("/health")
    assert (answer.status_code, answer.headers["content-type"]) == (200, "application/json")
    assert answer.text.startswith('{"status":"healthy","cluster_size":3,"is_leader":true')
    assert (await client.get("/health/ready")).json() == {"status": "ready"}
    view.healthy = False
    answer = await client.get("/health")
    assert (answer.status_code, answer.json()["reasons"]) == (503, ["no leader is known"])
    answer = await client.get("/health/ready")
    assert (answer.status_code, answer.json()) == (503, {"status": "catching_up", "lag_entries": 12})
    assert (await client.get("/health/live")).status_code == 200
    assert (await client.get("/health/startup")).json() == {"status": "started"}


async def test_groups_are_found_by_any_name(client):
    assert [one["group"] for one in (await client.get("/admin/groups")).json()] == ["a/b"]
    assert (await client.get("/admin/groups/a%2Fb")).json() == {"group": "a/b"}
    answer = await client.get("/admin/groups/c")
    assert (answer.status_code, answer.json()["message"]) == (404, "there is no consumer group c")


async def test_a_flame_graph_is_an_image(client):
    answer = await client.get("/admin/profile/flamegraph")
    assert (answer.headers["content-type"], answer.content) == ("image/svg+xml", b"<svg/>")


async def test_the_leader_is_returned_or_503(client, view):
    assert (await client.get("/admin/cluster/leader")).json() == {"node_id": 1, "addr": "node1:9093", "term": 4}
    view.healthy = False
    answer = await client.get("/admin/cluster/leader")
    assert (answer.status_code, answer.json()["error"], answer.headers["retry-after"]) == (503, "no_leader", "1")


async def test_partitions_are_one_per_line_for_grep(client):
    answer = await client.get("/admin/cluster/partitions")
    assert len(answer.json()) == 2
    found = [line for line in answer.text.splitlines() if "__meta" in line]
    assert found == ['{"topic":"__meta","partition":0,"leader":1,"replicas":[1,2,3],"isr":[1,2,3]},']
    assert len((await client.get("/admin/cluster/members")).json()) == 3
    assert (await client.get("/admin/cluster")).json()["leader"]["node_id"] == 1


async def test_thousands_of_partitions_are_sent_in_parts(client, view):
    rows = [{"topic": "t", "partition": number} for number in range(2 * LINES_AT_A_TIME + 1)]
    view.partitions = lambda: iter(rows)
    answer = await client.get("/admin/cluster/partitions")
    assert answer.json() == rows and len(answer.text.splitlines()) == len(rows) + 2
    view.partitions = lambda: iter(())
    assert (await client.get("/admin/cluster/partitions")).text == "[]\n"


async def test_unknown_paths_and_methods_get_a_hint(client):
    answer = await client.get("/admin/cluster/member")
    assert answer.status_code == 404
    assert answer.json() == {
        "error": "not_found",
        "message": "there is no path /admin/cluster/member",
        "hint": "did you mean /admin/cluster/members?",
    }
    answer = await client.post("/health")
    assert answer.status_code == 405
    assert answer.json()["hint"] in ("/health allows GET", "/health allows GET, HEAD")  # newer versions of FastAPI add HEAD


async def test_an_internal_error_shows_no_details(client):
    answer = await client.get("/admin/node/info")
    assert (answer.status_code, answer.json()["error"]) == (500, "internal_error")
    assert "secret" not in answer.text
    assert "Traceback" not in answer.text


async def test_metrics_are_valid_prometheus_text_with_the_documented_names(client, view):
    for value in (0.5, 1, 5, 50):
        view.latency.observe(value)
    text = (await client.get("/metrics")).text
    lines = text.splitlines()
    assert 'chronik_raft_term{partition="__meta"} 4.0' in lines
    assert 'chronik_raft_replication_lag_entries{node="2"} 7.0' in lines
    assert 'chronik_requests_total{api="Produce"} 5.0' in lines
    assert 'chronik_requests_total{api="Fetch"} 6.0' in lines
    assert 'chronik_raft_append_latency_ms_bucket{le="1"} 2.0' in lines
    assert 'chronik_raft_append_latency_ms_bucket{le="+Inf"} 4.0' in lines
    assert "chronik_raft_append_latency_ms_count 4.0" in lines
    assert "chronik_raft_append_latency_ms_sum 56.5" in lines
    assert 'chronik_wal_fsync_latency_seconds_bucket{le="0.01"} 3.0' in lines
    assert "kraft_leader_id 1.0" in lines
    assert any(line.startswith("process_resident_memory_bytes ") for line in lines)
    names = [family.name for family in text_string_to_metric_families(text)]
    assert len(names) == len(set(names))


async def test_the_server_runs_in_the_current_loop_and_stops(view):
    handle = await serve(view, FakeOperations(), FakeTasks(), FakeDiagnostics(), AdminConfig("127.0.0.1", 0))
    try:
        async with httpx.AsyncClient() as client:
            answer = await client.get(f"http://127.0.0.1:{handle.port}/health")
        assert answer.status_code == 200
        assert "server" not in answer.headers
    finally:
        await handle.stop()
        await handle.stop()
    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection("127.0.0.1", handle.port)


@pytest.mark.parametrize("client_connects", [True, False])
async def test_during_many_elections_the_server_is_loaded_when_it_is_needed(view, monkeypatch, client_connects):
    monkeypatch.setattr(server, "POSTPONE_SECONDS", 3600)
    built, build = [], server._build
    monkeypatch.setattr(server, "_build", lambda *arguments: built.append(1) or build(*arguments))
    view.electing, (port,), looks = True, free_ports(1), []
    view.is_electing = lambda: looks.append(1) or view.electing
    starting = asyncio.ensure_future(serve(view, FakeOperations(), FakeTasks(), FakeDiagnostics(), AdminConfig("127.0.0.1", port)))
    await until(lambda: len(looks) > 2)
    assert not built
    if client_connects:
        async with httpx.AsyncClient(timeout=60) as client:
            assert (await client.get(f"http://127.0.0.1:{port}/health")).status_code == 200
    else:
        view.electing = False
    await (await asyncio.wait_for(starting, 60)).stop()


async def test_connections_are_limited_in_number_size_and_time(view, monkeypatch, skip_time):
    monkeypatch.setattr(connections, "IDLE_SECONDS", 3600)
    handle = await serve(view, FakeOperations(), FakeTasks(), FakeDiagnostics(), AdminConfig("127.0.0.1", 0))
    try:
        large, silent, half = [await asyncio.open_connection("127.0.0.1", handle.port) for _ in range(3)]
        large[1].write(b"GET /health HTTP/1.1\r\nHost: x\r\nX-Large: " + b"x" * 2 * server.HEAD_BYTES_MAX)
        half[1].write(b"GET /health HTTP/1.1\r\n")
        assert b"400 Bad Request" in await large[0].readline()
        reader, body = await asyncio.open_connection("127.0.0.1", handle.port)
        body.write(b"POST /health HTTP/1.1\r\nHost: x\r\nContent-Length: 100000000\r\n\r\n" + bytes(connections.REQUEST_BYTES_MAX))
        with contextlib.suppress(ConnectionResetError):
            await reader.read()
        body.close()
        skip_time(connections.IDLE_SECONDS)
        for reader, _ in (silent, half):
            with contextlib.suppress(ConnectionResetError):
                assert await reader.read() == b""
        crowd = [await asyncio.open_connection("127.0.0.1", handle.port) for _ in range(connections.CONNECTIONS_MAX + 5)]
        ends = [asyncio.ensure_future(reader.read(1)) for reader, _ in crowd]
        await until(lambda: sum(end.done() for end in ends) == 5)
        for end, (_, writer) in zip(ends, crowd, strict=True):
            end.cancel()
            writer.close()
        await asyncio.gather(*ends, return_exceptions=True)
        for _, writer in (large, silent, half):
            writer.close()
    finally:
        await handle.stop()


async def test_a_port_in_use_is_refused_with_a_hint(view):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(OSError, match=f"Port {port} already in use.*--admin-port") as caught:
            await serve(view, FakeOperations(), FakeTasks(), FakeDiagnostics(), AdminConfig("127.0.0.1", port))
    assert caught.value.errno == errno.EADDRINUSE


async def test_the_openapi_description_lists_every_path(client):
    paths = json.loads((await client.get("/openapi.json")).text)["paths"]
    assert set(paths) >= {"/health", "/admin/cluster/leader", "/metrics"}
    assert all(re.fullmatch(r"/[a-z_{}/-]*", path) for path in paths)


async def test_the_index_page_lists_all_routes_for_programs_and_browsers(client):
    routes = (await client.get("/")).json()["routes"]
    assert {"/health", "/admin/compact"} <= {route["path"] for route in routes}
    assert all(route["description"] for route in routes)
    page = await client.get("/", headers={"Accept": "text/html,*/*"})
    assert '<a href="/health">/health</a>' in page.text


async def test_changes_are_described_when_they_are_refused(client):
    answer = await client.post("/admin/cluster/remove", json={"node_id": 9})
    assert (answer.status_code, answer.json()) == (409, {"error": "node_running", "message": "node 9 is running", "hint": "stop it first"})
    answer = await client.post("/admin/cluster/transfer-leader", json={"target": 2})
    assert (answer.status_code, answer.json()["error"]) == (422, "invalid_request")
    assert answer.json()["message"].startswith("target: Extra inputs")


@pytest.mark.parametrize(
    ("peer", "url", "headers", "config", "status"),
    [
        (LOCAL, "http://localhost:8080", {}, {}, 200),
        (("::1", 5), "http://[::1]:8080", {}, {}, 200),
        (LOCAL, "http://localhost:8080", {"Origin": "http://evil.example"}, {}, 401),  # a page in a local browser
        (LOCAL, "http://localhost:8080", {"Origin": "http://localhost:3000"}, {}, 401),
        (LOCAL, "http://localhost:8080", {"Origin": "http://localhost:8080"}, {}, 200),  # the page at /live
        (LOCAL, "http://evil.example:8080", {}, {}, 401),  # a name that was pointed to this machine
        (LOCAL, "http://evil.example:8080", {"Origin": "http://evil.example:8080"}, {}, 401),
        (REMOTE, "http://node1:8080", {"Origin": "http://node1:8080"}, {}, 401),
        (REMOTE, "http://node1:8080", {"Sec-WebSocket-Protocol": "chronik.live, chronik.token.c2VjcmV0"}, {"token": "secret"}, 200),
        (REMOTE, "http://node1:8080", {"Sec-WebSocket-Protocol": "chronik.token.c2Vj"}, {"token": "secret"}, 401),
        (REMOTE, "http://node1:8080", {"Sec-WebSocket-Protocol": "chronik.token.!"}, {"token": "secret"}, 401),
        (LOCAL, "http://localhost:8080", {"X-Forwarded-For": "10.0.0.7"}, {}, 401),  # a local proxy
        (REMOTE, "http://node1:8080", {}, {}, 401),
        (REMOTE, "http://node1:8080", {}, {"token": "secret"}, 401),
        (REMOTE, "http://node1:8080", {"Authorization": "Bearer wrong"}, {"token": "secret"}, 401),
        (REMOTE, "http://node1:8080", {"Authorization": "Bearer "}, {"token": ""}, 401),
        (REMOTE, "http://node1:8080", {"Authorization": "Bearer secret"}, {"token": "secret"}, 200),
        (REMOTE, "http://node1:8080", {}, {"authentication": False}, 200),
    ],
)
async def test_changes_need_a_token_unless_they_come_from_this_machine(view, peer, url, headers, config, status):
    operations = FakeOperations()
    async with client_of(view, operations, peer, url, **config) as client:
        answer = await client.post("/admin/cluster/transfer-leader", json={"target_node_id": 2}, headers=headers)
        assert (answer.status_code, len(operations.asked)) == (status, status == 200), answer.text
        assert (await client.get("/admin/log-level", headers=headers)).status_code == 200, "reading is open"


async def test_a_body_is_read_only_with_access(view):
    sent = []

    async def body():
        sent.append(1)
        yield b'{"levels":"info"}'

    async with client_of(view, peer=REMOTE) as client:
        assert (await client.post("/admin/log-level", content=body())).status_code == 401
    assert sent == []


async def test_the_limits_of_a_task_may_be_changed_one_by_one(view):
    async with client_of(view) as client:
        answers = [await client.post("/admin/tasks/7/limit", json=body) for body in ({"bytes_per_second": 0}, {"at_a_time": 3}, {"at_a_time": 0})]
    assert [answer.status_code for answer in answers] == [200, 200, 422]
    assert answers[0].json() == {"id": "7", "at_a_time": None, "bytes_per_second": 0} and answers[1].json()["at_a_time"] == 3


def test_labels_are_escaped_and_families_are_merged():
    families = (gauge("lag", "Lag.", 1, group='a"b\\c\nd'), gauge("up", "Up.", 1), gauge("lag", "Lag.", 2, group="e"))
    lines = MetricsText(lambda: families).render().decode().splitlines()
    assert lines[:5] == ["# HELP lag Lag.", "# TYPE lag gauge", r'lag{group="a\"b\\c\nd"} 1.0', 'lag{group="e"} 2.0', "# HELP up Up."]


async def test_json_from_curl_needs_no_content_type_but_forms_of_other_pages_are_refused(client):
    path, body, form = "/admin/cluster/transfer-leader", '{"target_node_id":2}', {"Content-Type": "application/x-www-form-urlencoded"}
    assert (await client.post(path, content=body, headers=form)).json()["moved"][0]["leader"] == 2
    assert (await client.post(path, content=body, headers={**form, "Origin": "http://example.com"})).status_code == 401


async def test_a_request_that_is_too_large_gets_an_answer(view):
    handle = await serve(view, FakeOperations(), FakeTasks(), FakeDiagnostics(), AdminConfig("127.0.0.1", 0))
    async with httpx.AsyncClient(trust_env=False, timeout=60) as client:
        response = await client.post(f"http://127.0.0.1:{handle.port}/admin/cluster/reassign", content=bytes(3 << 20))
    await handle.stop()
    assert (response.status_code, response.json()["hint"]) == (413, "divide it")


@pytest.mark.parametrize(("kind", "status"), [("text/plain", 401), ("text/plain; application/json", 401), ("", 401), ("application/json", 200)])
async def test_forms_of_other_pages_are_refused_without_authentication_too(view, kind, status):
    headers = {"Origin": "https://example.com"} | ({"Content-Type": kind} if kind else {})
    async with client_of(view, FakeOperations(), LOCAL, "http://localhost:8080", authentication=False) as client:
        assert (await client.post("/admin/cluster/transfer-leader", content='{"target_node_id":2}', headers=headers)).status_code == status
