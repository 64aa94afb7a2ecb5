"""GrpcNetwork: implements `raft.api.Network` with gRPC, and calls between nodes. Connects the parts of this package; owns the server and all tasks.

Loop thread only. An error in a task that no peer has caused goes to `fatal`, which stops the node.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import socket
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from functools import partial
from random import Random
from typing import Any

import grpc

from chronik._base.address import split_address
from raft.api import Lane, NetworkHandler
from raft.transport.calls import CallClient, CallServer, Method
from raft.transport.client import PeerLink
from raft.transport.exchange import ExchangeService
from raft.transport.front import Front
from raft.transport.gate import Gate
from raft.transport.introspection import SERVICES, Introspection
from raft.transport.loop_calls import LoopCalls
from raft.transport.options import NetworkConfig, TransportError, UnreachableError, same_bytes, server_options
from raft.transport.poller import start_poller, stop_poller
from raft.transport.refusals import explain
from raft.transport.registry import Registry
from raft.transport.services import RaftInspector, UnaryServices
from raft.transport.snapshot import SnapshotReceiver, SnapshotService, SnapshotSource, chunk_limit_bytes
from raft.transport.tls import server_credentials
from raft.wire import NodeIdentity
from wal import system
from wal.entry import Buffer, GroupId

logger = logging.getLogger("chronik_raft")


class GrpcNetwork:
    """Order of use: `serve` for each method, `start` (opens the port), `attach` (accepts sessions), `set_peers`, …, `stop`.

    Connects to peers after `attach`, when the node has a cluster id.
    """

    __slots__ = (
        "_call_client",
        "_call_server",
        "_config",
        "_ending",
        "_front",
        "_introspection",
        "_links",
        "_loop_calls",
        "_peers",
        "_registry",
        "_rng",
        "_server",
        "_snapshots",
        "_tasks",
        "_unary",
        "port",
    )

    def __init__(self, identity: NodeIdentity, config: NetworkConfig, rng: Random, fatal: Callable[[BaseException], None]) -> None:
        """`fatal(error)` is called with errors that must stop the node. `rng` adds jitter to reconnect attempts."""
        self.port = 0
        self._config = config
        self._rng = rng
        self._registry = Registry(identity, fatal)
        self._peers: dict[int, str] = {}
        self._links: dict[int, list[asyncio.Task[None]]] = {}
        self._ending: dict[int, list[asyncio.Task[None]]] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._snapshots = SnapshotService(self._registry, config)
        self._unary = UnaryServices(self._registry)
        self._call_server = CallServer(self._registry)
        self._call_client = CallClient(self._registry, config)
        self._introspection = Introspection()
        self._server: grpc.aio.Server | None = None
        self._front = Front(config)
        self._loop_calls = LoopCalls(config)
        if not 0 < config.snapshot_chunk_bytes <= chunk_limit_bytes():
            raise TransportError(f"max_snapshot_chunk_size is {config.snapshot_chunk_bytes}; it must be between 1 and {chunk_limit_bytes()} bytes")

    async def start(self) -> None:
        """Open the port and serve; sets `port`. Raises TransportError if the address cannot be bound."""
        _check_bindable(self._config.listen)
        start_poller()
        gate = Gate(self._config, self._front.callers) if self._config.passwords or self._config.certificate_refusal else None
        server = grpc.aio.server(interceptors=[gate] if gate else [], options=server_options(self._config))
        exchange = ExchangeService(self._registry, self._config).exchange
        raft_methods = {
            **self._unary.handlers(),
            "Exchange": grpc.stream_stream_rpc_method_handler(exchange),
            "InstallSnapshot": grpc.stream_unary_rpc_method_handler(
                self._snapshots.install_snapshot, request_deserializer=same_bytes, response_serializer=same_bytes
            ),
        }
        call = grpc.unary_unary_rpc_method_handler(self._call_server.call, request_deserializer=same_bytes, response_serializer=same_bytes)
        server.add_generic_rpc_handlers(
            (
                grpc.method_handlers_generic_handler(SERVICES[0], raft_methods),
                grpc.method_handlers_generic_handler(SERVICES[1], {"Call": call}),
                *self._introspection.handlers(),
            )
        )
        try:
            self.port = self._bind(server)
        except (RuntimeError, OSError) as error:
            if isinstance(error, RuntimeError) and self._config.check_certificates is not None:  # grpcio gives no reason
                self._config.check_certificates()
            raise TransportError(_bind_text(self._config.listen, str(error))) from None
        if not self.port:
            raise TransportError(_bind_text(self._config.listen, "the address is not available"))
        await server.start()
        self._server = server
        self._front.start(partial(self._loop_calls.serve, gate, exchange) if self._config.stream_on_loop else None)

    def _bind(self, server: grpc.aio.Server) -> int:
        """Returns the port. grpcio has it alone if it can serve all callers."""
        config = self._config
        credentials = None if config.server_pem is None else server_credentials(config.server_pem, config.needs_certificates)
        is_mixed = credentials is not None and config.accepts_plain
        if not (config.stream_on_loop or is_mixed):
            return server.add_insecure_port(config.listen) if credentials is None else server.add_secure_port(config.listen, credentials)
        self._front.add_listener(server, credentials)
        if is_mixed:
            self._front.add_listener(server, None)
        return self._front.bind()

    async def stop(self) -> None:
        """Close all sessions and the server. The handler gets no more events."""
        self._registry.stopping = True
        await self._introspection.shut_down()
        tasks = [*self._tasks]
        for task in tasks:
            task.cancel()
        for sessions in self._registry.incoming:
            for session in [*sessions.values()]:
                session.end("the node stops")
        if tasks:
            await asyncio.wait(tasks)
        self._links.clear()
        await self._call_client.close()
        await self._front.close()
        if self._server is not None:
            await self._server.stop(0.3)
            self._server = None
            stop_poller()
        await self._front.stop()
        self._snapshots.close()

    def attach(
        self,
        handler: NetworkHandler,
        inspector: RaftInspector | None = None,
        source: SnapshotSource | None = None,
        receiver: SnapshotReceiver | None = None,
    ) -> None:
        """Set the handler of sessions and messages, the inspector for unary methods, and the access to snapshot files."""
        self._registry.handler = handler
        self._unary.inspector = inspector
        self._snapshots.source = source
        self._snapshots.receiver = receiver
        self._dial()

    def set_cluster_id(self, cluster_id: bytes) -> None:
        """Set the cluster id (16 bytes), after the node has created or joined a cluster. Connects to peers from now on."""
        if len(cluster_id) != 16:
            raise ValueError("a cluster id has 16 bytes")
        self._registry.identity = self._registry.identity._replace(cluster_id=cluster_id)
        self._dial()

    def set_incarnation(self, incarnation: int) -> None:
        """Call before `set_cluster_id`. A node with a new data directory must continue after the incarnations that peers have seen."""
        self._registry.identity = self._registry.identity._replace(incarnation=incarnation)

    def set_peers(self, peers: Mapping[int, str], removed: frozenset[int] = frozenset()) -> None:
        """Set the other nodes (broker id → "host:port"; our own id is ignored) and the removed ids. Sessions with unchanged peers stay open."""
        wanted = {peer: address for peer, address in peers.items() if peer != self._registry.identity.node and peer not in removed}
        for peer, address in self._peers.items():
            if wanted.get(peer) != address:
                links = self._links.pop(peer, [])
                self._ending[peer] = [task for task in self._ending.get(peer, []) if not task.done()] + links
                for task in links:
                    task.cancel()
        self._peers = wanted
        self._registry.removed = removed
        self._registry.forget(removed)
        self._dial()

    def send_request(self, peer: int, lane: Lane, parts: Sequence[Buffer]) -> bool:
        session = self._registry.outgoing[lane].get(peer)
        if session is None or session.offer(parts):
            return session is not None
        if lane is Lane.CONTROL:
            session.end("the peer does not read, and its queue is full")
        return False

    def send_answer(self, peer: int, lane: Lane, parts: Sequence[Buffer]) -> bool:
        session = self._registry.incoming[lane].get(peer)
        return session is not None and session.offer(parts)

    def ready(self, peer: int, lane: Lane, outgoing: bool) -> bool:
        session = (self._registry.outgoing if outgoing else self._registry.incoming)[lane].get(peer)
        return session is None or session.ready()

    def end_incoming(self, peer: int, lane: Lane) -> None:
        session = self._registry.incoming[lane].get(peer)
        if session is not None:
            session.end("responses were lost with our session")

    def send_snapshot(self, peer: int, group: GroupId, index: int, term: int, done: Callable[[bool], None]) -> None:
        address = self._peers.get(peer)
        if address is None or not self._snapshots.may_send(peer, group):
            logger.warning(
                "cannot send a snapshot to node %d: %s",
                peer,
                "its address is unknown" if address is None else "a transfer is already running, or too many are waiting",
            )
            asyncio.get_running_loop().call_soon(done, False)
            return

        async def transfer() -> None:
            done(await self._snapshots.send(peer, address, group, index, term))

        self._spawn(transfer(), f"snapshot to node {peer}")

    async def call(self, node: int | str, method: str, payload: bytes, timeout_ms: int | None = None) -> bytes:
        """Call `method` of a node, by broker id or "host:port". Raises RemoteError for an error response, UnreachableError if there is none."""
        if node == self._registry.identity.node:
            identity = self._registry.identity
            return await self._call_server.execute(method, identity.node, identity.cluster_id, payload)
        address = self._peers.get(node) if isinstance(node, int) else node
        if address is None:
            raise UnreachableError(f"the address of node {node} is unknown", unknown=False)
        return await self._call_client.call(address, method, payload, self._config.request_timeout_ms if timeout_ms is None else timeout_ms)

    def serve(self, method: str, handler: Callable[[int, bytes], Awaitable[bytes]], open_to_joiners: bool = False) -> None:
        """Serve `method` with `handler(sender, payload)`, which may raise RemoteError. `open_to_joiners`: nodes without a cluster id may call it."""
        typed: Method = handler
        self._call_server.serve(method, typed, open_to_joiners)

    def sessions(self) -> list[tuple[int, Lane, bool, int, int]]:
        """Open sessions as (peer, lane, outgoing, incarnation, queued bytes), for the status."""
        tables = (*self._registry.outgoing, *self._registry.incoming)
        return [(s.peer, s.lane, s.outgoing, s.incarnation, s.queued_bytes) for table in tables for s in table.values()]

    def saved_bytes(self) -> int:
        """The bytes that compression has saved in the messages that this node has sent."""
        return self._registry.saved_bytes

    def why_refused(self, address: str) -> str:
        """Why the last session or call to "host:port" has failed, if one side has refused the other; otherwise an empty text."""
        return explain(self._registry.failures.get(address, ""), self._config.channel_pem is not None)

    def _dial(self) -> None:
        registry = self._registry
        if registry.handler is None or not registry.identity.cluster_id or registry.stopping:
            return
        for peer, address in self._peers.items():
            if peer not in self._links:
                earlier = [task for task in self._ending.pop(peer, []) if not task.done()]
                links = (PeerLink(registry, self._config, self._loop_calls, self._rng, peer, lane, address) for lane in Lane)
                self._links[peer] = [self._spawn(_run_after(earlier, link), f"link to node {peer}") for link in links]

    def _spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        error = None if task.cancelled() else task.exception()
        if error is not None:
            self._registry.fatal(error)


async def _run_after(earlier: Sequence[asyncio.Task[None]], link: PeerLink) -> None:
    """Wait until the sessions with a peer's former address are closed, so that the handler gets `lost` before `open`."""
    if earlier:
        await asyncio.wait(earlier)
    await link.run()


def _check_bindable(listen: str) -> None:
    """Bind a plain socket first, because grpc does not report why binding fails."""
    try:
        host, port = split_address(listen)
    except ValueError as error:
        raise TransportError(str(error)) from None
    try:
        family, kind, protocol, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)[0]
        with socket.socket(family, kind, protocol) as trial:
            system.allow_rebinding(trial)
            trial.bind(address)
    except OSError as error:
        reason = os.strerror(error.errno) if error.errno is not None and error.errno in errno.errorcode else str(error)
        raise TransportError(_bind_text(listen, reason)) from None


def _bind_text(address: str, reason: str) -> str:
    return f"cannot listen for other nodes on {address}: {reason}; stop the process that holds the port, or set another node_addr in [cluster]"
