"""Interface between the admin server and the node. `broker.node.health.status` implements it.

All methods are called on the loop thread, must not block, and return JSON types.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Protocol

from broker.metadata.mirrors import Mirror
from broker.metadata.operations.mirrors import ChangeMirror
from broker.metrics import Family
from broker.mirror.promotion import PromotionRequest
from broker.mirror.reverting import RevertRequest
from broker.partition.schemas import SchemaChecks
from broker.security.caller import Caller
from chronik._kafka.security.acls import Operation
from chronik._kafka.security.credentials import Credential

Json = Mapping[str, Any]


class ClusterMirrors(Protocol):
    """`broker.node.administration.mirrors` implements it."""

    async def listed(self) -> Sequence[Json]: ...

    async def status(self, name: str) -> Json: ...

    async def create(self, mirror: Mirror, dry_run: bool) -> Json: ...

    async def change(self, change: ChangeMirror) -> Json: ...

    async def promote(self, name: str, request: PromotionRequest) -> Json: ...

    async def revert(self, name: str, request: RevertRequest) -> Json: ...

    async def checked_status(self, name: str, topics: str) -> Json: ...

    async def verify(self, name: str, topic: str, partition: int, offset: int) -> Json: ...

    async def delete(self, name: str, delete_topics: bool) -> Json: ...


class ClusterUsers(Protocol):
    """`broker.node.administration.users` implements it and describes the methods. They raise `broker.refused.Refused`."""

    def listed(self) -> Sequence[Json]: ...

    async def create(self, name: str, credentials: Mapping[str, Credential], replace: bool) -> Json: ...

    async def delete(self, name: str) -> Json: ...


class DeletedTopics(Protocol):
    """`broker.node.administration.deleted_topics` implements it and describes the methods. They raise `broker.refused.Refused`."""

    def listed(self) -> Sequence[Json]: ...

    async def restore(self, name: str, topic_id: str, replace: bool) -> Json: ...


class ClusterUpgrade(Protocol):
    """`broker.node.administration.upgrade` implements it. The methods raise `broker.refused.Refused`."""

    def status(self) -> Json: ...

    async def finalize(self) -> Json: ...


class RemoteStorage(Protocol):
    """`broker.node.administration.remote` implements it. The methods raise `broker.refused.Refused`."""

    async def status(self) -> Json: ...

    async def verify(self, topic: str, partition: int, offset: int) -> Json: ...

    async def verify_backup(self, after: str) -> Json: ...

    async def take_over(self) -> Json: ...

    async def backups(self) -> Json: ...

    async def back_up(self, timeout_ms: int) -> Json: ...


class TopicRestore(Protocol):
    """`broker.node.administration.topic_restore` implements it. The methods raise `broker.refused.Refused`."""

    async def topics(self, at_ms: int) -> Json: ...

    async def backups_with(self, topic: str) -> Json: ...

    async def start(self, dry_run: bool, **fields: Any) -> Json: ...


class PartRestore(Protocol):
    """`broker.node.administration.part_restore` implements it. The methods raise `broker.refused.Refused`."""

    async def group(self, name: str, at_ms: int, allow_stale: bool, dry_run: bool) -> Json: ...

    async def acls(self, at_ms: int, dry_run: bool) -> Json: ...

    async def schemas(self, subject: str, at_ms: int) -> Json: ...


class ClusterOperations(Protocol):
    """Changes. `broker.node.administration.operations` implements it and describes the methods. They raise `broker.refused.Refused`."""

    @property
    def deleted_topics(self) -> DeletedTopics: ...

    @property
    def users(self) -> ClusterUsers: ...

    @property
    def mirrors(self) -> ClusterMirrors: ...

    @property
    def remote(self) -> RemoteStorage: ...

    @property
    def restores(self) -> TopicRestore: ...

    @property
    def part_restores(self) -> PartRestore: ...

    @property
    def upgrade(self) -> ClusterUpgrade: ...

    async def transfer_leader(self, target: int | None, topic: str | None, partition: int, source: int | None) -> Json: ...

    async def add_learner(self, node: int, address: str) -> Json: ...

    async def promote(self, node: int) -> Json: ...

    async def remove(self, node: int, force: bool) -> Json: ...

    def snapshot_info(self) -> Json: ...

    async def snapshot(self) -> Json: ...

    async def compact(self) -> Json: ...

    def raft_state(self, topic: str, number: int) -> Json: ...

    def log_levels(self) -> Json: ...

    def set_log_levels(self, text: str) -> Json: ...


class ClusterTasks(Protocol):
    """Long work. `broker.node.administration.movement` implements it and describes the methods. They raise `broker.refused.Refused`."""

    async def decommission(self, node: int, dry_run: bool, plan: Sequence[Json] | None, at_a_time: int, bytes_per_second: int | None) -> Json: ...

    async def rebalance(self, dry_run: bool, plan: Sequence[Json] | None, at_a_time: int, bytes_per_second: int | None) -> Json: ...

    async def reassign(self, plan: Sequence[Json], at_a_time: int, bytes_per_second: int | None, dry_run: bool) -> Json: ...

    async def restart(self, nodes: Sequence[int] | None) -> Json: ...

    def tasks(self) -> Sequence[Json]: ...

    def task(self, id_: str) -> Json: ...

    async def cancel_task(self, id_: str) -> Json: ...

    async def limit_task(self, id_: str, at_a_time: int | None, bytes_per_second: int | None) -> Json: ...


class GatewayHost(Protocol):
    """What the gateway process needs of the cluster. `broker.node.administration.gateway_host` implements it."""

    node_id: int
    schemas: SchemaChecks

    async def connect(self, end: socket.socket, node: int, caller: Caller) -> None:
        """Make `end` a Kafka connection of `caller` to a node."""

    async def ask(self, node: int, question: str, arguments: Json) -> Any:
        """The answer of a node, for msgspec's JSON encoder. Raises Refused."""


class ClusterDiagnostics(Protocol):
    """`broker.node.administration.diagnostics` implements it and describes the methods. They raise `broker.refused.Refused`."""

    @property
    def gateway(self) -> GatewayHost: ...

    async def groups(self) -> Sequence[Json]: ...

    async def group(self, name: str) -> Json: ...

    async def trace(self, key: str, topic: str, wait_s: float) -> Json: ...

    def verify(self) -> Json: ...

    def collect(self) -> Json: ...

    async def archive(self) -> bytes: ...

    def log(self) -> Sequence[str]: ...

    async def start_profile(self) -> Json: ...

    async def stop_profile(self) -> Json: ...

    def flamegraph(self) -> bytes: ...


class Logins(Protocol):
    """`broker.node.parts.http_access` implements it and describes the methods. They raise `broker.refused.Refused`."""

    async def log_in(self, login: str, proof: str) -> str: ...

    async def allows(self, user: str, host: str, operation: Operation) -> bool | None: ...


class ClusterAccess(Logins, Protocol):
    def may(self, user: str, host: str, operation: int, resource: int, name: str) -> bool: ...


class ClusterView(Protocol):
    @property
    def access(self) -> ClusterAccess: ...

    def health(self) -> tuple[int, Json]:
        """(200 or 503, {"status", "cluster_size", "is_leader", ..., "reasons"})."""

    def ready(self, exclude: Sequence[str] = ()) -> tuple[int, Json]:
        """(200, {"status":"ready"}) or (503, {"status": "not_initialized", "catching_up" with "lag_entries", or "no_leader"})."""

    def startup(self) -> tuple[int, Json]:
        """(200 or 503, {"status"}): whether the node has finished starting. Stays 200 afterwards."""

    def cluster(self) -> Json:
        """Summary of the values below."""

    def members(self) -> Sequence[Json]:
        """{"node_id", "addr", "state": "leader", "follower" or "learner", ...} of each node."""

    def leader(self) -> Json | None:
        """{"node_id", "addr", "term"} of the metadata leader, None while none is known."""

    def partitions(self) -> Iterable[Json]:
        """{"topic", "partition", "leader", "replicas", "isr"} of each partition, `__meta` first."""

    def is_electing(self) -> bool:
        """Whether many groups wait for an election."""

    def secured(self) -> bool | None:
        """Whether Kafka clients need a login, a certificate or ACLs. None: unknown, because the metadata of this node may be out of date."""

    def fingerprint(self) -> str:
        """The digest of the cluster's id; "" while the node knows none."""

    def node_info(self) -> Json:
        """Id, version, uptime, paths, disk, roles, resource use of this node."""

    def load(self) -> Json:
        """Readiness, and counters of requests and CPU time since the start."""

    def families(self) -> Iterable[Family]:
        """All metrics."""
