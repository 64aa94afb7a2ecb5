"""Health of this node and its cluster: the one source for `/health`, `/health/ready`, the metrics and `/admin/cluster`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from broker.backup.archive import moment
from broker.config import WORKER_STRIDE, HealthCheckConfig
from broker.io import audit
from broker.io.ages import UNKNOWN
from broker.metadata.image import MetadataImage
from broker.metadata.tasks import REPLACE, running_task
from broker.node.health import own_check
from broker.node.health.certificate_watch import CertificateWatch
from broker.node.health.differences import NOTICE, Differences
from broker.node.health.disk_forecast import DiskForecast, DiskTrend
from broker.node.health.disk_watch import DiskWatch
from broker.node.health.held import held_notices
from broker.node.health.kinds import FULL
from broker.node.health.messages import Facts, Message, messages_of
from broker.node.health.mirrors import mirror_problems
from broker.node.health.near_limits import cluster_uses, near_limits, node_uses
from broker.node.health.neighbours import Follower, Neighbours, NodeReport
from broker.node.health.own_check import OwnCheck
from broker.node.health.problem_log import ProblemLog
from broker.node.health.problems import (
    DEGRADED,
    UNHEALTHY,
    Problem,
    coordinator_problems,
    foreign_problems,
    has_damaged_meta,
    partition_problems,
    quorum_problem,
    repair_of,
    state_problems,
    trouble_problems,
    utc,
)
from broker.node.health.replacement import Replacement
from broker.node.health.restart_watch import RestartWatch
from broker.node.health.service import MIN_INSYNC, Placement, Service, placements_of
from broker.node.health.space import with_use
from broker.node.health.transaction_watch import TransactionWatch
from broker.node.health.voters import committed_voters, voters_problem
from broker.node.parts.base import NodeBase
from broker.node.parts.local_tasks import LocalTasks, TaskState
from broker.node.parts.progress import Progress
from broker.replicas import slow_cpu
from broker.replicas.group_views import CATCH_UP_ENTRIES, alive_nodes
from broker.settings import int_setting
from broker.settings.broker import REPLACE_AFTER
from broker.shares.retention.held import Held, by_topic
from broker.version import VERSION
from raft.core.core import Role
from raft.core.replica_id import node_of
from wal.entry import META_GROUP, META_TOPIC

LAGGING_MS = 10_000
CLOCK_SKEW_MS = 1_000
STALL_MS = 1_000
DISK_SHORT = frozenset({"disk_full", "disk_nearly_full"})
CANNOT_SERVE = frozenset({"disk_full", "other_disk_full", "port_closed"})
KEEPS_CLIENTS = ("listener_closed", own_check.CODE)
"""With these problems, a worker is unhealthy, but serves its clients as well as the others do."""
QUARANTINED_SHOWN_MAX = 10

_STAGES = {
    "joining": ("the node has not joined its cluster yet", "wait, or do what the other reasons say"),
    "catching_up": ("the node is catching up with the cluster's metadata", "wait"),
    "stopping": ("the node is stopping", "start it again"),
}


class Health:
    """Finds problems from what this node knows now. Loop thread only; does not block."""

    def __init__(self, base: NodeBase, progress: Progress, notes: dict[int, str]) -> None:
        """`notes`: by task id, what each task that this node carries out is doing."""
        self._base = base
        self._progress = progress
        self._is_unhealthy = False
        self._notes = notes
        self.local_tasks = LocalTasks(base)
        self.disk = DiskWatch(base.store.disks, base.store, base.slowest_flush, base.tasks.spawn)
        self._forecast = DiskForecast()
        self._trend = DiskTrend()
        self._differences = Differences(base.settings, base.config.accept_differences)
        self._certificates = CertificateWatch(base.config, base.tasks.spawn)
        check = HealthCheckConfig() if base.config.worker else base.config.health_check  # worker 0 answers on the node's admin port
        self._own_check = OwnCheck(check, base.node_id, base.tasks.spawn)
        self._transactions = TransactionWatch(base.node_id, base.wall_time_ms, base.settings)
        self._log = ProblemLog(base.node_id)
        self._cached: tuple[MetadataImage, int, list[Problem]] = (MetadataImage(), -1, [])  # see `_partition_problems`
        self._placed: tuple[object, int, int, Mapping[Placement, int]] = (None, -1, 0, {})  # see `_placements`
        self._counted_topics: object = None
        self._free_bytes_at_count = 0
        self._limits: tuple[MetadataImage, list[Problem]] = (MetadataImage(), [])
        self.unfit: frozenset[int] = frozenset()  # brokers that run, but should get no new replicas
        self.restart_watch: RestartWatch | None = None  # in real processes
        self.replacement: Replacement | None = None  # while the node serves
        self.neighbours = Neighbours(base.links, base.tasks, base.clock, base.time, self.alive, self.report, base.config.network.report_interval_ms)

    def run(self, now_ms: int) -> None:
        """Watch the disk and the other nodes, and log problems. Called about twice a second."""
        self._base.troubles.tick(now_ms)
        self.disk.run(now_ms)
        self._certificates.run(now_ms)
        self._own_check.run(now_ms)
        if self._progress.member is not None:
            self.neighbours.run(now_ms, self.leader_id())
            self._note_count(self._progress.member.retention.topics)
            self._transactions.run(now_ms, self._progress.member.transactions.service.unfinished, self._progress.member.replicas.by_id.values())
        if self._progress.stage == "ready":
            problems = self.problems()
            self._log.note(now_ms, problems)
            self._is_unhealthy = any(one.severity == UNHEALTHY and one.code not in KEEPS_CLIENTS for one in problems)
            self.unfit = frozenset(one.node_id for one in problems if one.code in CANNOT_SERVE and one.node_id is not None)
            left_bytes = self.disk.free_bytes - self._base.store.space_needed_bytes
            self._forecast.note(now_ms, left_bytes, problems)
            self._trend.note(now_ms, left_bytes)
            if self.restart_watch is not None:
                self.restart_watch.run(now_ms)

    # -- what this node knows ---------------------------------------------------------------------------------------

    def wants_clients(self) -> bool:
        """Whether this worker is healthy enough for new connections, as of the last `run`."""
        return self._progress.stage == "ready" and not self._is_unhealthy

    def alive(self) -> frozenset[int]:
        """This node and the nodes that respond to it."""
        member = self._progress.member
        return alive_nodes(member.driver) if member is not None else frozenset([self._base.node_id])

    def leader_id(self) -> int:
        """Node id of the leader of `__meta`, -1 if unknown."""
        member = self._progress.member
        if member is None:
            return -1
        group = member.meta_group
        leads = group.core.role == Role.LEADER
        return group.leader if leads or (group.core.role == Role.FOLLOWER and member.driver.elections.leader_alive(group)) else -1

    def has_sound_meta_source(self) -> bool:
        """Return whether the node that would rebuild this node's `__meta` reports no damage: the leader, or else each possible successor."""
        member = self._progress.member
        if member is None:
            return False
        reports = self.neighbours.reports()
        sound = {node for node, received in reports.items() if all(problem.code != "damaged_segment" for problem in received.report.problems)}
        if self.leader_id() != self._base.node_id:
            return self.leader_id() in sound
        voters = {node_of(replica) for replica in member.meta_group.core.membership.voters}
        return voters - {self._base.node_id} <= sound

    def followers(self) -> dict[int, Follower]:
        """Members of `__meta` by node id, from its leader. Empty while there is none."""
        leader = self.leader_id()
        if leader == self._base.node_id:
            return {follower.node_id: follower for follower in self._own_followers()}
        received = self.neighbours.reports().get(leader)
        return {follower.node_id: follower for follower in received.report.followers} if received is not None else {}

    def _own_followers(self) -> tuple[Follower, ...]:
        member, base = self._progress.member, self._base
        if member is None or member.meta_group.core.role != Role.LEADER:
            return ()
        now_ms, last = base.clock.now_ms(), member.meta_group.log.last_index
        found = []
        for status in member.meta_group.replicas():
            behind = max(0, last - status.match_index) if status.node != base.node_id else 0
            # When it last had all entries. If it never had them: its last contact, or the start of this node.
            complete_ms = next((ms for ms in (status.at_end_ms, status.contact_ms) if ms >= 0), base.started_ms)
            found.append(Follower(status.node, status.voter, status.match_index, behind, max(0, now_ms - complete_ms) if behind else 0))
        return tuple(found)

    def report(self) -> NodeReport:
        """What this node reports to the others."""
        base = self._base
        problems = tuple(self.own_problems())
        return NodeReport(
            VERSION,
            base.time.own_ms(),
            self.disk.free_bytes,
            problems,
            self._own_followers(),
            self._notes,
            base.incarnation,
            base.store.flushed_number,
            tuple(self.local_tasks.states.values()),
            bound_kafka_port=base.config.kafka_port,
            restores=self._own_restores(),
            held=self._own_held(),
            notices=tuple(self._transactions.notices),
            topic_bytes=self._own_topic_bytes(),
            clock=base.time.history.report(),
        )

    def task_notes(self) -> Mapping[int, str]:
        """What the running tasks are doing, by task id, from the leader of `__meta`, which carries them out."""
        if self.leader_id() == self._base.node_id:
            return self._notes
        received = self.neighbours.reports().get(self.leader_id())
        return received.report.task_notes if received is not None else {}

    def restores(self) -> Mapping[int, tuple[int, str]]:
        """The restored offsets and the note of each running restore, by task id, from the leader of `__meta`."""
        if self.leader_id() == self._base.node_id:
            return self._own_restores()
        received = self.neighbours.reports().get(self.leader_id())
        return received.report.restores if received is not None else {}

    def _own_restores(self) -> dict[int, tuple[int, str]]:
        member = self._progress.member
        return dict(member.restores.standings) if member is not None else {}

    def held(self) -> Mapping[str, Held]:
        """What each topic keeps beyond its retention, from the leaders that respond."""
        reported = [held for received in self.neighbours.reports().values() for held in received.report.held]
        return by_topic([*self._own_held(), *reported])

    def _own_held(self) -> tuple[Held, ...]:
        member = self._progress.member
        return tuple(member.shares.holds.held.values()) if member is not None else ()

    def tasks_of_nodes(self) -> list[TaskState]:
        """The tasks of this node and of the others that respond, the oldest first."""
        reported = [task for received in self.neighbours.reports().values() for task in received.report.tasks]
        return sorted([*self.local_tasks.states.values(), *reported], key=lambda task: (task.started_ms, task.id))

    # -- problems ---------------------------------------------------------------------------------------------------

    def problems(self) -> list[Problem]:
        """All problems; those that keep this node from serving come first."""
        found = self.own_problems() + self._cluster_problems()
        return sorted(found, key=lambda problem: problem.severity != UNHEALTHY)

    def messages(self, problems: Sequence[Problem]) -> list[Message]:
        """Word the result of `problems` for people."""
        base, absent = self._base, self.neighbours.absent
        brokers = frozenset(base.image().brokers)
        watches_others = self._progress.member is not None and self._progress.stage != "stopping"
        silent = (brokers - self.alive()).union(absent) if watches_others else frozenset()
        full = frozenset(one.node_id for one in problems if one.code in FULL and one.node_id is not None)
        service = Service(self._placements(), brokers, silent, full)
        silences = {node: absence.why for node, absence in absent.items()}
        return messages_of(problems, Facts(base.node_id, service, silences, self._silent_voters()))

    def _silent_voters(self) -> frozenset[int]:
        """Return the voters that do not respond, unless the metadata lacks its leader although enough of them do."""
        member = self._progress.member
        if member is None:
            return frozenset()
        voters = frozenset(node_of(replica) for replica in member.meta_group.core.membership.voters)
        silent = voters - self.alive()
        has_majority = len(voters - silent) > len(voters) // 2
        return frozenset() if has_majority and self.leader_id() == -1 else silent

    def _placements(self) -> Mapping[Placement, int]:
        """Computed again only when a topic, a leader, an isr or the default has changed."""
        image, leaders = self._base.image(), self._base.leaders
        min_insync = int_setting(self._base.settings, MIN_INSYNC)
        topics, version, seen_min_insync, found = self._placed
        if topics is not image.topics or version != leaders.version or seen_min_insync != min_insync:
            found = placements_of(image, leaders, min_insync)
            self._placed = (image.topics, leaders.version, min_insync, found)
        return found

    def _own_topic_bytes(self) -> int | None:
        member = self._progress.member
        if member is None:
            return None
        topics = member.retention.topics
        is_counted = bool(topics) or not member.replicas.by_id
        return sum(logs.size_bytes for logs in topics.values()) if is_counted else None

    def _topic_bytes_on_disk(self) -> int | None:
        """Return the size of the replicas of all workers of this machine, or None if one has not reported it."""
        own, reports = self._base.node_id, self.neighbours.reports()
        siblings = [broker for broker in self._base.image().brokers if broker != own and broker % WORKER_STRIDE == own % WORKER_STRIDE]
        sizes = [self._own_topic_bytes(), *(reports[broker].report.topic_bytes if broker in reports else None for broker in siblings)]
        return None if None in sizes else sum(filter(None, sizes))

    def _with_fitting_advice(self, problems: list[Problem]) -> list[Problem]:
        if not problems:
            return problems
        topic_bytes = self._topic_bytes_on_disk()
        newer_bytes = max(self._free_bytes_at_count - self.disk.free_bytes, 0)
        return [with_use(problem, topic_bytes, self.disk.total_bytes - self.disk.free_bytes, newer_bytes) for problem in problems]

    def _note_count(self, topics: object) -> None:
        """Remember the free space at the time when retention has counted the topics."""
        if topics is not self._counted_topics:
            self._counted_topics = topics
            self._free_bytes_at_count = self.disk.free_bytes

    def notices(self) -> list[Problem]:
        """What operators should know, although it does not change the status."""
        found = self._differences.notices(self._base.clock.now_ms())
        if self.neighbours.absent and self._base.time.passed_ms() == UNKNOWN:
            text = "nothing is deleted by age, because the clocks of a majority of the machines cannot be read"
            action = "start the missing nodes, or remove those that stay away; retention.bytes still acts (docs/operations/differing-nodes.md)"
            found.append(Problem("age_unknown", NOTICE, text, action))
        if self._base.time.doubted_ms():
            passed = moment(self._base.time.passed_ms())
            text = f"for up to an hour, deletions by age take the time for {passed}, because the clocks have stepped ahead or the nodes were down"
            action = "correct the clocks within this hour if they are wrong; retention.bytes still acts (docs/operations/differing-nodes.md)"
            found.append(Problem("clock_in_doubt", NOTICE, text, action))
        reported = [notice for received in self.neighbours.reports().values() for notice in received.report.notices]
        return [*found, *held_notices(self.held().values()), *self._transactions.notices, *reported]

    def short_of_disk(self) -> set[int]:
        """The brokers whose disks are full or nearly full."""
        return {problem.node_id for problem in self.problems() if problem.code in DISK_SHORT and problem.node_id is not None}

    def own_problems(self) -> list[Problem]:
        """Problems of this node itself. The other nodes show them, too."""
        base, progress, node = self._base, self._progress, self._base.node_id
        found = []
        if progress.stage != "ready":
            text, action = _STAGES[progress.stage]
            found = [Problem(progress.stage, UNHEALTHY, text, action, node)]
            found += [Problem(progress.stage, UNHEALTHY, reason, "", node) for reason in progress.reasons]  # they say themselves what to do
        if base.failure.error.done():
            text = f"the node is stopping after an error: {base.failure.error.result()}"
            found.append(Problem("failed", UNHEALTHY, text, "see the end of its log", node))
        action = "correct its settings or remove it from listeners, and restart the node"
        found += [Problem("listener_closed", UNHEALTHY, one.why_closed, action, node) for one in base.config.listeners if one.closed]
        action = "the log of its start has the reason; correct that or remove it from sasl.enabled.mechanisms, and restart the node"
        unusable = [f"listener {one.name} does not offer {mechanism}" for one in base.config.open_listeners for mechanism in one.unusable]
        found += [Problem("mechanism_unusable", DEGRADED, text, action, node) for text in unusable]
        flushing_ms = progress.member.driver.flushing.running_ms if progress.member is not None else 0
        of_disk = self.disk.problems(flushing_ms, base.watchdog.longest_pause.get()[0])
        if slow_cpu.LIMPING in base.troubles.shown():  # The flush thread is starved, too.
            of_disk = [problem for problem in of_disk if problem.code != "disk_slow"]
        found += [msgspec.structs.replace(problem, node_id=node) for problem in of_disk]
        if base.memory.lasting:
            text = "the memory budget is short; connections that hold much memory are not read"
            found.append(Problem("memory_short", DEGRADED, text, "see docs/reference/limits.md; the log names the largest users", node))
        if failure := audit.failure():
            text = f"the audit log cannot be written, so its events are lost: {failure}"
            found.append(Problem("audit_failing", DEGRADED, text, "check the disk and the permissions of audit.file", node))
        found += self._meta_damage()
        trash = base.image().trash  # their damaged replicas are rebuilt when they are restored
        damaged_logs = [log for group, log in base.store.quarantined.items() if group[:16] not in trash and group != META_GROUP]
        quarantined = [f"{log.topic}-{log.partition} is quarantined: {log.quarantined}" for log in damaged_logs]
        action = "it is rebuilt from other replicas if there are any; otherwise see docs/operations/membership.md"
        found += [Problem("quarantined", DEGRADED, text, action, node) for text in quarantined[:QUARANTINED_SHOWN_MAX]]
        if progress.member is not None:
            action = "the replica is rebuilt within minutes if a majority of others is in sync; otherwise restore or add some"
            damaged = [*progress.member.scrubbing.waiting.values()][:QUARANTINED_SHOWN_MAX]
            found += [Problem("damaged_segment", DEGRADED, f"an old segment is damaged: {one.error}", action, node) for one in damaged]
            found += state_problems(progress.member.memory_parts(), node)
            groups, transactions = progress.member.coordination.groups, progress.member.transactions.service.coordinators
            found += coordinator_problems(groups.leading(), transactions.leading(), node)
            found += near_limits(node_uses(progress.member.memory_parts(), groups.leading()), node)
            found += mirror_problems(progress.member.mirrors.running, node)
            found += self._transactions.problems
        if self.replacement is not None:
            found += self.replacement.problems
        if self.restart_watch is not None:
            found += self.restart_watch.problems()
        found += self._trend.problems(node)
        found += trouble_problems(base.troubles, node) + self._forecast.problems(node) + self._own_check.problems()
        return self._with_fitting_advice(found) + self._certificates.problems(base.time.own_ms()) + self._stall()

    def _meta_damage(self) -> list[Problem]:
        node = self._base.node_id
        action = "the node replaces it by itself, with a restart, when a majority of the others runs; otherwise see docs/operations/membership.md"
        log = self._base.store.quarantined.get(META_GROUP)
        if log is not None:
            return [Problem("quarantined", DEGRADED, f"{META_TOPIC}-0 is quarantined: {log.quarantined}", action, node)]
        if self._progress.old_meta_damage:
            action += ". If the leader of the metadata has such damage too, first move the leadership to a sound node: chronik transfer-leadership"
            return [Problem("damaged_segment", DEGRADED, f"an old segment is damaged: {self._progress.old_meta_damage}", action, node)]
        return []

    def _stall(self) -> list[Problem]:
        pause_ms, at_ms = self._base.watchdog.longest_pause.get()
        if pause_ms < STALL_MS:
            return []
        ago_s = (self._base.clock.now_ms() - at_ms) // 1000
        text = f"the event loop was blocked for {pause_ms} ms, {ago_s} s ago; nothing was served meanwhile"
        return [Problem("loop_stalled", DEGRADED, text, "the log names the cause (event loop paused)", self._base.node_id)]

    def _cluster_problems(self) -> list[Problem]:
        member, base = self._progress.member, self._base
        if member is None or self._progress.stage == "stopping":
            return []
        membership = member.meta_group.core.membership
        voters = {node_of(replica) for replica in membership.voters}
        quorum = quorum_problem(voters, self.alive(), self.leader_id(), self._without_meta()) if voters else None
        found = [problem for problem in (quorum, self._missing_voters()) if problem is not None]
        for node, absence in sorted(self.neighbours.absent.items()):
            where = f"node {node} ({base.links.peers.get(node, '')})"
            text = f"{where} has not responded since {utc(absence.since_ms)}" + (f": {absence.why}" if absence.why else "")
            found.append(Problem("node_unreachable", DEGRADED, text, repair_of(node), node))
        task = running_task(base.image())
        if task is not None and task.kind == REPLACE:
            text = f"node {task.node_id} has been away for longer than {REPLACE_AFTER}, so its replicas are being rebuilt on other nodes"
            found.append(Problem("node_replaced", DEGRADED, text, f"to stop this, start it or run chronik task cancel {task.task_id}", task.node_id))
        found += self._differences.problems(base.clock.now_ms())
        return found + self._partition_problems() + self._near_limits() + self._lagging() + self._reported()

    def _without_meta(self) -> set[int]:
        """Return the nodes whose replica of `__meta` is quarantined."""
        others = {node for node, received in self.neighbours.reports().items() if has_damaged_meta(received.report.problems)}
        return others | {self._base.node_id} if META_GROUP in self._base.store.quarantined else others

    def _missing_voters(self) -> Problem | None:
        member, base = self._progress.member, self._base
        if member is None or self._progress.stage != "ready":  # until then the metadata may be old
            return None
        return voters_problem(base.image(), base.links.seeds, committed_voters(member.meta_group.core))

    def _partition_problems(self) -> list[Problem]:
        """Computed again only when a broker, an assignment, a leader or an isr has changed."""
        image, leaders = self._base.image(), self._base.leaders
        seen, version, found = self._cached
        if seen.topics is not image.topics or seen.brokers is not image.brokers or version != leaders.version:
            found = partition_problems(image, leaders)
            self._cached = (image, leaders.version, found)
        return found

    def _near_limits(self) -> list[Problem]:
        """Computed again only when the metadata has changed."""
        image = self._base.image()
        if self._limits[0] is not image:
            self._limits = (image, near_limits(cluster_uses(image)))
        return self._limits[1]

    def _lagging(self) -> list[Problem]:
        found = []
        for node, follower in sorted(self.followers().items()):
            if node in self.neighbours.absent or follower.lag_entries <= CATCH_UP_ENTRIES or (follower.voter and follower.lag_ms < LAGGING_MS):
                continue
            text = f"node {node} lacks {follower.lag_entries} entries of the metadata, for {follower.lag_ms / 1000:.0f} s"
            found.append(Problem("replica_lagging" if follower.voter else "learner", DEGRADED, text, "wait; if it grows, check its disk", node))
        return found

    def _reported(self) -> list[Problem]:
        """Problems that other nodes report about themselves, and clocks that differ."""
        reports = self.neighbours.reports()
        found = foreign_problems({node: received.report.problems for node, received in reports.items()})
        for node, received in sorted(reports.items()):
            ahead_ms = received.clock_ahead_ms
            if abs(ahead_ms) > CLOCK_SKEW_MS + received.round_trip_ms:
                where = f"{abs(ahead_ms) / 1000:.1f} s {'ahead of' if ahead_ms > 0 else 'behind'} that of node {self._base.node_id}"
                action = "synchronise the clocks (NTP); meanwhile the clocks of the majority count, but certificates and tokens may be refused"
                found.append(Problem("clock_skew", DEGRADED, f"the clock of node {node} is {where}", action, node))
        return found
