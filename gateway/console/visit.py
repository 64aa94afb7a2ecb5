"""One request to the console: its user, and that user's way to the cluster.

Brokers check the rights of Kafka requests. The node's answers to questions are unfiltered, so a route that uses them must check the rights itself.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Annotated, Any

import msgspec
from fastapi import Depends, Request, Response
from pydantic import Field

from broker.security.acls import CLUSTER_NAME
from chronik._kafka.security.acls import Operation, Resource
from chronik._kafka.security.rights import grant_command, on_cluster
from gateway.node import Caller, Node, Refused

NODES_AT_A_TIME = 16

Name = Annotated[str, Field(max_length=8_000)]
Int = Annotated[int, Field(ge=0, lt=1 << 31)]
Long = Annotated[int, Field(ge=0, lt=1 << 63)]
"""What fits into the fields of Kafka's requests."""


class Terms(msgspec.Struct, frozen=True):
    """From the node. `public_status`: its admin API shows the state of the cluster to everybody. `sql`: `admin.sql`."""

    caller: Caller
    logged_in: bool
    read_only: bool
    registry: bool
    public_status: bool
    sql: str = "off"


class Visit:
    """Methods block."""

    def __init__(self, node: Node, terms: Terms) -> None:
        self.node = node
        self.terms = terms
        self.caller = terms.caller
        self.client = node.client(terms.caller)

    def rights(self, resource: Resource, name: str = CLUSTER_NAME) -> list[str]:
        """The operations that the user may perform."""
        return [operation.name.lower() for operation in self.node.operations(self.caller, resource, name)]

    def visible(self, resource: Resource, names: Sequence[str]) -> set[str]:
        return self.node.allowed(self.caller, Operation.DESCRIBE, resource, names)

    def check_sees_status(self) -> None:
        if not self.terms.public_status and not self.visible(Resource.CLUSTER, [CLUSTER_NAME]):
            raise Refused("forbidden", f"ACLs do not allow User:{self.caller.user} to describe the cluster", self.grant_advice(Operation.DESCRIBE))

    def grant_advice(self, operation: Operation) -> str:
        """Return the hint for a user who lacks this right on the cluster."""
        return f"an administrator can grant it with `{grant_command(self.caller.user, on_cluster(operation.flag))}`"

    def ask_all(self, question: str, **arguments: Any) -> dict[int, Any]:
        """The answers of those nodes that give one."""

        def ask(node: int) -> Any:
            try:
                return self.node.ask(question, node, **arguments)
            except Refused:
                return None

        nodes = self.node.ask("alive")
        with ThreadPoolExecutor(NODES_AT_A_TIME) as pool:
            return {node: found for node, found in zip(nodes, pool.map(ask, nodes), strict=True) if found is not None}


def answer(value: Any) -> Response:
    """FastAPI's own encoder is too slow for thousands of rows."""
    return Response(msgspec.json.encode(value), media_type="application/json")


async def _reading(request: Request) -> AsyncIterator[Visit]:
    if "caller" not in request.state.handover:
        raise Refused("unauthorized", "the console needs a login", "open /console/")
    visit = Visit(request.app.state.node, msgspec.convert(request.state.handover, Terms))
    with visit.client:
        yield visit


Reading = Annotated[Visit, Depends(_reading)]


async def _changing(visit: Reading) -> Visit:
    if visit.terms.read_only:
        raise Refused("forbidden", "the console of this node is read-only", "use the command chronik, or change admin.console")
    return visit


Changing = Annotated[Visit, Depends(_changing)]
