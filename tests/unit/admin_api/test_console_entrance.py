"""The console is no way around the restrictions of the Kafka port."""

from unittest.mock import AsyncMock

import pytest
from fastapi import FastAPI
from fastapi.responses import JSONResponse
from starlette.testclient import TestClient

from admin_api import console_sessions
from admin_api.access import Gate
from admin_api.console import console_routes
from admin_api.proxy import Proxy
from broker.config import AdminConfig
from cli.config import node_config
from cli.config.settings import Settings

pytestmark = pytest.mark.area("gateway")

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
    app.include_router(
        console_routes(Gate(AdminConfig(authentication=False), AsyncMock(return_value=secured), lambda: users), Proxy(None, "console"))
    )
    http = TestClient(app, headers={"Chronik-Console": "1"})
    assert http.get("/console/api/topics").status_code == status
    http.post("/console/api/login", json={"user": "ann", "password": "secret"})
    assert http.get("/console/api/topics").json()["unlimited"] is (secured is False)


@pytest.fixture
def entrance(monkeypatch):
    """Makes a browser on another machine, for a secured node whose user `ann` has all rights by ACLs."""
    monkeypatch.setattr("admin_api.proxy.Proxy.forward", AsyncMock(side_effect=lambda _, handover: JSONResponse(handover["caller"])))
    monkeypatch.setattr(console_sessions, "RECHECK_S", 0)

    def make(**keys):
        users = AsyncMock(**{"log_in.return_value": "ann"})
        app = FastAPI()
        app.include_router(
            console_routes(Gate(AdminConfig(token="secret", **keys), AsyncMock(return_value=True), lambda: users), Proxy(None, "console"))
        )
        return TestClient(app, headers={"Chronik-Console": "1"})

    return make


def new_ticket(http):
    return http.post("/admin/console/link", headers={"Authorization": "Bearer secret"}).json()["path"].rpartition("=")[2]


def redeem(http, ticket):
    return http.post("/console/api/login", json={"ticket": ticket}).status_code


@pytest.mark.parametrize("authentication", [True, False])
def test_only_operators_get_a_link(entrance, authentication):
    http = entrance(authentication=authentication)
    assert http.post("/admin/console/link").status_code == 401
    assert http.post("/admin/console/link", auth=("ann", "password")).status_code == 403
    assert http.get("/console/api/topics").json()["login"] == {"command": "chronik console", "secured": True}


def test_a_link_opens_one_session_of_an_operator(entrance):
    http = entrance()
    ticket = new_ticket(http)
    assert (redeem(http, ticket[:-1]), redeem(entrance(), ticket)) == (401, 401)
    assert http.post("/admin/console/link", headers={"Authorization": f"Bearer {ticket}"}).status_code == 401
    assert (redeem(http, ticket), redeem(http, ticket)) == (200, 401)
    assert http.get("/console/api/topics").json()["unlimited"] is True
    http.post("/console/api/logout")
    assert http.get("/console/api/topics").status_code == 401


@pytest.mark.parametrize(
    ("config", "token", "status"),
    [(AdminConfig(), "", 401), (AdminConfig(authentication=False), "", 401), (AdminConfig(token="secret"), "secret", 200)],
)
def test_a_link_for_which_nobody_showed_a_secret_ends_when_the_cluster_is_secured(entrance, config, token, status):
    secured = AsyncMock(return_value=False)
    app = FastAPI()
    app.include_router(console_routes(Gate(config, secured, AsyncMock), Proxy(None, "console")))
    local = TestClient(app, base_url="http://localhost", client=("127.0.0.1", 50000), headers={"Authorization": f"Bearer {token}"} if token else {})
    first, second = (local.post("/admin/console/link").json()["path"].rpartition("=")[2] for _ in range(2))
    browser = TestClient(app, headers={"Chronik-Console": "1"})
    redeem(browser, first)
    assert browser.get("/console/api/topics").json()["unlimited"] is True
    secured.return_value = True
    assert browser.get("/console/api/topics").status_code == status
    redeem(browser, second)
    assert browser.get("/console/api/topics").status_code == status


def test_links_expire_and_only_the_newest_are_kept(entrance, monkeypatch):
    http = entrance()
    monkeypatch.setattr(console_sessions, "TICKETS_MAX", 2)
    assert [redeem(http, ticket) for ticket in [new_ticket(http) for _ in range(3)]] == [401, 200, 200]
    monkeypatch.setattr(console_sessions, "TICKET_LIFETIME_S", 0)
    assert redeem(http, new_ticket(http)) == 401
