"""The node, for the services of the gateway: Kafka clients that act as a user, rights, and reports. Methods block; any thread may call them."""

from __future__ import annotations

import json
import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import msgspec

from admin_api.handover import Handover
from broker.refused import Refused
from broker.security.acls import CLUSTER_NAME, OPERATIONS
from broker.security.caller import Caller
from chronik import _processes as processes
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.connection.login import Access
from chronik._kafka.security.acls import Operation, Resource
from wal.troubles import Trouble

__all__ = ["ITSELF", "Caller", "Node", "Refused"]

ITSELF = Caller("gateway", "127.0.0.1", unlimited=True)
ANSWER_S = 40.0


class Node:
    """`channel`: the link to `admin_api.gateway`."""

    def __init__(self, channel: Handover, node_id: int) -> None:
        self.node_id = node_id
        self._channel = channel

    def client(self, caller: Caller = ITSELF, seconds: float = 10.0) -> Client:
        """Reaches all brokers, whatever their listeners require. They apply the ACLs and quotas of `caller`. For one thread at a time."""
        return _TunnelClient(self, caller, seconds)

    def identify(self, scope: Mapping[str, Any]) -> Caller:
        """Who has sent an HTTP request, by the rules of `admin_api.registry`. Raises Refused."""
        known: Caller | None = scope.get("state", {}).get("caller")
        if known is not None:
            return known
        return msgspec.convert(self._ask_about("identify", scope), Caller)

    def is_operator(self, scope: Mapping[str, Any]) -> bool:
        """Whether the admin port would let an HTTP request change the cluster. Raises Refused for a wrong token."""
        return bool(self._ask_about("is_operator", scope))

    def _ask_about(self, question: str, scope: Mapping[str, Any]) -> Any:
        headers = [(name.decode("latin-1"), value.decode("latin-1")) for name, value in scope["headers"]]
        certificate = scope.get("certificate") or b""
        request = {name: scope[name] for name in ("client", "server", "scheme", "method", "path")}
        return self.ask(question, request=request, headers=headers, certificate=certificate.hex())

    def may(self, caller: Caller, operation: Operation, resource: Resource, name: str = CLUSTER_NAME) -> bool:
        return bool(self.allowed(caller, operation, resource, [name]))

    def allowed(self, caller: Caller, operation: Operation, resource: Resource, names: Sequence[str]) -> set[str]:
        """Those of `names` on which the ACLs allow the operation."""
        if caller.unlimited:
            return set(names)
        return set(self.ask("allowed", user=caller.user, host=caller.host, operation=operation, resource=resource, names=list(names)))

    def operations(self, caller: Caller, resource: Resource, name: str) -> Sequence[Operation]:
        """All that the ACLs allow on a resource."""
        if caller.unlimited:
            return OPERATIONS[resource]
        return [Operation(code) for code in self.ask("operations", user=caller.user, host=caller.host, resource=resource, name=name)]

    def is_finalized(self, level: int) -> bool:
        """Whether the formats of a level of `broker.metadata.levels` may be stored. Raises Refused."""
        return bool(self.ask("is_finalized", level=level))

    def is_complete(self, name: str, topic_id: bytes) -> bool:
        """Whether a topic is known to have everything that was ever committed under its name. Raises Refused."""
        return bool(self.ask("is_complete", name=name, topic_id=topic_id.hex()))

    def report(self, kind: Trouble, reason: str, subject: str = "") -> None:
        """`Troubles.report` of the node. Does not wait for it, so the event loop may call this."""
        with suppress(OSError), self.open({"question": "report", "node": self.node_id}, 0) as end:
            end.sendall(msgspec.json.encode({"kind": kind, "reason": reason, "subject": subject}))

    def audit(self, caller: Caller, action: str, result: str, **details: Any) -> None:
        """Write to the node's audit log. As there, a failure stops no request."""
        with suppress(Refused):
            self.ask("audit", action=action, result=result, user=caller.user, host=caller.host, details=details)

    def ask(self, question: str, node: int | None = None, **arguments: Any) -> Any:
        """Ask this or another node; `broker.node.administration.gateway_host` has the questions. Checks no rights. Raises Refused."""
        try:
            with self.open({"question": question, "node": self.node_id if node is None else node}, ANSWER_S) as end, end.makefile("rb") as file:
                end.sendall(json.dumps(arguments).encode())
                end.shutdown(socket.SHUT_WR)
                result = msgspec.json.decode(file.read())
        except (OSError, msgspec.DecodeError) as error:
            raise Refused("unavailable", f"node {self.node_id} gave no answer: {error}", "see its log, or use another node") from error
        if "refused" in result:
            raise Refused(*result["refused"])
        return result["answer"]

    def open(self, description: Mapping[str, Any], seconds: float) -> socket.socket:
        """A socket whose other end the node has."""
        own, other = processes.socket_pair()
        with other:
            self._channel.send(other, msgspec.json.encode(description))
        own.settimeout(seconds)
        return own


class _TunnelClient(Client):
    """The address of a broker is ("node", its id). `broker.node.administration.tunnels` is the other side."""

    def __init__(self, node: Node, caller: Caller, seconds: float) -> None:
        super().__init__([("node", node.node_id)], seconds, access=Access(acts_for=caller.user))
        self._node = node
        self._caller = caller

    def _address(self, node_id: int, host: str, port: int) -> tuple[str, int]:
        return "node", node_id

    def _open(self, address: tuple[str, int]) -> Connection:
        end = self._node.open({"caller": self._caller, "node": address[1]}, self.seconds)
        try:
            if (greeting := end.recv(1024)) != b"\0":
                raise ConnectionRefusedError(greeting.decode(errors="replace"))
        except OSError:
            end.close()
            raise
        return Connection(*address, self.seconds, "chronik-gateway", self.access, connected=end)
