"""Reports now what would fail at the next start: a running node no longer needs its configuration, some of its files, or new connections to peers.

Only real processes have this watch, because it opens files and sockets itself. The checks run on a thread.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from broker.config import NodeConfig
from broker.io.tasks import OneAtATime
from broker.node.health.problems import DEGRADED, Problem
from broker.node.parts.base import NodeBase
from chronik._base.address import split_address
from chronik._base.errors import DataDirectoryError
from wal.logs.directory import read_salt

log = logging.getLogger("chronik_server")

CHECK_EVERY_MS = 15_000
CONNECT_TIMEOUT_S = 5.0


class RestartWatch:
    """Loop thread only. A peer is reported when two connections in a row have failed, while its open ones work."""

    def __init__(self, base: NodeBase, alive: Callable[[], frozenset[int]], check_start: Callable[[], Sequence[str]]) -> None:
        """`check_start` blocks, and returns what would stop a start with the present configuration."""
        self._base = base
        self._alive = alive
        self._check_start = check_start
        self._checking = OneAtATime(base.tasks.spawn)
        self._next_ms = base.clock.now_ms() + CHECK_EVERY_MS
        self._obstacles: Sequence[str] = ()
        self._lost_file = ""
        self._failed_once: set[int] = set()
        self._refused: dict[int, str] = {}

    def run(self, now_ms: int) -> None:
        if now_ms >= self._next_ms and not self._checking.is_running():
            self._next_ms = now_ms + CHECK_EVERY_MS
            self._checking.maybe_start(self.check)

    async def would_fail(self) -> bool:
        """Whether the node would not come back from a restart. It checks afresh: the configuration is often changed just before."""
        await self._check_files()
        return bool(self._lost_file or self._obstacles)

    async def _check_files(self) -> None:
        try:
            obstacles = await asyncio.to_thread(self._check_start)
            self._lost_file = await asyncio.to_thread(self._find_lost_file)
        except OSError as error:  # such as a lack of descriptors, which says nothing about the next start
            log.warning("what a restart needs cannot be checked now: %s", error)
        else:
            for text in set(obstacles).difference(self._obstacles):
                log.warning("this node would not start again: %s", text)
            self._obstacles = obstacles

    async def check(self) -> None:
        await self._check_files()
        alive = self._alive() - {self._base.node_id}
        peers = {node: address for node, address in self._base.links.peers.items() if node in alive}
        failed = await asyncio.to_thread(partial(self._connect_to_all, peers))
        self._refused = {node: why for node, why in failed.items() if node in self._failed_once}
        self._failed_once = set(failed)

    def _find_lost_file(self) -> str:
        base = self._base
        if not read_salt(base.files, base.directory):
            return "format"
        try:
            return "node.json" if base.identities.load() is None else ""
        except DataDirectoryError:
            return "node.json"

    def _connect_to_all(self, peers: Mapping[int, str]) -> dict[int, str]:
        found = {node: why_no_connection(self._base.config, address) for node, address in peers.items()}
        return {node: f"node {node} at {peers[node]}: {why}" for node, why in found.items() if why}

    def problems(self) -> list[Problem]:
        """The mistakes of the configuration are only in the log: they may quote values, and more people may read health."""
        own, found = self._base.node_id, []
        if self._obstacles:
            action = "its log says why; correct that before you restart it, and verify it with chronik config check"
            found.append(Problem("restart_would_fail", DEGRADED, "the node would not start again with its configuration as it is now", action, own))
        if self._lost_file:
            text = f"the node would not start again: the file {self._lost_file} of its data directory and its copy are missing or damaged"
            found.append(Problem("restart_would_fail", DEGRADED, text, "restore the file, or replace the node while it still runs", own))
        action = "correct the name, the firewall or the certificates before any node is restarted (docs/operations/tls-between-nodes.md)"
        for node in sorted(self._refused.keys() & self._alive()):
            text = f"the open connections work, but no new one can be made to {self._refused[node]}"
            found.append(Problem("reconnect_would_fail", DEGRADED, text, action, own))
        return found


def why_no_connection(config: NodeConfig, address: str) -> str:
    """Connect to a Raft port as this node would after a start, and hang up. Returns "" if that works. Blocks."""
    try:
        host, port = split_address(address)
        connection = socket.create_connection((host, port), CONNECT_TIMEOUT_S)
    except (OSError, ValueError) as error:
        return str(error)
    with connection:
        tls = config.network.tls
        if tls is None or config.network.tls_mode == "accept":
            return ""
        from broker.io.key_stores import as_pem
        from raft.transport.tls import Pem, caller_context, refusal_in

        try:
            caller_context(Pem(*as_pem(tls)), tls.verifies_hosts).wrap_socket(connection, server_hostname=host).close()
        except ssl.SSLCertVerificationError as error:
            refusal = refusal_in(error)
            return refusal and f"this node refuses its certificate: {refusal}"
        except (OSError, ValueError, TypeError) as error:  # unusable files have a problem of their own, and a busy peer is no fault
            log.debug("the certificate of %s was not checked: %s", address, error)
    return ""
