"""Leads a restore, on the seed with the lowest id: gathers the seeds, sends the plan, waits for all shares, and founds the cluster.

No node becomes a member before the founding, and that is decided only when all nodes have just reported whole shares. The decision is saved before
it is sent, and no node gets the plan afterwards. So a broker that may have voted is never filled a second time under its old replica ids.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Collection, Mapping

import msgspec

from broker.backup.archive import MANIFESTS, Archive, BackupError, Manifest, moment
from broker.backup.restore.cluster.filling import End, share_bytes
from broker.backup.restore.cluster.metadata import image_of, take_over
from broker.backup.restore.nodes import deciding
from broker.backup.restore.nodes.deciding import NO_BACKUP, Planner, Request, agreed, choose
from broker.backup.restore.nodes.failures import Cause, Refusal
from broker.backup.restore.nodes.jobs import lines_on_jobs
from broker.backup.restore.nodes.machine import BEGIN_AGAIN, Machine
from broker.backup.restore.nodes.messages import Founding, Order, Plan, Status
from broker.backup.restore.nodes.report import Notices, amount, say
from broker.backup.restore.nodes.seeds import Seeds
from broker.backup.restore.nodes.share import crc_of
from broker.config import WORKER_STRIDE
from broker.metadata.joining.bootstrap import Answer, BootstrapDecision, ClusterInfo, Refuse, Wait
from broker.metadata.records import PrefixClaimed
from broker.remote.threads import on_thread
from chronik._values.size import size_text
from raft.core.cluster_id import new_cluster_id, shown_id

DECISION = "decision"
PAUSE_S_MIN = 0.01
PAUSE_S_MAX = 1.0
PAUSE_SHARE = 0.02
"""Of the time so far, so that asking costs a short restore little time, and a long one little CPU."""


class Creator:
    """`run` raises Refusal, and the errors of `machine.EXPECTED`."""

    def __init__(self, machine: Machine, seeds: Seeds, request: Request) -> None:
        self._machine = machine
        self._seeds = seeds
        self._request = request
        self._node = machine.config.node_id
        self._notices = Notices()
        self._started_s = time.monotonic()

    async def run(self) -> None:
        plan = self._machine.plan
        founding = self._machine.folder.load(DECISION, Founding)
        if plan is None or founding is None:
            plan, manifest, claim = await self._prepare()
            statuses = await self._fill(plan, manifest)
            founding = deciding.founding(plan, manifest, statuses.values(), claim)
            self._machine.folder.save(DECISION, founding)
        order = Order(plan.cluster_id, founding=founding)
        await self._found(order, _nodes_of(plan) - {self._node})
        await self._found(order, {self._node})  # last, because this removes the decision

    # Before the first download

    async def _prepare(self) -> tuple[Plan, Manifest, PrefixClaimed | None]:
        """The plan is this node's own, else that of another node, else a new one."""
        if self._machine.plan is None and self._seeds.others:
            await on_thread(self._check_bucket)  # a mistake must not wait for the other seeds
        statuses = await self._gather()
        plan = next((status.plan for status in statuses.values() if status.plan), None)
        if plan is None:
            joiners = self._seeds.others.keys() - statuses.keys()
            cluster_id = new_cluster_id(secrets.token_bytes(16)).hex()
            planner = Planner(self._machine.config, self._request, statuses, joiners, cluster_id, secrets.token_hex(8))
            return await on_thread(self._begin, planner)
        for node, status in statuses.items():
            self._check(node, status, plan)
        if missing := _nodes_of(plan) - {self._node, *self._seeds.others}:
            raise Refusal(Cause.USAGE, f"this restore began with node {min(missing)}, which is no longer in seed_nodes; add it, or {BEGIN_AGAIN}")
        return await on_thread(self._resume, plan)

    def _check_bucket(self) -> None:
        if not self._machine.store.open().list(MANIFESTS):
            raise BackupError(NO_BACKUP)

    async def _gather(self) -> dict[int, Status]:
        """Wait until all seeds run without a cluster, as for any new cluster. Returns the status of those that restore, this node's first."""
        while True:
            answers = await self._seeds.infos()
            reasons = self._reasons_to_wait(answers)
            if not reasons:
                restoring = [node for node, answer in answers.items() if isinstance(answer, ClusterInfo) and answer.restoring]
                statuses = await self._ask(dict.fromkeys([self._node, *restoring], Order()))
                reasons = [f"node {node} does not answer" for node in restoring if node not in statuses]
                if not reasons:
                    return statuses
            self._notices.waiting(reasons)
            await self._pause()

    def _reasons_to_wait(self, answers: Mapping[int, Answer]) -> Collection[str]:
        """Raises Refusal if a seed has a cluster: this node may only have lost its disk, and would take the bucket from the running cluster."""
        for node, answer in answers.items():
            if isinstance(answer, ClusterInfo) and answer.cluster_id:
                raise Refusal(
                    Cause.USAGE,
                    f"nothing is restored, because seed {self._seeds.others[node]} belongs to cluster {shown_id(answer.cluster_id)}. "
                    "To replace this node's disk, remove --restore-from and --take-over (docs/operations/disk-lost.md); "
                    "to restore, empty the data directories of all nodes",
                )
        seeds = self._machine.config.seeds if answers else ()
        decision = BootstrapDecision(self._node, seeds, None, data_exists=False, restoring=True).decide(answers)
        if isinstance(decision, Refuse):
            raise Refusal(Cause.USAGE, decision.text)
        return decision.reasons if isinstance(decision, Wait) else ()

    def _begin(self, planner: Planner) -> tuple[Plan, Manifest, PrefixClaimed | None]:
        """Blocks. The plan is tried before the takeover, so that a refused restore locks nobody out."""
        archive = Archive(self._machine.store.open())
        plan, manifest = planner.plan(archive)
        claim = self._take_over(plan, manifest)
        if claim is not None:
            plan, manifest = planner.plan(archive)  # the old cluster may have run until now
        newest = manifest if self._request.at_ms is None else choose(archive, None, allows_partial=True)[0]
        plan = msgspec.structs.replace(plan, differences=(*plan.differences, *lines_on_jobs(manifest, newest, archive.bucket)))
        self._machine.accept(plan, manifest)
        say(f"Restoring backup {plan.number} of {moment(plan.time_ms)}: {size_text(manifest.size_bytes())}")
        for line in plan.differences:
            say(line)
        if planner.joiners:
            say(f"Nodes {sorted(planner.joiners)} run without --restore-from, so they copy their replicas from the others afterwards.")
        return plan, manifest, claim

    def _resume(self, plan: Plan) -> tuple[Plan, Manifest, PrefixClaimed | None]:
        """Blocks."""
        manifest = self._machine.manifest(plan)
        self._machine.accept(plan, manifest)
        say(f"Continuing the restore of backup {plan.number} of {moment(plan.time_ms)}")
        return plan, manifest, self._take_over(plan, manifest)

    def _take_over(self, plan: Plan, manifest: Manifest) -> PrefixClaimed | None:
        if not self._request.takes_over:
            return None
        return take_over(self._machine.store.open(), manifest.origin, plan.cluster_id, plan.token, f"the restore on node {self._node}")

    # Downloads

    async def _fill(self, plan: Plan, manifest: Manifest) -> dict[int, Status]:
        """Repeat the orders until one round of answers shows all records, and all groups for the ends of these records."""
        nodes = sorted(_nodes_of(plan))
        image = image_of(plan.metadata)
        total_bytes = sum(share_bytes(image, manifest, broker) for broker in plan.brokers)
        order = Order(plan.cluster_id, self._request.allows_partial)
        statuses: dict[int, Status] = {}
        done_bytes: dict[int, int] = {}
        while True:
            with_plan = msgspec.structs.replace(order, plan=plan)
            statuses = await self._ask({node: with_plan if node in statuses and statuses[node].lacks_plan else order for node in nodes})
            for node, status in statuses.items():
                self._check(node, status, plan)
            ends = _ends(statuses.values()) if len(statuses) == len(nodes) else None
            if ends is not None and all(status.groups and status.groups.ends_crc == crc_of(ends) for status in statuses.values()):
                return statuses
            is_new_stage = ends is not None and order.ends is None
            order = msgspec.structs.replace(order, ends=ends)
            done_bytes |= {node: status.done_bytes for node, status in statuses.items()}
            self._notices.progress(f"Restoring: all nodes have {amount(sum(done_bytes.values()), total_bytes)}")
            troubles = [f"node {node}: {status.trouble}" for node, status in statuses.items() if status.trouble and node != self._node]
            self._notices.waiting([*(_absent(node) for node in nodes if node not in statuses), *troubles])
            if not is_new_stage:
                await self._pause()

    def _check(self, node: int, status: Status, plan: Plan) -> None:
        if status.cluster_id not in ("", plan.cluster_id):
            raise Refusal(Cause.DATA_DIRECTORY, f"node {node} has a part of another restore; empty its data directory, or {BEGIN_AGAIN}")
        planned = [broker for broker in plan.brokers if broker % WORKER_STRIDE == node]
        if planned and len(planned) != len(status.brokers):
            text = f"node {node} has {len(status.brokers)} workers, but began this restore with {len(planned)}"
            raise Refusal(Cause.USAGE, f"{text}; start it with that number, or {BEGIN_AGAIN}")

    # The end

    async def _found(self, order: Order, nodes: Collection[int]) -> None:
        """A node that no longer restores has carried out the order, or has lost its disk. It does not start with an unfinished restore."""
        waiting = set(nodes)
        while waiting:
            statuses = await self._ask(dict.fromkeys(waiting, order))
            for node in sorted(waiting):
                if statuses[node].has_ended if node in statuses else await self._has_left(node):
                    waiting.remove(node)
            self._notices.waiting([_absent(node) for node in waiting if node not in statuses])
            if waiting:
                await self._pause(PAUSE_S_MIN if statuses else PAUSE_S_MAX)

    async def _has_left(self, node: int) -> bool:
        if node not in self._seeds.others:
            return True
        answer = await self._seeds.info(node)
        return isinstance(answer, ClusterInfo) and not answer.restoring

    async def _ask(self, orders: Mapping[int, Order]) -> dict[int, Status]:
        """The statuses of the nodes that answer. Raises Refusal if one of them has failed, or wants another backup."""
        answers = await asyncio.gather(*(self._seeds.step(node, order) for node, order in orders.items()))
        statuses = {node: status for node, status in zip(orders, answers, strict=True) if status is not None}
        for node, status in statuses.items():
            if status.failure is not None:
                raise Refusal(Cause(status.failure.exit_code), ("" if node == self._node else f"node {node}: ") + status.failure.text)
            if status.wanted != self._request.wanted:
                text = f"node {node} runs with {status.wanted.flags}, and this one with {self._request.wanted.flags}"
                raise Refusal(Cause.USAGE, f"{text}; give all nodes the same")
        return statuses

    async def _pause(self, most_s: float = PAUSE_S_MAX) -> None:
        await asyncio.sleep(min(most_s, max(PAUSE_S_MIN, PAUSE_SHARE * (time.monotonic() - self._started_s))))


def _nodes_of(plan: Plan) -> set[int]:
    return {broker % WORKER_STRIDE for broker in plan.brokers}


def _absent(node: int) -> str:
    return f"node {node} has a share, but does not answer; start it with --restore-from"


def _ends(statuses: Collection[Status]) -> dict[bytes, End] | None:
    """None while a node lacks records. Raises BackupError if replicas differ."""
    if any(status.records is None for status in statuses):
        return None
    outcomes = agreed(one for status in statuses if status.records for one in status.records.outcomes)
    return {group: End(one.next_offset, one.is_short) for group, one in outcomes.items()}
