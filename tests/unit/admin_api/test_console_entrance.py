"""The console is no way around the restrictions of the Kafka port."""

from unittest.mock import AsyncMock

import pytest
from fastapi import FastAPI
from fastapi.responses import JSONResponse
from starlette.testclient import TestClient

from admin_api.access import Gate
from admin_api.console import console_routes
from broker.config import AdminConfig
from cli.config import node_config
from cli.config.settings import Settings

CERTIFICATES = {"kafka_tls.cert_file": "node.pem", "kafka_tls.client_ca_file": "ca.pem"}


@pytest.mark.parametrize(
    ("keys", "admitted"),
    [
        ({}, True),
        ({"admin.logins": False}, False),
        ({"kafka_host": "127.0.0.1"}, False),
        ({"kafka_host": "127.0.0.1", "admin_host": "localhost"}, True),
        (CERTIFICATES, False),
        (CERTIFICATES | {"admin.logins": True}, True),
    ],
)
def test_by_default_a_password_counts_only_where_it_is_enough_for_kafka(keys, admitted):
    settings = Settings()
    for name, value in keys.items():
        settings.put(name, value, "flag")
    assert node_config(settings).admin.logins is admitted


@pytest.mark.parametrize(("secured", "status"), [(False, 200), (True, 401), (None, 503)])
def test_an_admin_port_without_authentication_opens_only_an_open_cluster(secured, status, monkeypatch):
    monkeypatch.setattr("admin_api.proxy.Proxy.forward", AsyncMock(side_effect=lambda _, handover: JSONResponse(handover["caller"])))
    users = AsyncMock(**{"log_in.return_value": "ann"})
    app = FastAPI()
    app.include_router(console_routes(Gate(AdminConfig(authentication=False), AsyncMock(return_value=secured), lambda: users), None))
    http = TestClient(app, headers={"Chronik-Console": "1"})
    assert http.get("/console/api/topics").status_code == status
    http.post("/console/api/login", json={"user": "ann", "password": "secret"})
    assert http.get("/console/api/topics").json()["unlimited"] is (secured is False)
