"""What the routes of API v3 share: the caller's client, the check of the cluster's id, and the form of resources."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any
from urllib.parse import quote

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from broker.security.acls import ANONYMOUS
from chronik._kafka.client.connection.client import Client
from gateway.rest.bodies import PLAIN, Shape, answer, parse, read
from gateway.rest.errors import EXPECTED, Code, RestError, translate
from gateway.rest.threads import in_thread

CLUSTER = "/v3/clusters/{cluster}"
NO_RESOURCE = 40403
"""The code of API v3 for a topic that does not exist."""

Resource = dict[str, Any]
Path = tuple[str | int, ...]
"""The segments of a URL below that of the cluster."""


class Call:
    """One request. Methods block."""

    def __init__(self, request: Request, client: Client, body: bytes = b"") -> None:
        self.request = request
        self.client = client
        self._body = body
        self.cluster_id = client.cluster_id or client.metadata([]).cluster_id
        named = request.path_params.get("cluster", self.cluster_id)
        if named != self.cluster_id:
            raise RestError(Code.NOT_FOUND, f"Cluster {named} not found; the id of this one is {self.cluster_id}")
        self.clusters_url = f"{str(request.base_url).rstrip('/')}/v3/clusters"

    def body(self, shape: type[Shape]) -> Shape:
        return parse(self._body, shape, Code.BAD_REQUEST)

    def url(self, *path: str | int) -> str:
        return "/".join((self.clusters_url, *(quote(str(one), safe="") for one in (self.cluster_id, *path))))

    def link(self, *path: str | int) -> dict[str, str]:
        return {"related": self.url(*path)}

    def resource(self, kind: str, path: Path, name: str, /, **fields: Any) -> Resource:
        """`name`: the end of its Confluent resource name, after the cluster."""
        metadata = {"self": self.url(*path), "resource_name": f"crn:///kafka={self.cluster_id}{name}"}
        return {"kind": f"Kafka{kind}", "metadata": metadata, "cluster_id": self.cluster_id, **fields}

    def collection(self, kind: str, path: Path, resources: Iterable[Resource]) -> Resource:
        return {"kind": f"Kafka{kind}List", "metadata": {"self": self.url(*path), "next": None}, "data": list(resources)}


def only(collection: Resource, what: str, **fields: Any) -> Resource:
    """The resource of a collection that has these fields."""
    resources: list[Resource] = collection["data"]
    for found in resources:
        if all(found[name] == value for name, value in fields.items()):
            return found
    raise RestError(Code.NOT_FOUND, f"{what} not found; {collection['metadata']['self']} lists those that exist")


def check_cluster(request: Request) -> None:
    with request.app.state.writers.client(request.user) as client:
        Call(request, client)


def _check_may_change(request: Request) -> None:
    """Without logins, no ACL guards topics and settings. The proxy is often more exposed than the Kafka port, so the admin port's rule holds."""
    if request.user.user == ANONYMOUS and not request.app.state.node.is_operator(request.scope):
        advice = "send the node's admin.token as Authorization: Bearer TOKEN, or set admin.authentication = false"
        raise RestError(Code.DENIED, f"On a cluster without logins, only operators may change topics and settings; {advice}")


def route(method: str, path: str, work: Callable[..., Resource | Response | None]) -> Route:
    """`work` gets a `Call`, and the parameters of the path besides the cluster."""

    def run(request: Request, body: bytes) -> Response:
        parameters = {name: value for name, value in request.path_params.items() if name != "cluster"}
        try:
            if method != "GET":
                _check_may_change(request)
            with request.app.state.writers.client(request.user) as client:
                result = work(Call(request, client, body), **parameters)
        except EXPECTED as cause:
            error = translate(cause)
            raise RestError(NO_RESOURCE if error.code == Code.NO_TOPIC else error.code, str(error)) from None
        return result if isinstance(result, Response) else answer(result, PLAIN)

    async def respond(request: Request) -> Response:
        return await in_thread(request, run, request, await read(request))

    return Route(path, respond, methods=[method])
