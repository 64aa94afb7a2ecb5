"""Holds a request that reads the state of leaders or coordinators until this node's leases are confirmed (`raft.confirmations`).

The handler then checks leases as usual. So a former leader that has not heard of its successor gives an error, never a stale answer.
"""

from __future__ import annotations

from collections.abc import Coroutine
from functools import partial
from typing import Any

from broker.network.request import Handler, Request
from broker.serving.services import Services


def handle_when_confirmed(services: Services, handle: Handler, request: Request) -> Coroutine[Any, Any, None] | None:
    """Pass the request to `handle`, now or after a round trip to the peers."""
    leases = services.broker.partitions.leases
    mark = leases.mark()
    if leases.is_confirmed(mark):
        return handle(request)
    go_on = partial(services.dispatcher.handle_held, request, handle)
    leases.confirm(mark, partial(request.resume, go_on))
    return None
