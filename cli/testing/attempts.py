"""Kafka requests of the helper to a test cluster, with retries. They reach all running nodes, whatever their listeners require."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from chronik._kafka.client import retries
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.errors import ClientError, RefusedError, UnreachableError, code_name
from cli.testing.clusters import Cluster, ClusterError, Node
from cli.testing.kafka_client import connect

SECONDS = 10.0

Result = TypeVar("Result")


class Attempt(Client):
    """A client that never waits for a paused node, and leaves retries to `retry`. `first`: the node that `any` returns."""

    timeout_ms = 5_000

    def __init__(self, cluster: Cluster, first: Node | None = None) -> None:
        super().__init__([("node", node.node_id) for node in (cluster.running() if first is None else [first])], SECONDS)
        self._cluster = cluster
        if not self._servers:
            raise ClusterError("no node of the cluster is running; start one with restart() or resume()")

    def node(self, node_id: int) -> Node:
        node = self._cluster.nodes[node_id]
        if node.paused or not node.running:
            raise ConnectionError(f"node {node_id}, which is down or paused, is still the leader")
        return node

    def _address(self, node_id: int, host: str, port: int) -> tuple[str, int]:
        return "node", node_id

    def _open(self, address: tuple[str, int]) -> Connection:
        return connect(self.node(address[1]).layout.own_port, self._cluster.layout.token, SECONDS)

    def controller(self) -> Connection:
        return self.any()

    def retry(self, work: Callable[[], Result], repeatable: bool = True) -> Result:
        return work()


def retry(cluster: Cluster, what: str, attempt: Callable[[Attempt], Result], first: Node | None = None) -> Result:
    """Repeat `attempt` after retriable errors, each time with a new client, and return its result. Raises ClusterError."""

    def with_new_client() -> Result:
        with Attempt(cluster, first) as client:
            return attempt(client)

    try:
        return retries.retry(with_new_client, SECONDS)
    except (ClientError, OSError) as error:
        raise failure(what, error) from error


def failure(what: str, error: Exception) -> ClusterError:
    if isinstance(error, RefusedError) and not retries.is_retriable(error):
        return ClusterError(f"{what}: {error.message or code_name(error.code)}")
    return ClusterError(f"{what}: gave up after {SECONDS:.0f} s: {error}")


def wait_for_all_nodes(cluster: Cluster, change: str, has_it: Callable[[Attempt], bool]) -> None:
    """Return when each running node has a change of the metadata. Raises ClusterError."""

    def attempt(client: Attempt) -> None:
        if not has_it(client):
            raise UnreachableError("its metadata is out of date")

    for node in cluster.running():
        retry(cluster, f"node {node.node_id} does not know {change}", attempt, node)
