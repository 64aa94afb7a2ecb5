"""Kafka listener: accepts client connections, limits their number, closes idle and slow ones. Runs on the loop thread."""

from __future__ import annotations

import asyncio
import errno
import logging
import socket
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from broker.config import PLAIN_LISTENER, ListenerConfig, TlsConfig, WorkersConfig
from broker.memory import UNBOUNDED_BYTES, MemoryBudget
from broker.network.connection import Connection
from broker.network.dispatcher import Dispatcher
from broker.network.limits import ConnectionLimits
from broker.network.memory_limiter import MemoryLimiter
from broker.network.pressure import Pressure
from broker.network.stats import NetworkStats
from broker.network.tls import Certificates, Greeting, Handshakes
from broker.network.turns import Turns
from chronik._base.address import AddressError, canonical_host, host_of, is_wildcard, join_address
from chronik._base.place import advice_for
from raft.api import Clock
from wal.entry import Buffer
from wal.troubles import Trouble

if TYPE_CHECKING:
    from broker.network.balancing import Balancer

log = logging.getLogger("chronik_server")

RECEIVE_BUFFER_BYTES = 64 * 1024
SHORT_RECEIVE_BYTES = 4 * 1024
"""Bytes per read while the memory budget is short."""
SWEEP_MS = 5_000
WARNINGS_PER_SWEEP = 20
BACKLOG = 128
"""Connections that wait to be accepted. The event loop accepts all of them in one turn, which takes about 0.1 ms for each."""
REST_FACTOR = 3
"""Administrative requests get a quarter of the time."""
CROWDED_IDLE_MS = 30_000
"""Idle limit of a connection while more than half of the allowed connections are open."""
FULL = Trouble("connections_refused", "raise that limit, or find the clients that leave connections open", after_ms=10_000)


class ListenError(AddressError):
    """The listener could not bind its address. The text says why and what to do."""


class Sharing(NamedTuple):
    """How a worker shares ports with the others of its machine. `directory`: that of their Unix sockets."""

    directory: Path
    worker: int
    config: WorkersConfig
    is_healthy: Callable[[], bool]


class KafkaListener:
    """Accepts client connections on all ports of a node, which share its limits.

    Use: `await start(host, port)`, later `await stop(grace_ms)`. After `start`, `port` is the bound port, also for port 0.
    Invariant: `receive_view` holds data only during one `buffer_updated` call, so all connections can share it.
    """

    __slots__ = (
        "_balancers",
        "_by_host",
        "_certificates",
        "_clock",
        "_closed",
        "_connections",
        "_handshakes",
        "_memory_limiter",
        "_paused_ms",
        "_receive_buffer",
        "_servers",
        "_sweeping",
        "_warnings",
        "_warnings_dropped",
        "administrative_turns",
        "admit",
        "budget",
        "call_soon",
        "cpu",
        "dispatch",
        "limits",
        "max_connections",
        "memory",
        "opened",
        "pipelined_keys",
        "port",
        "pressure",
        "receive_view",
        "stats",
        "steady_keys",
        "steady_turns",
    )

    def __init__(
        self,
        dispatcher: Dispatcher,
        clock: Clock,
        stats: NetworkStats,
        pressure: Pressure | None = None,
        limits: ConnectionLimits | None = None,
        max_connections: int = 2**31 - 1,
        budget: MemoryBudget | None = None,
    ) -> None:
        self.dispatch: Callable[[Connection, Buffer], None] = dispatcher.dispatch
        self.steady_keys = dispatcher.steady_keys
        self.pipelined_keys = dispatcher.pipelined_keys
        self.cpu = dispatcher.cpu
        self._clock = clock
        self._paused_ms = 0  # Sweeps were this late in all. No client was read in that time, so it counts for no time limit.
        self.stats = stats
        self.pressure = pressure if pressure is not None else Pressure()
        self.limits = limits if limits is not None else ConnectionLimits()
        self.max_connections = max_connections
        self.receive_view = self._receive_buffer = memoryview(bytearray(RECEIVE_BUFFER_BYTES))
        self.port = 0
        self.opened: Callable[[Connection], None] = lambda connection: None
        """Called for each new connection, before its first request."""
        self.admit: Callable[[Connection, str, int], str] = lambda connection, host, already_open: ""
        """Returns why a further connection from an address is refused, or ""."""
        self._by_host: Counter[str] = Counter()
        self.call_soon: Callable[[Callable[[], None]], Any] = clock.call_soon
        self.steady_turns = Turns(lambda callback: self.call_soon(callback), clock.call_later, 0)
        self.administrative_turns = Turns(lambda callback: self.call_soon(callback), clock.call_later, REST_FACTOR)
        self._connections: set[Connection] = set()
        self.budget = budget if budget is not None else MemoryBudget(UNBOUNDED_BYTES)
        self.memory = self.budget.account("clients")
        self._memory_limiter = MemoryLimiter(self.budget, self._connections, clock)
        self._servers: list[tuple[str, asyncio.Server]] = []  # with the name of its listener
        self._balancers: dict[str, Balancer] = {}  # by the name of their listener
        self._closed: set[str] = set()  # listeners whose TLS handshakes may still end
        self._certificates: dict[TlsConfig, Certificates] = {}
        self._handshakes = Handshakes(self.limits.descriptors, self._refused, is_fast=True)
        self._sweeping = False
        self._warnings = 0
        self._warnings_dropped = 0
        self.pressure.subscribe(self._pressure_changed)
        self.pressure.on_disconnect(self._disconnect_producers)
        self.budget.subscribe(self._memory_changed)

    async def start(self, host: str, port: int, reuse_port: bool = False, via: ListenerConfig = PLAIN_LISTENER) -> None:
        """Listen on `host` ("" = all addresses) and `port`, with the security of `via`. Raises ListenError or TlsError.

        May be called again for a further port; `port` is the first one. `reuse_port`: other processes listen on the same port.
        """
        loop = asyncio.get_running_loop()
        self.call_soon = loop.call_soon
        if via.tls is not None and via.tls not in self._certificates:
            self._certificates[via.tls] = Certificates(via.tls)
        self._closed.discard(via.name)
        create = partial(self._new_connection, via)
        backlog = self._backlog()
        try:
            if ":" in host and is_wildcard(host):
                server = await loop.create_server(create, sock=_dual_stack(port, reuse_port), backlog=backlog)
            else:
                server = await loop.create_server(create, host or None, port, backlog=backlog, reuse_port=reuse_port or None)
        except OSError as error:
            raise ListenError(_explain(error, host, port)) from error
        bound = server.sockets[0].getsockname()[1]
        if not self._sweeping:
            self.port = bound
            self._sweeping = True
            self._schedule_sweep()
        self._servers.append((via.name, server))
        log.info("Kafka listener on %s%s%s", join_address(host or "*", bound), " with TLS" if via.tls else "", via.name and f" ({via.name})")

    async def share(self, via: ListenerConfig, sharing: Sharing) -> None:
        """Take this worker's part of the connections to `via.shared_port`. Call it after `start` for `via.port`. Raises ListenError."""
        from broker.network.balancing import Balancer  # they need Linux
        from broker.network.shared_socket import SharedSocket

        own = [(one.family, one.getsockname()) for name, server in self._servers if name == via.name for one in server.sockets]
        address = join_address(via.host or "*", via.shared_port)

        def bind() -> list[socket.socket]:
            is_dual = ":" in via.host and is_wildcard(via.host) and socket.has_dualstack_ipv6()
            options: dict[str, Any] = {"backlog": self._backlog(), "reuse_port": True, "dualstack_ipv6": is_dual}
            return [socket.create_server((host, via.shared_port, *rest), family=family, **options) for family, (host, _, *rest) in own]

        def count() -> int:
            return len(self._connections) + self._handshakes.count

        if not own:  # it was closed meanwhile
            return
        try:
            shared = await asyncio.to_thread(SharedSocket, sharing.directory, sharing.worker, address, bind)
        except OSError as error:
            raise ListenError(_explain(error, via.host, via.shared_port)) from error
        if via.name in self._closed or not self._sweeping:
            shared.close()
            return
        create = partial(self._new_connection, via)
        self._balancers[via.name] = Balancer(shared, sharing.worker, sharing.config, create, count, sharing.is_healthy)
        log.info("Kafka listener on %s, with the other workers (%s)", address, sharing.config.balancing)

    def _backlog(self) -> int:
        """The loop accepts the whole backlog before any connection can be refused, so it must fit into the reserved descriptors."""
        return min(BACKLOG, max(self.limits.descriptors // 8, 16))

    def _report_count(self) -> None:
        for balancer in self._balancers.values():
            balancer.report()

    def close_ports(self, name: str) -> None:
        """Close the ports of one listener and their connections, at once. `start` opens them again."""
        for own, server in self._servers:
            if own == name:
                server.close()
        self._servers = [(own, server) for own, server in self._servers if own != name]
        if name in self._balancers:
            self._balancers.pop(name).close()
        self._closed.add(name)
        for connection in list(self._connections):
            if connection.via.name == name:
                connection.close()

    async def stop(self, grace_ms: int = 5_000) -> None:
        """Stop accepting and reading, wait up to `grace_ms` for the responses in flight, then close."""
        self._sweeping = False
        servers, self._servers = self._servers, []
        for _, server in servers:
            server.close()
        while self._balancers:
            self._balancers.popitem()[1].close()
        self._handshakes.stop()
        for connection in list(self._connections):
            connection.stop_reading()
        deadline_ms = self._clock.now_ms() + grace_ms
        while any(connection.slots for connection in self._connections) and self._clock.now_ms() < deadline_ms:  # noqa: ASYNC110 - only while stopping
            await asyncio.sleep(0.01)
        for connection in list(self._connections):
            connection.close()
        # The loop calls connection_lost once a write buffer is empty.
        while self._connections and self._clock.now_ms() < deadline_ms:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        if servers:
            log.info("Kafka listener on port %d stopped", self.port)

    @property
    def connections(self) -> set[Connection]:
        return self._connections

    @property
    def share_bytes(self) -> int:
        return self._memory_limiter.share_bytes

    @property
    def connection_limit(self) -> int:
        """Connections that may be open at a time."""
        return min(self.max_connections, self.limits.descriptors)

    def register(self, connection: Connection, descriptor: int) -> bool:
        host = canonical_host(host_of(connection.peer))
        descriptor = max(descriptor, len(self._connections))  # One with a `LeftoverTransport` counts as if its socket were open.
        if len(self._connections) >= self.max_connections:
            reason = f"max.connections ({self.max_connections}) is reached"
        elif descriptor >= self.limits.descriptors:
            limit = advice_for(machine="ulimit -n", container="--ulimit nofile of the container", pod="that of the container runtime")
            reason = f"{descriptor} file descriptors are open, the rest is reserved for the log and for other nodes; raise the limit ({limit})"
        else:
            reason = ""
        if reason:
            self.stats.troubles.report(FULL, f"new connections are refused: {reason}")
        if connection.via.name in self._closed:
            reason = "its port is closed"
        if reason := reason or self.admit(connection, host, self._by_host[host]):
            self._refused(f"connection from {connection.peer} refused: {reason}")
            return False
        self._connections.add(connection)
        self._by_host[host] += 1
        self.stats.connections += 1
        self.stats.connections_opened += 1
        self._report_count()
        self.opened(connection)
        return True

    def _refused(self, reason: str) -> None:
        self.stats.connections_refused += 1
        self.warn(reason)

    def forget(self, connection: Connection) -> None:
        if connection in self._connections:
            self._connections.discard(connection)
            self.stats.connections -= 1
            self._report_count()
            host = canonical_host(host_of(connection.peer))
            self._by_host[host] -= 1
            if not self._by_host[host]:
                del self._by_host[host]

    def warn(self, text: str) -> None:
        """Log a warning, at most WARNINGS_PER_SWEEP per sweep, so that a port scan does not flood the log."""
        if self._warnings < WARNINGS_PER_SWEEP:
            self._warnings += 1
            log.warning("%s", text)
        else:
            self._warnings_dropped += 1

    def sweep(self) -> None:
        """Close idle and slow connections; reset the limit of warnings."""
        now_ms = self._clock.now_ms() - self._paused_ms
        idle_ms = self.limits.idle_ms
        if 2 * len(self._connections) > self.connection_limit and not 0 <= idle_ms < CROWDED_IDLE_MS:
            idle_ms = CROWDED_IDLE_MS
        for connection in list(self._connections):
            connection.sweep(now_ms, idle_ms)
        if self._warnings_dropped:
            log.warning("%d more warnings about connections were suppressed", self._warnings_dropped)
        self._warnings = self._warnings_dropped = 0

    def _new_connection(self, via: ListenerConfig) -> asyncio.BaseProtocol:
        if via.tls is None:
            return Connection(self, via)
        certificates = self._certificates[via.tls]
        certificates.refresh()
        return Greeting(self._handshakes, certificates.context, lambda: Connection(self, via))

    def _schedule_sweep(self) -> None:
        self._clock.call_later(SWEEP_MS, partial(self._sweep, self._clock.now_ms() + SWEEP_MS))

    def _sweep(self, due_ms: int) -> None:
        if self._sweeping:
            self._schedule_sweep()  # first, so that an error does not end the sweeps
            self._paused_ms += max(self._clock.now_ms() - due_ms, 0)
            self.sweep()
            for certificates in self._certificates.values():
                certificates.refresh()

    def _memory_changed(self, short: bool) -> None:
        self.receive_view = self._receive_buffer[:SHORT_RECEIVE_BYTES] if short else self._receive_buffer
        self._memory_limiter.changed(short)

    def _pressure_changed(self, paused: bool) -> None:
        for connection in list(self._connections):
            connection.pressure_changed(paused)

    def _disconnect_producers(self) -> None:
        for connection in list(self._connections):
            if connection.produces:
                connection.close()


def _dual_stack(port: int, reuse_port: bool) -> socket.socket:
    """A socket for all IPv6 and IPv4 addresses. The event loop's own would refuse IPv4."""
    bound = socket.create_server(("::", port), family=socket.AF_INET6, reuse_port=reuse_port, dualstack_ipv6=socket.has_dualstack_ipv6())
    return socket.socket(proto=socket.IPPROTO_TCP, fileno=bound.detach())  # asyncio sets TCP_NODELAY only if the protocol is named


def _explain(error: OSError, host: str, port: int) -> str:
    where = join_address(host or "*", port)
    if error.errno == errno.EADDRINUSE:
        owner = _owner_of(port)
        return f"Port {port} already in use{owner}. Stop that process, or choose another port with --kafka-port or kafka_port in chronik.toml."
    if error.errno == errno.EACCES:
        return f"No permission to listen on {where}. Ports below 1024 need CAP_NET_BIND_SERVICE; choose a higher one with --kafka-port."
    all_skipped = error.errno is None  # newer versions of asyncio skip each address that is not available, and then fail without a code
    if error.errno == errno.EADDRNOTAVAIL or all_skipped or isinstance(error, socket.gaierror):
        return f"{host!r} is not an address of this machine. Listen on 0.0.0.0 and set advertised_host to the name that clients use."
    return f"Can not listen on {where}: {error.strerror or error}"


def _owner_of(port: int) -> str:
    """ " by pid N (name)" if the process that listens on `port` is visible to us, else ""."""
    import psutil

    try:
        for one in psutil.net_connections(kind="tcp"):
            if one.status == psutil.CONN_LISTEN and one.laddr and one.laddr.port == port and one.pid:
                return f" by pid {one.pid} ({psutil.Process(one.pid).name()})"
    except psutil.Error, OSError:
        return ""
    return ""
