"""Requests of the supervisor to the cluster: whether a worker may stop, and moves of partitions. Every wait has a time limit."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from admin_api.local import CONNECTION, TIMEOUT, Answer
from supervisor.worker import Worker

POLL_S = 0.5
_OF_NODES = {"joining", "catching_up", "stopping", "failed", "node_unreachable", "node_replaced", "replacement_waits", "replacement_impossible"}
_OF_DISKS = {"disk_full", "disk_failed", "disk_limping", "quarantined", "damaged_segment"}
_OF_GROUPS = {
    "no_leader",
    "quorum_at_risk",
    "voters_missing",
    "replica_lagging",
    "lost_partitions",
    "leaderless_partitions",
    "under_replicated_partitions",
}
OBSTACLES = frozenset(_OF_NODES | _OF_DISKS | _OF_GROUPS)
"""Problems in /health with which the cluster cannot do without a worker. A restart may be the remedy for the others."""
TEMPORARY = frozenset({TIMEOUT, CONNECTION, "no_leader", "task_running", "plan_outdated"})


class ChangeError(Exception):
    """A change of the workers is refused or has failed. `code` is for programs, as in the admin interface."""

    def __init__(self, code: str, reason: str) -> None:
        super().__init__(reason)
        self.code = code


class Cluster:
    """`workers`: the supervisor's own list. `wait_s` limits the wait for a condition, `move_s` a task. All methods raise ChangeError."""

    def __init__(self, workers: Sequence[Worker], wait_s: float, move_s: float) -> None:
        self._workers = workers
        self._wait_s, self._move_s = wait_s, move_s
        self._now = asyncio.get_running_loop().time

    async def _until(self, obstacle: Callable[[], Awaitable[str]]) -> None:
        end = self._now() + self._wait_s
        while why := await obstacle():
            if self._now() >= end:
                raise ChangeError("unhealthy", f"the cluster is not healthy: {why}; see `chronik doctor`")
            await asyncio.sleep(POLL_S)

    async def wait_healthy(self) -> None:
        """Wait until the cluster can do without a worker. All are asked, because the news of a restart takes a moment."""

        async def obstacle() -> str:
            for worker in self._workers:
                if not worker.listens:
                    return f"{worker.name} is {worker.status}"
                found = (await worker.channel.ask("/health")).json()
                if "error" in found:
                    return f"{worker.name}: {found['message']}"
                if reasons := [problem["reason"] for problem in found.get("problems", ()) if problem["code"] in OBSTACLES]:
                    return "; ".join(reasons)
            return ""

        await self._until(obstacle)

    async def rebalance(self) -> None:
        """Give new workers their share. The plan leaves out brokers that the planning worker has not heard of."""

        async def obstacle() -> str:
            members = (await self._ask("/admin/cluster")).json().get("members", ())
            known = {member["node_id"] for member in members if member["reachable"]}
            return "; ".join(f"{worker.name} is not reachable" for worker in self._workers if worker.plan.broker_id not in known)

        await self._until(obstacle)
        await self._run_task("/admin/cluster/rebalance", {})

    async def decommission(self, worker: Worker) -> None:
        """Move all replicas of a worker to other brokers, and remove it from the cluster."""
        await self._run_task("/admin/cluster/decommission", {"node_id": worker.plan.broker_id})

    async def _ask(self, target: str, content: object = None) -> Answer:
        worker = next((one for one in self._workers if one.listens and not one.leaving), self._workers[0])
        return await worker.channel.ask(target, content)

    async def _run_task(self, target: str, content: object) -> None:
        """Start a task and wait for its end. It is in the metadata, so it outlives the crash of any worker."""
        began = self._now()
        end = began + self._wait_s
        while "error" in (task := (await self._ask(target, content)).json()):
            if task["error"] == "task_running" and self._now() < began + self._move_s:  # the cluster also starts long tasks by itself
                end = self._now() + self._wait_s
            elif task["error"] not in TEMPORARY or self._now() >= end:
                raise ChangeError(task["error"], "; ".join(filter(None, (task["message"], task.get("hint")))))
            await asyncio.sleep(POLL_S)
        end = self._now() + self._move_s
        down = {worker for worker in self._workers if worker.failed or worker.leaving}
        while task["state"] == "running":
            why = next((worker.failed for worker in self._workers if worker.failed and worker not in down), "")
            if why or self._now() >= end:
                await self._ask(f"/admin/tasks/{task['id']}/cancel", {})
                why = why or f"it takes longer than workers.scale_timeout_ms ({task['message']})"
                raise ChangeError("cancelled", f"task {task['id']} is given up: {why}; see `chronik task list`")
            await asyncio.sleep(POLL_S)
            answer = await self._ask(f"/admin/tasks/{task['id']}")
            task = answer.json() if answer.status == 200 else task
        if task["state"] != "done":
            raise ChangeError(task["state"], f"task {task['id']} {task['state']}: {task['message']}")
