"""How the node passes WebSocket connections on."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from admin_api.live import LiveFeed, page_routes
from broker.config import AdminConfig, TlsConfig


@pytest.mark.parametrize(
    ("listener", "expected"),
    [
        ("0.0.0.0:9092", {"kafka": "127.0.0.1:9092", "hosts": {1: "node1", 2: "::1"}, "ports": {2: 9092}}),
        ("[::]:9092", {"kafka": "[::1]:9092", "hosts": {1: "node1", 2: "::1"}, "ports": {2: 9092}}),
        ("10.0.0.7:9092", {"kafka": "10.0.0.7:9092", "hosts": {1: "10.0.0.7"}, "ports": {}}),
    ],
)
async def test_the_process_learns_where_the_brokers_are(listener: str, expected: object) -> None:
    """What clients use may not work here, as in containers."""
    members = [{"node_id": 1, "addr": "node1:9093"}, {"node_id": 2, "addr": "[::1]:9093", "bound_kafka_port": 9092}, {"node_id": 3, "addr": ""}]
    view: Any = SimpleNamespace(node_info=lambda: {"node_id": 1, "listeners": {"kafka": listener}}, members=lambda: members)
    assert LiveFeed(None, view, AdminConfig())._brokers() == expected


@pytest.mark.parametrize(("own", "expected"), [({}, "node1:9092"), ({"advertised_host": "public", "kafka_port": 443}, "public:443")])
async def test_with_tls_the_process_uses_the_name_that_clients_get(own: dict[str, Any], expected: str) -> None:
    members = [{"node_id": 1, "addr": "node1:9093", **own}, {"node_id": 2, "addr": "node2:9093"}]
    view: Any = SimpleNamespace(node_info=lambda: {"node_id": 1, "listeners": {"kafka": "0.0.0.0:9092"}}, members=lambda: members)
    assert LiveFeed(None, view, AdminConfig(live_tls=TlsConfig("certificate", "key")))._brokers()["kafka"] == expected


async def test_the_page_runs_only_its_own_script() -> None:
    (route,) = page_routes().routes
    response = await route.endpoint()  # type: ignore[attr-defined]
    assert response.body.count(b"</script>") == 1
    assert "default-src 'none'; script-src 'sha256-" in response.headers["content-security-policy"]
