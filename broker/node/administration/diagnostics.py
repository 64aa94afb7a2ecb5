"""Diagnostics for operators: lag of consumer groups, traces of single requests, CPU profiles, checks of files, archives for bug reports."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from broker.io.recent_log import recent_lines
from broker.node.administration import command_tasks
from broker.node.administration.gateway_host import GatewayHost
from broker.node.administration.profiling import Profiler
from broker.node.parts.base import NodeBase
from broker.node.parts.local_tasks import LocalTasks
from broker.node.parts.member import Member
from broker.node.parts.progress import Progress
from broker.node.parts.tracing import Wanted
from broker.refused import Refused
from raft.core.cluster_id import shown_id

Json = Mapping[str, Any]


class Diagnostics:
    """Implements `admin_api.view.ClusterDiagnostics`."""

    def __init__(self, base: NodeBase, progress: Progress, tasks: LocalTasks, gateway: GatewayHost) -> None:
        self.gateway = gateway
        self._tasks = tasks
        self._base = base
        self._progress = progress
        self.profiler = Profiler()

    def _member(self) -> Member:
        member = self._progress.member
        if member is None:
            raise Refused("no_leader", "the node has not joined its cluster yet", "see /health for what it waits for")
        return member

    async def groups(self) -> Sequence[Json]:
        """Lag and status of all consumer groups, without their partitions."""
        found = msgspec.to_builtins(await self._member().lags.find())
        return [{name: value for name, value in one.items() if name not in ("partitions", "history")} for one in found]

    async def group(self, name: str) -> Json:
        """Lag and status of one consumer group, with its partitions."""
        found = await self._member().lags.find(name)
        if not found:
            raise Refused("not_found", f"there is no consumer group {name}", "see /admin/groups; a new group appears after some seconds")
        built: dict[str, Any] = msgspec.to_builtins(found[0])
        return {**built, "cluster_id": shown_id(self._base.image().cluster_id)}

    async def trace(self, key: str, topic: str, wait_s: float) -> Json:
        """Trace the next Produce request that has a record with this key, on any node."""
        if topic and topic not in self._base.image().topics:
            raise Refused("not_found", f"there is no topic {topic}", "see /admin/cluster/partitions")
        found = await self._member().tracing.find(Wanted(key, topic, round(1000 * wait_s)))
        if found is None:
            text = f"no record with the key {key} was produced within {wait_s:g} s"
            raise Refused("not_found", text, "produce one meanwhile, or wait longer; requests without acknowledgement (acks=0) are not traced")
        built: dict[str, Any] = msgspec.to_builtins(found)
        return built

    def verify(self) -> Json:
        """Check all files of this node. Returns the task."""
        base = self._base
        return self._tasks.start(f"verify node {base.node_id}", "bytes", partial(command_tasks.verify, base.config)).shown(base.wall_time_ms())

    def collect(self) -> Json:
        """Save the state of all nodes in an archive on this node. Returns the task."""
        base = self._base
        return self._tasks.start("collect diagnostics", "nodes", partial(command_tasks.collect, base.config)).shown(base.wall_time_ms())

    async def archive(self) -> bytes:
        """The last archive of `collect`."""
        try:
            return await asyncio.to_thread((self._base.config.data_dir / command_tasks.ARCHIVE).read_bytes)
        except FileNotFoundError:
            raise Refused("not_found", "this node has no archive of diagnostics", "POST /admin/diagnostics, and wait for the task") from None

    def log(self) -> Sequence[str]:
        """The last log lines of this node."""
        return recent_lines()

    async def start_profile(self) -> Json:
        await self.profiler.start()
        return {"state": "running"}

    async def stop_profile(self) -> Json:
        return {"state": "done", "size_bytes": await self.profiler.stop()}

    def flamegraph(self) -> bytes:
        return self.profiler.flamegraph()
