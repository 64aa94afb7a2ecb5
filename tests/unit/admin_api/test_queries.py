"""Query parameters that a route would ignore."""

from unittest.mock import AsyncMock, Mock

import httpx
import pytest

from admin_api.app import create_app
from broker.config import AdminConfig


async def ask(method, target):
    view = Mock(partitions=list, ready=lambda exclude: (200 if "disk_full" in exclude else 503, {}))
    operations = Mock(raft_state=lambda *_: {}, snapshot=AsyncMock(return_value={}))
    app = create_app(view, operations, Mock(), Mock(), AdminConfig(token="secret"))
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost") as client:
        return await client.request(method, target, headers={"Authorization": "Bearer secret"}), operations


@pytest.mark.parametrize(
    ("method", "target", "hint"),
    [
        ("POST", "/admin/snapshot?dry_run=true", "in the body"),
        ("GET", "/admin/raft/state?topik=orders", "its parameters are partition, topic"),
        ("GET", "/admin/cluster/partitions?topic=orders", "always returns everything"),
    ],
)
async def test_they_are_refused_before_anything_happens(method, target, hint):
    response, operations = await ask(method, target)
    assert response.status_code == 400 and hint in response.json()["hint"]
    operations.snapshot.assert_not_called()


@pytest.mark.parametrize(
    "target", ["/admin/raft/state?topic=a&_=1", "/admin/cluster/partitions?nocache=1", "/health/ready?exclude=a,%20DISK_FULL&verbose"]
)
async def test_harmless_ones_pass(target):
    assert (await ask("GET", target))[0].status_code == 200
