"""Changes that an operator requests over the admin API: leadership, membership, snapshots, log levels. Any node accepts them;
`movement` has long work.

Each method returns JSON types when the change is done, or raises `Refused`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from broker.io.log_levels import current_levels, parse_levels, set_levels, why_without_effect
from broker.metadata.image import PartitionImage
from broker.metadata.operations.controller import sleep
from broker.metadata.tasks import DONE, FAILED
from broker.node.administration.deleted_topics import DeletedTopics
from broker.node.administration.mirrors import MirrorRequests
from broker.node.administration.part_restore import PartRestores
from broker.node.administration.remote import RemoteRequests
from broker.node.administration.room import Room
from broker.node.administration.topic_restore import RestoreRequests
from broker.node.administration.transfers import Transfers
from broker.node.administration.upgrade import Upgrade
from broker.node.administration.users import Users
from broker.node.health.health import Health
from broker.node.parts.base import NodeBase
from broker.node.parts.local_tasks import TaskState
from broker.node.parts.member import Member
from broker.node.parts.progress import Progress
from broker.refused import Refused
from broker.replicas.group_views import CATCH_UP_ENTRIES
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._values.count import named
from raft.core.core import Role
from raft.core.replica_id import NO_NODE, node_of
from wal.entry import META_GROUP, META_TOPIC, GroupId

Json = Mapping[str, Any]

POLL_MS = 20
JOIN_TIMEOUT_MS = 10_000
CHANGE_TIMEOUT_MS = 30_000
ELECTIONS_TIMEOUT_MS = 20_000
"""How long a removal waits for elections. With `CHANGE_TIMEOUT_MS`, it is within the default timeout of the command."""
ELECTIONS_POLL_MS = 200
ENTRIES_KEPT = 1_000
"""Entries that POST /admin/compact keeps, so that followers that are slightly behind need no snapshot."""


class Operations:
    """Implements `admin_api.view.ClusterOperations`."""

    def __init__(self, base: NodeBase, progress: Progress, health: Health, room: Room) -> None:
        self._base = base
        self._progress = progress
        self._health = health
        self.upgrade = Upgrade(base, health, self._check_current)
        self.remote = RemoteRequests(base, progress, self._check_current)
        self.restores = RestoreRequests(base, lambda: self._current_member().restore_sources, room)
        self.part_restores = PartRestores(base, lambda: self._current_member().restore_sources)
        self.users = Users(base)
        self.mirrors = MirrorRequests(base, health, lambda: self._member().mirrors)
        self.deleted_topics = DeletedTopics(base, health)

    def _member(self) -> Member:
        """Raises Refused if this node has no cluster yet, or if the metadata has no leader."""
        member = self._progress.member
        if member is None or self._health.leader_id() == NO_NODE:
            problem = next((one for one in self._health.problems() if one.code in ("no_leader", "joining")), None)
            if problem is None:
                raise Refused("no_leader", "the leader of the metadata is changing", "try again")
            raise Refused("no_leader", problem.reason, problem.action)
        return member

    def _check_current(self) -> None:
        self._member()
        if self._progress.stage != "ready":
            raise Refused("no_leader", "this node is starting or stopping, so its metadata may be out of date", "try again, or ask another node")

    def _current_member(self) -> Member:
        self._check_current()
        return self._member()

    def _broker(self, node: int) -> None:
        brokers = self._base.image().brokers
        if node not in brokers:
            raise Refused("not_found", f"node {node} is not a member of this cluster", f"its nodes are {', '.join(map(str, sorted(brokers)))}")

    # -- leadership -------------------------------------------------------------------------------------------------

    async def transfer_leader(self, target: int | None, topic: str | None, partition: int, source: int | None) -> Json:
        """Move the leadership of `__meta` (default), of one partition, or everything that node `source` leads. `target` None: the least loaded
        in-sync replica."""
        member = self._member()
        for node in (target, source):
            if node is not None:
                self._broker(node)
        transfers = Transfers(self._base.image(), self._base.leaders, self._health, member.leadership, self._base.clock)
        if source is not None:
            return await transfers.drain(source, target)
        return await transfers.move_one(self._group(topic or META_TOPIC, partition), target)

    def _group(self, topic: str, number: int) -> GroupId:
        if topic == META_TOPIC:
            return META_GROUP
        found = self._base.image().partition(topic, number)
        if found is None:
            raise Refused("not_found", f"there is no partition {topic}-{number}", "see /admin/cluster/partitions")
        return found.group_id

    # -- membership -------------------------------------------------------------------------------------------------

    def _state(self, node: int) -> str:
        """Role of a node in the group of `__meta`."""
        member = self._progress.member
        membership = member.meta_group.core.membership if member is not None else None
        if membership is None or node not in self._base.image().brokers:
            return "unknown"
        return "voter" if node in map(node_of, membership.voters) else "learner" if node in map(node_of, membership.learners) else "joining"

    async def add_learner(self, node: int, address: str) -> Json:
        """Nodes join by themselves. This waits for the node, or says why it has not joined."""
        self._member()
        clock = self._base.clock
        end_ms = clock.now_ms() + JOIN_TIMEOUT_MS
        why = await self._base.links.why_unreachable(address) if address and self._state(node) == "unknown" else ""
        while self._state(node) in ("unknown", "joining"):
            if clock.now_ms() >= end_ms or " is closed" in why or "cannot be resolved" in why:
                known = self._base.image().brokers.values()
                seeds = ", ".join(f'"{one.node_id}@{one.raft_address}"' for one in known)
                reason = f"node {node} has not joined the cluster" + (f": at {address}, {why}" if " is closed" in why or "resolved" in why else "")
                raise Refused("not_joined", reason, f"start it with an empty data directory, node_id = {node} and seed_nodes = [{seeds}]")
            await sleep(clock, POLL_MS)
        return {"node_id": node, "state": self._state(node)}

    async def promote(self, node: int) -> Json:
        """The leader of `__meta` promotes learners by itself while votes are missing. This waits for it, or says why the node stays a learner."""
        self._member()
        self._broker(node)
        clock = self._base.clock
        end_ms = clock.now_ms() + JOIN_TIMEOUT_MS
        while self._state(node) != "voter":
            follower = self._health.followers().get(node)
            if node not in self._health.alive():
                raise Refused("node_unreachable", f"node {node} does not respond", "start it")
            if clock.now_ms() >= end_ms:
                behind = follower.lag_entries if follower is not None else 0
                if behind > CATCH_UP_ENTRIES:
                    raise Refused("not_caught_up", f"node {node} lacks {behind} entries of the metadata", "wait until its lag_entries are 0")
                voters = sum(self._state(other) == "voter" for other in self._base.image().brokers)
                reason = f"the metadata has its {voters} voters; one more would not let the cluster survive more failures"
                raise Refused("votes_complete", reason, f"node {node} gets a vote by itself when a voter is removed or lost")
            await sleep(clock, POLL_MS)
        return {"node_id": node, "state": "voter"}

    async def remove(self, node: int, force: bool) -> Json:
        """Remove a stopped node for good. Refused if acknowledged records may exist only there."""
        self._check_stopped(node)
        if not force:
            await self._wait_for_leaders(node)
        held = self._partitions_on(node)
        try:
            await self._base.controller.unregister_broker(node, CHANGE_TIMEOUT_MS)
        except KafkaError as error:
            raise self._refusal(error) from error
        return {"node_id": node, "state": "removed", "partitions_assigned": len(held)}

    def _check_stopped(self, node: int) -> None:
        self._member()
        self._broker(node)
        if node in self._health.alive():
            raise Refused("node_running", f"node {node} is running, and would register again", f"stop node {node} first, or decommission it")

    def _partitions_on(self, node: int) -> dict[str, PartitionImage]:
        """The partitions with a replica on a node, by name."""
        topics = self._base.image().topics.values()
        return {f"{topic.name}-{one.partition}": one for topic in topics for one in topic.partitions if node in one.replicas}

    async def _wait_for_leaders(self, node: int) -> None:
        """Wait until each partition of a stopped node has a leader, which proves that its records are on other nodes.

        Raises Refused after the timeout, or at once if a partition lacks the majority for an election.
        """
        clock, leaders = self._base.clock, self._base.leaders
        end_ms = clock.now_ms() + ELECTIONS_TIMEOUT_MS
        while True:
            leaderless = {name: one for name, one in self._partitions_on(node).items() if leaders.leader_of(one.group_id)[0] == NO_NODE}
            if not leaderless:
                return
            alive = self._health.alive()
            can_elect = all(2 * len(alive.intersection(one.replicas)) > len(one.replicas) for one in leaderless.values())
            if not can_elect or clock.now_ms() >= end_ms:
                lost = list(leaderless)
                reason = f"{len(lost)} partitions with a replica on node {node} have no leader; it may hold their only records: {named(lost)}"
                raise Refused("data_would_be_lost", reason, 'start the node, or send "force": true to lose them')
            await sleep(clock, ELECTIONS_POLL_MS)
            self._check_stopped(node)

    def _refusal(self, error: KafkaError) -> Refused:
        if error.code == ErrorCode.REQUEST_TIMED_OUT:
            return Refused("timeout", error.message, "look at /admin/cluster/members before you try again")
        return Refused("refused", error.message, "see /health for the state of the cluster")

    # -- this node --------------------------------------------------------------------------------------------------

    def snapshot_info(self) -> Json:
        member = self._progress.member
        newest = member.meta.files.newest if member is not None else None
        if member is None or newest is None:
            return {"index": 0, "term": 0, "size_bytes": 0, "path": None, "first_index": member.meta_group.log.first_index if member else 0}
        return {
            "index": newest.index,
            "term": newest.term,
            "size_bytes": newest.size_bytes,
            "path": newest.path,
            "first_index": member.meta_group.log.first_index,
        }

    async def snapshot(self) -> Json:
        """Write a snapshot of the metadata on this node, as a task, and wait for it."""
        meta, tasks = self._member().meta, self._health.local_tasks
        before = meta.snapshot_index
        task = tasks.start(f"snapshot on node {self._base.node_id}", "snapshots", self._write_snapshot)
        await tasks.wait(task.id)
        if task.state != DONE:
            raise Refused("snapshot_failed" if task.state == FAILED else "refused", task.message or f"task {task.id} was cancelled", "try again")
        return {**self.snapshot_info(), "created": meta.snapshot_index > before, "task": task.id}

    async def _write_snapshot(self, task: TaskState) -> str:
        member = self._member()
        meta, group, clock = member.meta, member.meta_group, self._base.clock
        wanted, task.total = group.applied_index, 1
        end_ms = clock.now_ms() + CHANGE_TIMEOUT_MS
        while meta.snapshot_index < wanted:
            meta.make_snapshot(group)
            if clock.now_ms() >= end_ms:
                raise Refused("snapshot_failed", f"no snapshot of index {wanted} was written in time", "see the log of this node; check its disk")
            await sleep(clock, POLL_MS)
        task.done = 1
        return f"index {meta.snapshot_index}"

    async def compact(self) -> Json:
        """Write a snapshot and trim the metadata's log of this node behind it."""
        await self.snapshot()
        member = self._member()
        group_log = member.meta_group.log
        before = group_log.first_index
        member.meta.trim(member.meta_group, ENTRIES_KEPT)
        return {"first_index": group_log.first_index, "last_index": group_log.last_index, "trimmed_entries": group_log.first_index - before}

    def raft_state(self, topic: str, number: int) -> Json:
        """State of one Raft group on this node."""
        member = self._progress.member
        group = member.driver.groups.get(self._group(topic, number)) if member is not None else None
        if group is None:
            raise Refused("not_found", f"node {self._base.node_id} has no replica of {topic}-{number}", "ask one of its replicas")
        core, group_log = group.core, group.log
        leads = core.role == Role.LEADER
        role = core.role.name.lower() if core.role != Role.FOLLOWER or group.is_voter() else "learner"
        peers: Sequence[Json] = [
            {"node_id": one.node, "voter": one.voter, "match_index": one.match_index if leads else None, "responds": one.responds}
            for one in group.replicas()
            if one.node != self._base.node_id
        ]
        voted_for = node_of(core.vote)
        return {
            "node_id": self._base.node_id,
            "topic": topic,
            "partition": number,
            "term": core.term,
            "role": role,
            "leader": group.leader,
            "commit_index": core.commit_index,
            "last_applied": group.applied_index,
            "voted_for": voted_for if voted_for != NO_NODE else None,
            "log": {
                "first_index": group_log.first_index,
                "last_index": group_log.last_index,
                "entries_count": group_log.last_index - group_log.first_index + 1,
            },
            "peers": peers,
        }

    def log_levels(self) -> Json:
        return current_levels()

    def set_log_levels(self, text: str) -> Json:
        """Change log levels until the next start. `text` as in the setting `log`."""
        try:
            levels = parse_levels(text)
        except ValueError as error:
            raise Refused("invalid_request", str(error), "write levels as in chronik_raft=debug,chronik_server=info") from error
        if not levels:
            raise Refused("invalid_request", "no level was given", "write levels as in chronik_raft=debug")
        if why := why_without_effect(levels):
            raise Refused("invalid_request", why, "write levels as in chronik_raft=debug")
        set_levels(levels)
        return current_levels()
