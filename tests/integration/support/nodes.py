"""Asks real nodes for their view of the cluster, and changes it."""

from __future__ import annotations

import json
import os
from base64 import urlsafe_b64decode
from collections.abc import Callable
from typing import Any

import grpc
import msgspec
from confluent_kafka.admin import AdminClient, NewTopic

from broker.metadata.operations.controller import METHOD_SUBMIT, SubmitRequest, SubmitResponse
from broker.metadata.operations.operations import Operation
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.connection.login import Access, Login
from chronik.testing import Cluster
from raft.transport import chronik_cluster_pb2 as cluster_pb
from raft.transport.options import CALL_METHOD
from tests.support.conditions import WAIT_S
from tests.support.processes import NodeProcess, ProcessCluster, wait_until

FEW_COORDINATORS = {"CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "3", "CHRONIK_KAFKA__TRANSACTION_STATE_LOG_NUM_PARTITIONS": "3"}


def get(node: NodeProcess, path: str) -> Any:
    return json.loads(node.get(path)[1])


def replicas(node: NodeProcess) -> dict[tuple[str, int], list[int]]:
    return {(row["topic"], row["partition"]): row["replicas"] for row in get(node, "/admin/cluster/partitions") if row["topic"] != "__meta"}


def in_sync(cluster: ProcessCluster) -> bool:
    """Whether every node agrees that everything is in sync."""
    views = [get(node, "/admin/cluster/partitions") for node in cluster.nodes.values()]
    return all(row["leader"] > 0 and sorted(row["isr"]) == sorted(row["replicas"]) for view in views for row in view)


def submit(node: NodeProcess, operation: Operation) -> SubmitResponse:
    """Send an operation on `__meta` to the controller, like another broker."""
    shown = json.loads(node.get("/admin/cluster")[1])["cluster_id"]
    cluster_id = bytes.fromhex(shown) if len(shown) == 32 else urlsafe_b64decode(shown + "==")
    payload = msgspec.msgpack.encode(SubmitRequest(os.urandom(16), "User:ANONYMOUS", operation))
    request = cluster_pb.CallRequest(method=METHOD_SUBMIT, sender=60_000, cluster_id=cluster_id, incarnation=1, payload=payload)
    with grpc.insecure_channel(f"127.0.0.1:{node.raft}") as channel:
        call = channel.unary_unary(
            CALL_METHOD, request_serializer=lambda m: m.SerializeToString(), response_deserializer=cluster_pb.CallResponse.FromString
        )
        answer = call(request, timeout=WAIT_S)
    assert not answer.error_code, answer.error
    return msgspec.msgpack.decode(answer.payload, type=SubmitResponse)


def leader_of_metadata(node: NodeProcess) -> int:
    return int(json.loads(node.get("/admin/cluster/leader")[1])["node_id"])


def partition(node: NodeProcess, topic: str) -> dict[str, Any]:
    found: dict[str, Any] = next(p for p in json.loads(node.get("/admin/cluster/partitions")[1]) if p["topic"] == topic)
    return found


def exit_of(node: NodeProcess, condition: Callable[[], object] = lambda: True) -> str:
    """Wait until a node that must refuse to start has ended, and return its log."""
    wait_until(f"node {node.node} to give up", lambda: not node.running)
    assert node.process is not None
    assert node.process.returncode != 0
    return node.log.read_text()


def admin_of(cluster: ProcessCluster) -> AdminClient:
    return AdminClient({"bootstrap.servers": ",".join(f"127.0.0.1:{node.kafka}" for node in cluster.nodes.values() if node.running)})


def change_metadata(admin: AdminClient, rounds: int, prefix: str) -> None:
    """Create and delete topics one by one, so that each operation is a separate entry."""
    for number in range(rounds):
        name = f"{prefix}-{number}"
        admin.create_topics([NewTopic(name, 1, 3)])[name].result(WAIT_S)
        admin.delete_topics([name])[name].result(WAIT_S)


def wait_same(cluster: Cluster, user: Login, read: Callable[[Client], object]) -> None:
    """Wait until `read` returns the same from every node. A change reaches the other nodes a moment after its response."""

    def ask_node(server: tuple[str, int]) -> object:
        with Client([server], access=Access(user)) as client:
            return read(client)

    def same() -> bool:
        first, *others = map(ask_node, parse_servers(cluster.bootstrap_servers))
        return all(other == first for other in others)

    wait_until("all nodes to have the change", same)
