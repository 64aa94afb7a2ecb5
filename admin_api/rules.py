"""Rules of access of HTTP routes. Each route declares one with `@needs(...)`, below the decorator of its router; `admin_api.guard` applies it."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from enum import Enum, auto
from typing import Any, NamedTuple, TypeVar

from fastapi import routing
from starlette.routing import BaseRoute, compile_path

from chronik._kafka.security.acls import Operation

READING = ("GET", "HEAD", "OPTIONS")
_T = TypeVar("_T")


class Guarded(Enum):
    """When a route needs a token or a login."""

    NEVER = auto()
    ON_REQUEST = auto()
    """With `admin.protect_reading`."""
    IF_SECURED = auto()
    ALWAYS = auto()


class Rule(NamedTuple):
    """`operation`: what ACLs must allow a user on the cluster; None: any user. `audited`: successes are in the audit log, not only refusals.

    `repair`: the route changes nothing in the cluster, and is needed when a node does not become ready. `plain`: it never needs TLS.
    """

    guarded: Guarded
    operation: Operation | None = None
    audited: bool = False
    repair: bool = False
    plain: bool = False


OPEN = Rule(Guarded.NEVER)
"""Pages without data, and routes that check everything by themselves."""
PROBE = Rule(Guarded.NEVER, plain=True)
READ = Rule(Guarded.ON_REQUEST, Operation.DESCRIBE, repair=True)
LOGS = Rule(Guarded.IF_SECURED, Operation.ALTER, repair=True)
PRIVATE = Rule(Guarded.ALWAYS, Operation.DESCRIBE)
CHANGE = Rule(Guarded.ALWAYS, Operation.ALTER, audited=True)
REPAIR = CHANGE._replace(repair=True)
SUPERVISOR = CHANGE._replace(audited=False)
AS_CLIENT = Rule(Guarded.ALWAYS)
"""The route acts as a Kafka client of its caller, so brokers check the rights."""
CHANGE_AS_CLIENT = AS_CLIENT._replace(audited=True)


def is_probe(path: str) -> bool:
    return path == "/health" or path.startswith("/health/")


def needs(rule: Rule) -> Callable[[_T], _T]:
    """Declare the rule of a route's function, or of an application that is mounted."""

    def declare(endpoint: Any) -> Any:
        endpoint.access_rule = rule
        return endpoint

    return declare


class Declared(NamedTuple):
    """`methods` empty: all. `rule` None: it was forgotten."""

    path: str
    methods: frozenset[str]
    rule: Rule | None


def declared(routes: Sequence[BaseRoute]) -> Iterator[Declared]:
    """All routes, in the order in which they are matched."""
    flattened: Any = getattr(routing, "iter_route_contexts", iter)  # older versions of FastAPI copy included routes into one list
    for route in flattened(routes):
        if route.path == "/openapi.json":
            yield Declared(route.path, frozenset(route.methods), OPEN)
        elif endpoint := getattr(route, "endpoint", None):
            yield Declared(route.path, frozenset(getattr(route, "methods", None) or ()), getattr(endpoint, "access_rule", None))
        else:
            yield Declared(route.path + "/{path:path}", frozenset(), getattr(route.app, "access_rule", None))


class Rules:
    """Finds the rule of a request before the router sees it. A route without one has the strictest."""

    def __init__(self, routes: Sequence[BaseRoute]) -> None:
        self._routes = [(compile_path(one.path)[0], one) for one in declared(routes)]

    def of(self, method: str, path: str) -> Rule:
        """Newer versions of FastAPI answer HEAD with the route for GET. Its status and length would tell what the body hides."""
        methods = {"HEAD", "GET"} if method == "HEAD" else {method}
        for pattern, route in self._routes:
            if (methods & route.methods or not route.methods) and pattern.match(path):
                return route.rule or CHANGE
        return READ if method in READING else CHANGE
