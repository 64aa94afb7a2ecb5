"""Network between nodes, over gRPC. On a single node it does nothing, and gRPC is not imported.

Errors of the transport are translated to OSError, on which callers retry.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from random import Random
from typing import TYPE_CHECKING, Any, Protocol

from broker.config import NodeConfig
from broker.io.machine import descriptors_for_peers
from chronik._base.address import is_wildcard, join_address
from raft.api import Lane, Network, NetworkHandler
from wal.entry import Buffer, GroupId
from wal.system import raise_descriptor_limit

if TYPE_CHECKING:
    from raft.transport.services import RaftInspector
    from raft.transport.snapshot import SnapshotReceiver, SnapshotSource

logger = logging.getLogger("chronik_cluster")

Method = Callable[[int, bytes], Awaitable[bytes]]
HANGS = "the node does not answer; its process is paused, overloaded or starting"
NOT_RUNNING = "the node is not running"
"""Parts of `why_silent`, by which health chooses its advice."""


class UnknownMethodError(ConnectionError):
    """The called node has answered that it serves no such method, as an older release does."""


class Transport(Network, Protocol):
    """The methods of `raft.transport.network.GrpcNetwork` that a node uses; described there."""

    async def start(self) -> None: ...

    async def stop(self) -> None: ...

    def attach(self, handler: NetworkHandler, inspector: RaftInspector, source: SnapshotSource, receiver: SnapshotReceiver) -> None: ...

    def set_cluster_id(self, cluster_id: bytes) -> None: ...

    def set_incarnation(self, incarnation: int) -> None: ...

    def set_peers(self, peers: Mapping[int, str]) -> None: ...

    def serve(self, method: str, handler: Method, open_to_joiners: bool = False) -> None: ...

    def saved_bytes(self) -> int: ...

    def why_refused(self, address: str) -> str: ...

    async def call(self, node: int | str, method: str, payload: bytes, timeout_ms: int | None = None) -> bytes: ...


Fatal = Callable[[BaseException], None]
Connect = Callable[[NodeConfig, int, Random, Fatal], Transport]
"""(configuration, incarnation of this process, random, fatal) -> a network that is not started yet."""


def grpc_network(config: NodeConfig, incarnation: int, random: Random, fatal: Fatal) -> Transport:
    """The network of a real node. Imports gRPC, which takes long."""
    from raft.transport import drop_removed_switch, options
    from raft.transport.network import GrpcNetwork
    from raft.wire import NodeIdentity

    drop_removed_switch()
    network = config.network
    settings = options.NetworkConfig(
        listen=join_address(config.raft_host, config.raft_port),
        connections_max=descriptors_for_peers(raise_descriptor_limit()),
        connect_timeout_ms=network.connect_timeout_ms,
        request_timeout_ms=network.request_timeout_ms,
        snapshot_timeout_ms=network.install_snapshot_timeout_s * 1000,
        snapshot_chunk_bytes=config.raft.max_snapshot_chunk_size_bytes,
        keepalive_time_ms=network.keepalive_interval_ms,
        keepalive_timeout_ms=network.keepalive_timeout_ms,
        stream_on_loop=network.stream == "loop",
        compresses=network.compression == "zstd",
        **_credentials(config),
    )
    return GrpcNetwork(NodeIdentity(b"", config.node_id, incarnation), settings, random, fatal)


def _credentials(config: NodeConfig) -> dict[str, Any]:
    """The transport's settings for TLS and logins."""
    network = config.network
    peers, uses = network.peers, network.tls_mode != "accept"
    found: dict[str, Any] = {"accepts_plain": network.tls_mode != "require"}
    if peers is not None and peers.user:
        found |= {"login": (peers.user, peers.password) if uses else None, "passwords": peers.passwords}
    if network.tls is None:
        return found
    from broker.io.node_tls import NodeCertificates, PeerRules
    from broker.security.node_certificates import certificate_refusal, name_in

    certificates = NodeCertificates(network.tls, PeerRules.of(config, own_raft_address(config)))
    current = certificates.current
    refusal = peers and certificate_refusal(peers, current().chain)
    if peers is not None and peers.principal_rules and refusal is None:  # the trust store may be a copy of that for clients
        logger.warning(
            "ACLs do not protect the Raft port: whoever has a certificate of its trust store can join as a node, because this node is no super user; "
            "if clients have such certificates, add the users of all nodes to super.users"
        )
    return found | {
        "channel_pem": current if uses else None,
        "server_pem": current,
        "check_certificates": certificates.check,
        "needs_certificates": network.needs_certificates,
        "certificate_refusal": refusal,
        "name_in_certificate": None if network.tls.verifies_hosts else name_in,
    }


def own_raft_address(config: NodeConfig) -> str:
    """The address of a node for its peers."""
    if config.advertised_raft_address:
        return config.advertised_raft_address
    for seed in config.seeds:
        if seed.node_id == config.node_id:
            return seed.address
    host = config.raft_host if not is_wildcard(config.raft_host) else config.advertised_host or "127.0.0.1"
    return join_address(host, config.raft_port)


class _NoPeers:
    """Implements `raft.api.Network` for a node that is no part of a cluster."""

    def send_request(self, peer: int, lane: Lane, parts: Sequence[Buffer]) -> bool:
        return False

    def send_answer(self, peer: int, lane: Lane, parts: Sequence[Buffer]) -> bool:
        return False

    def ready(self, peer: int, lane: Lane, outgoing: bool) -> bool:
        return True

    def end_incoming(self, peer: int, lane: Lane) -> None:
        """There is no connection to close."""

    def send_snapshot(self, peer: int, group: GroupId, index: int, term: int, done: Callable[[bool], None]) -> None:
        done(False)


class Links:
    """The connections of this node to the others. `peers`: broker id -> "host:port" of the other nodes."""

    def __init__(self, config: NodeConfig, random: Random, fatal: Fatal, connect: Connect = grpc_network) -> None:
        self.seeds = config.seeds
        self.peers: dict[int, str] = {}
        self._config = config
        self._random = random
        self._fatal = fatal
        self._connect = connect
        self._methods: list[tuple[str, Method, bool]] = []
        self._network: Transport | None = None

    @property
    def own_address(self) -> str:
        """Address of this node for its peers."""
        return own_raft_address(self._config)

    def address_of(self, node_id: int) -> str:
        """Address of this or another node; "" if unknown."""
        return self.own_address if node_id == self._config.node_id else self.peers.get(node_id, "")

    async def start(self, incarnation: int) -> None:
        """Start the Raft listener, unless this is a single node."""
        if not self._config.cluster_enabled:
            return
        self._network = self._connect(self._config, incarnation, self._random, self._fatal)
        for method, handler, open_to_joiners in self._methods:
            self._network.serve(method, handler, open_to_joiners)
        await self._network.start()

    def serve(self, method: str, handler: Method, open_to_joiners: bool = False) -> None:
        self._methods.append((method, handler, open_to_joiners))
        if self._network is not None:
            self._network.serve(method, handler, open_to_joiners)

    def set_peers(self, addresses: Mapping[int, str]) -> None:
        """Connect to these nodes, and to no others."""
        self.peers = dict(addresses)
        if self._network is not None:
            self._network.set_peers(self.peers)

    def attach(
        self, handler: NetworkHandler, inspector: RaftInspector, source: SnapshotSource, receiver: SnapshotReceiver, cluster_id: bytes
    ) -> None:
        """Allow sessions with peers from now on."""
        if self._network is not None:
            self._network.attach(handler, inspector, source, receiver)
            self._network.set_cluster_id(cluster_id)

    def set_incarnation(self, incarnation: int) -> None:
        if self._network is not None:
            self._network.set_incarnation(incarnation)

    async def stop(self) -> None:
        if self._network is not None:
            await self._network.stop()

    def saved_bytes(self) -> int:
        """The bytes that compression has saved in the messages to other nodes."""
        return self._network.saved_bytes() if self._network is not None else 0

    @property
    def network(self) -> Network:
        """For the driver, after `start`."""
        return self._network or _NoPeers()

    def send_snapshot(self, peer: int, group: GroupId, index: int, term: int, done: Callable[[bool], None]) -> None:
        self.network.send_snapshot(peer, group, index, term, done)

    # Calls

    async def call(self, node: int, method: str, payload: bytes, timeout_ms: int) -> bytes:
        """Call a method of a node. Raises OSError if there is no response."""
        return await self._call(node, method, payload, timeout_ms)

    async def call_address(self, address: str, method: str, payload: bytes, timeout_ms: int) -> bytes:
        """Call a method of the node at "host:port". Raises OSError if there is no response."""
        return await self._call(address, method, payload, timeout_ms)

    async def why_unreachable(self, address: str) -> str:
        """Try to connect to "host:port"; explain why no node responds there."""
        from raft.transport.refusals import NO_NODE

        return await self._why(address, NO_NODE)

    async def why_silent(self, address: str) -> str:
        """Like `why_unreachable`, for a node that has answered there before."""
        return await self._why(address, HANGS)

    async def _why(self, address: str, if_open: str) -> str:
        from raft.transport.client import probe

        host, _, port = address.rpartition(":")
        trouble = await probe(address, self._config.network.connect_timeout_ms)
        if not trouble:
            refusal = self._network.why_refused(address) if self._network is not None else ""
            return f"port {port} is open, but {refusal or if_open}"
        if trouble == "refused":
            return f"port {port} is closed (ConnectionRefused); {NOT_RUNNING}, or its node_addr has another port"
        if trouble.startswith("gaierror"):
            return f"host name {host} cannot be resolved; correct seed_nodes or the DNS"
        return trouble

    async def _call(self, target: int | str, method: str, payload: bytes, timeout_ms: int) -> bytes:
        if self._network is None:
            raise ConnectionError("this node is not part of a cluster (cluster.enabled is false)")
        from raft.transport.options import REFUSED_CODE, UNKNOWN_METHOD_CODE, WRONG_CLUSTER_CODE, RemoteError, UnreachableError

        try:
            return await self._network.call(target, method, payload, timeout_ms)
        except UnreachableError as error:
            if error.unknown:
                raise TimeoutError(str(error)) from error
            raise ConnectionRefusedError(str(error)) from error
        except RemoteError as error:
            kinds: dict[int, type[OSError]] = {
                WRONG_CLUSTER_CODE: ConnectionAbortedError,
                REFUSED_CODE: PermissionError,
                UNKNOWN_METHOD_CODE: UnknownMethodError,
            }
            raise kinds.get(error.code, ConnectionError)(error.text) from error
