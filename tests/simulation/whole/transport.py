"""Connections between whole nodes: sessions of their drivers, calls, and transfers of snapshot files.

`SimTransport` replaces `raft.transport.network.GrpcNetwork`, and checks sessions and calls in the same way.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from chronik._base.errors import WalError
from raft.api import Lane, NetworkHandler
from raft.transport.calls import CallServer
from raft.transport.options import RemoteError, UnreachableError
from raft.transport.registry import Registry
from raft.wire import NodeIdentity
from tests.simulation.scheduler import SECOND_US
from tests.simulation.snapshots import carry_snapshot
from tests.simulation.world import Port, SimNetwork
from wal.entry import GroupId

if TYPE_CHECKING:
    from tests.simulation.whole.cluster import WholeCluster
    from tests.simulation.whole.process import Process

HELD_US = 200_000
"""Interval of attempts to deliver a message that a cut delays."""
REQUEST_TIMEOUT_MS = 10_000


class NodeNetwork(SimNetwork):
    """Sessions between nodes that get each other's addresses from the metadata."""

    call_delay_us: Callable[[str, bytes], int] | None = None
    """A fault: returns how long a call with this method and payload waits before it is sent."""

    def _send(self, session: Any, side: int, data: bytes) -> None:
        """Like gRPC, a slow event loop needs two turns for each message of a session."""
        if turn_us := max(end.clock.turn_us for end in session.ends):
            far = session.ends[1 - side]
            far.last_us = max(far.last_us, self.scheduler.now_us) + 2 * turn_us
            super()._send(session, side, data)
            session.ends[side].busy_until_us = far.last_us - 2 * turn_us
        else:
            super()._send(session, side, data)

    def wants(self, dialler: Any, peer: int) -> bool:
        return peer in dialler.transport.peers

    def declines(self, dialler: Any, target: Any) -> bool:
        if not target.clock.alive:
            return False
        if not target.up:
            return True  # the process is starting, and accepts no sessions yet
        identity, registry = dialler.transport.registry.identity, target.transport.registry
        return bool(registry.refusal(identity.cluster_id, dialler.id, target.id, identity.incarnation))

    def _connect(self, dialler: Any, target: Any, lane: Lane) -> None:
        dialler.transport.registry.observe(target.id, target.incarnation)
        target.transport.registry.observe(dialler.id, dialler.incarnation)
        super()._connect(dialler, target, lane)


class DelayedCalls:
    """The calls on the sessions of a process (`raft.calls`), with the fault `NodeNetwork.call_delay_us`."""

    def __init__(self, process: Process) -> None:
        self._network = process.cluster.network
        self._clock = process.clock
        self._calls = process.driver.calls

    def maybe_call(self, node: int, method: str, payload: bytes, reply: Callable[[bytes | None], None]) -> bool:
        delay_of = self._network.call_delay_us
        delay_us = delay_of(method, payload) if delay_of is not None else 0
        if not delay_us:
            return self._calls.maybe_call(node, method, payload, reply)

        def call() -> None:
            if not self._calls.maybe_call(node, method, payload, reply):
                reply(None)

        self._clock.call_later(delay_us // 1000, call)
        return True


class SimTransport(Port):
    """One process's network. Implements `broker.io.links.Transport`."""

    def __init__(self, cluster: WholeCluster, process: Process, incarnation: int, fatal: Callable[[BaseException], None]) -> None:
        super().__init__(cluster.network, process.id)
        self.cluster = cluster
        self.process = process
        self.registry = Registry(NodeIdentity(b"", process.id, incarnation), fatal)
        self.server = CallServer(self.registry)
        self.peers: dict[int, str] = {}
        self._dialled: set[int] = set()
        self._source: Any = None
        self.receiver: Any = None

    async def start(self) -> None:
        self.process.transport = self

    async def stop(self) -> None:
        self.registry.stopping = True

    def serve(self, method: str, handler: Any, open_to_joiners: bool = False) -> None:
        self.server.serve(method, handler, open_to_joiners)

    def why_refused(self, address: str) -> str:
        return ""

    def saved_bytes(self) -> int:
        return 0

    def set_incarnation(self, incarnation: int) -> None:
        self.registry.identity = self.registry.identity._replace(incarnation=incarnation)

    def set_cluster_id(self, cluster_id: bytes) -> None:
        self.registry.identity = self.registry.identity._replace(cluster_id=cluster_id)
        self._dial()

    def attach(self, handler: NetworkHandler, inspector: Any, source: Any, receiver: Any) -> None:
        self.registry.handler = handler
        self._source, self.receiver = source, receiver
        self._dial()

    def set_peers(self, peers: Mapping[int, str]) -> None:
        self.peers = {peer: address for peer, address in peers.items() if peer != self.process.id}
        for peer in sorted(self._dialled - self.peers.keys()):
            for lane in Lane:
                session = self.cluster.network.sessions.get((self.process.id, peer, lane))
                if session is not None:
                    self.cluster.network.close(session, "given_up")
        self._dialled &= self.peers.keys()
        self._dial()

    def _dial(self) -> None:
        if self.registry.handler is None or not self.registry.identity.cluster_id:
            return
        self.process.joined()
        for peer in sorted(self.peers.keys() - self._dialled):
            self._dialled.add(peer)
            for lane in Lane:
                self.cluster.network.dial(self.process, peer, lane)  # type: ignore[arg-type]

    # Calls

    async def call(self, node: int | str, method: str, payload: bytes, timeout_ms: int | None = None) -> bytes:
        """Make a call. It is executed at most once; if the response is lost, the result is unknown."""
        delay_of = self.cluster.network.call_delay_us
        if delay_of is not None and (delay_us := delay_of(method, payload)):
            await asyncio.sleep(delay_us / SECOND_US)
        identity = self.registry.identity
        if node == identity.node:
            return await self.server.execute(method, identity.node, identity.cluster_id, payload)
        address = self.peers.get(node) if isinstance(node, int) else node
        target = self.cluster.listening_at(address)
        if target is None:
            await asyncio.sleep(0.001)
            raise UnreachableError(f"nothing listens at {address}", unknown=False)
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

        def settle(result: bytes | Exception) -> None:
            if answer.done():
                return
            if isinstance(result, bytes):
                answer.set_result(result)
            else:
                answer.set_exception(result)

        near, far, server = self.process, target, target.transport.server

        async def execute() -> None:
            result: bytes | Exception
            try:
                result = await server.execute(method, identity.node, identity.cluster_id, payload)
            except RemoteError as error:
                result = error
            self._carry(far, near, lambda: settle(result))

        called = far.clock  # a call that a cut has delayed must not reach the next process of that node
        self._carry(near, far, lambda: far.begin(execute()) if called.alive else None)
        limit_ms = REQUEST_TIMEOUT_MS if timeout_ms is None else timeout_ms
        near.clock.call_later(limit_ms, lambda: settle(UnreachableError(f"{method}: no answer from {address}", unknown=True)))
        far.waiting.append(lambda: near.clock.run(lambda: settle(UnreachableError(f"{method}: the connection to {address} broke", unknown=True))))
        return await answer

    def _carry(self, source: Process, target: Process, deliver: Callable[[], None]) -> None:
        """Deliver one message of a call between processes. A cut delays it."""
        network, clock = self.cluster.network, target.clock
        if not source.clock.alive:
            return
        if network.cuts[source.id, target.id]:
            network.scheduler.at(HELD_US, lambda: self._carry(source, target, deliver))
            return
        network.scheduler.at(network.scheduler.random.randrange(*network.delay_us), lambda: clock.run(deliver))

    # Snapshots

    def send_snapshot(self, peer: int, group: GroupId, index: int, term: int, done: Callable[[bool], None]) -> None:
        receiver = self.cluster.nodes[peer]
        try:
            reader = self._source.open(group, index, term)
            writer = receiver.transport.receiver.open(group, index, term, reader.size) if receiver.up else None
        except OSError, WalError:
            writer = None
        if writer is None:
            self.process.clock.call_later(1, lambda: done(False))
            return
        carry_snapshot(self.cluster, self.process, receiver, (group, index, term), reader, writer, done)
