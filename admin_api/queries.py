"""Refuses query parameters that a route of `/admin` would ignore, where the caller would take the answer for what was asked."""

from __future__ import annotations

import inspect

from fastapi import Request

from admin_api.rules import READING
from broker.refused import Refused

FILTERS = frozenset({"topic", "topics", "partition", "group", "node", "node_id", "name", "state", "status", "filter", "limit"})
"""A route without parameters ignores other names, such as those that defeat caches."""


async def check_query(request: Request) -> None:
    """A dependency of all routes. Raises Refused."""
    path = request.scope["path"]
    if not request.scope["query_string"] or not path.startswith("/admin/"):
        return
    declared = inspect.signature(request.scope["endpoint"]).parameters.keys()
    if "query" in declared:  # a model, which refuses unknown names itself
        return
    known = sorted(declared - request.path_params.keys() - {"body", "request"})
    is_reading = request.method in READING
    for name in request.query_params:
        is_harmless = name.startswith("_") or name == "pretty" or (is_reading and not known and name not in FILTERS)
        if name in known or is_harmless:
            continue
        otherwise = "it always returns everything" if is_reading else "send its values as a JSON object in the body"
        hint = f"its parameters are {', '.join(known)}" if known else otherwise
        raise Refused("invalid_request", f"{path} has no query parameter {name!r:.100}", hint)
