"""Every route of a node and of the supervisor has a rule of access."""

from unittest.mock import Mock

import pytest
from fastapi import APIRouter, FastAPI

from admin_api.app import create_app
from admin_api.rules import CHANGE, LOGS, OPEN, READING, Guarded, Rules, declared, needs
from broker.config import AdminConfig
from supervisor import api

APPS = {
    "node": lambda: create_app(Mock(), Mock(), Mock(), Mock(), AdminConfig(), gateway=Mock()),
    "supervisor": lambda: api.create_app(Mock(), AdminConfig()),
}
CHECK_BY_THEMSELVES = ("/console",)


@pytest.mark.parametrize("name", APPS)
def test_every_route_declares_its_rule(name):
    routes = list(declared(APPS[name]().routes))
    assert len(routes) > 5
    assert [one.path for one in routes if one.rule is None] == [], "add @needs(...) of admin_api.rules"
    writing = [one for one in routes if one.methods - set(READING) and not one.path.startswith(CHECK_BY_THEMSELVES)]
    assert [one.path for one in writing if one.rule.guarded is not Guarded.ALWAYS] == []


@pytest.mark.parametrize("name", APPS)
def test_head_has_the_rule_of_get(name):
    routes = APPS[name]().routes
    rules = Rules(routes)
    paths = [one.path for one in declared(routes)]
    assert [path for path in paths if rules.of("HEAD", path) != rules.of("GET", path)] == []


def test_rules_are_found_as_the_router_finds_routes_and_a_forgotten_one_is_the_strictest():
    app, routes = FastAPI(), APIRouter(prefix="/a")
    routes.get("/log")(needs(LOGS)(lambda: 1))
    routes.get("/{name}")(lambda name: 1)
    app.include_router(routes, prefix="/b")
    app.mount("/page", needs(OPEN)(FastAPI()))
    rules = Rules(app.routes)
    assert [rules.of("GET", path) for path in ("/b/a/log", "/b/a/new", "/page/x/y")] == [LOGS, CHANGE, OPEN]
