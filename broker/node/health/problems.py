"""Problems of a node and of its cluster, for health checks: what is wrong, why, and what to do. Pure functions of plain values."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from datetime import UTC, datetime

import msgspec

from broker.config import WORKER_STRIDE
from broker.coordinator.groups import machine as groups
from broker.coordinator.runtime.coordinators import NEW_NAMES_SHARE
from broker.coordinator.transactions import machine as transactions
from broker.metadata.image import MetadataImage
from broker.metadata.leaders import LeaderTable
from broker.node.health.disk_traffic import Written
from chronik._values.count import NAMES_MAX, named
from chronik._values.size import size_text
from wal.entry import META_TOPIC
from wal.troubles import Troubles

MIB = 1 << 20
DEGRADED, UNHEALTHY = "degraded", "unhealthy"
DISK_NEARLY_FULL_BYTES_MAX = 5 << 30
INODES_NEARLY_OUT_MAX = 10_000
NEIGHBOUR_BYTES_MIN = 100 * MIB
"""A slow disk needs a second for this much."""
FULL_SHARE = 0.99
"""A coordinator refuses what does not fit, so its state stays a little below its limit."""
DELETE_TOPICS = "delete topics or records"
"""The part of an advice that `space` replaces where topics are small."""
FREE_INODES = "delete small files or topics on that disk, or make it larger; df -i shows the inodes"
REPAIR = "start it; if its disk is lost, follow docs/operations/disk-lost.md"
_STATES = {
    "state machine of groups": (NEW_NAMES_SHARE, "groups"),
    "state machine of transactions": (NEW_NAMES_SHARE, "transactional ids"),
    "state of share groups": (1.0, "share groups"),
}
"""Parts of the memory: the share of their limit from which they refuse something new, and what."""


class Problem(msgspec.Struct, frozen=True):
    """`severity` UNHEALTHY: the node that has it cannot serve clients. `node_id`: the node concerned, None: the whole cluster."""

    code: str
    severity: str
    reason: str
    action: str
    node_id: int | None = None


def status_of(problems: Iterable[Problem]) -> str:
    """ "healthy", "degraded" or "unhealthy"."""
    found = {problem.severity for problem in problems}
    return UNHEALTHY if UNHEALTHY in found else DEGRADED if found else "healthy"


def utc(wall_ms: int) -> str:
    return datetime.fromtimestamp(wall_ms // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def nodes_text(nodes: Collection[int]) -> str:
    """ "node 3" or "nodes 2, 3"."""
    return f"node{'s' if len(nodes) > 1 else ''} {', '.join(map(str, sorted(nodes)))}"


def reserve_bytes(total_bytes: int) -> int:
    """A disk with less free space than this, besides what the node needs, is nearly full."""
    return min(total_bytes // 20, DISK_NEARLY_FULL_BYTES_MAX)


def disk_problem(directory: str, free_bytes: int, total_bytes: int, needed_bytes: int, full: bool) -> Problem | None:
    """`needed_bytes`: free space at which a full disk accepts records again."""
    room = f"{free_bytes // MIB} MiB of {total_bytes // MIB} MiB are free in {directory}"
    action = f"{DELETE_TOPICS}, or make the disk larger; the node continues by itself"
    if full:
        text = f"the disk is full: records are refused until {-(-needed_bytes // MIB)} MiB are free"
        if free_bytes < needed_bytes:  # otherwise the figure is older than the failed write
            text += f"; {room}"
        return Problem("disk_full", UNHEALTHY, text, action)
    if free_bytes < needed_bytes + reserve_bytes(total_bytes):
        return Problem(
            "disk_nearly_full", DEGRADED, f"the disk is nearly full: {room}; records are refused below {-(-needed_bytes // MIB)} MiB", action
        )
    return None


def slow_disk_problem(flush_ms: int, is_finished: bool, recent: Written) -> Problem:
    """Describe a slow fsync. Other processes get the blame only if they have written enough to cause it, and more than this node."""
    text = f"the disk is slow: an fsync took {flush_ms} ms{'' if is_finished else ' and is not finished'}"
    has_busy_neighbour = recent.others_bytes >= max(NEIGHBOUR_BYTES_MIN, recent.own_bytes)
    if not has_busy_neighbour:
        return Problem("disk_slow", DEGRADED, text, "look for other programs that use the disk, and check the disk; producers wait for it")
    text += f". In about the last minute, other processes wrote {size_text(recent.others_bytes)} to it, and this node {size_text(recent.own_bytes)}"
    return Problem("disk_slow", DEGRADED, text, "give the node a disk of its own; iotop -a names the other processes")


def inode_problem(directory: str, free: int, total: int) -> Problem | None:
    """A disk without inodes is full, whatever space it has. `total` 0: its file system has no such limit."""
    if free >= min(total // 20, INODES_NEARLY_OUT_MAX):
        return None
    effect = "no file can be created, so new segments, partitions and checkpoints fail" if not free else "without any, no file can be created"
    text = f"the disk of {directory} has {free} of its {total} inodes left; {effect}"
    return Problem("inodes_short", DEGRADED, text, FREE_INODES)


def of_other_disk(problem: Problem, path: str) -> Problem:
    """The same for a disk without segments. It has a code of its own, because deleting records frees nothing there."""
    action = f"remove other programs' files from the disk of {path}, or make it larger; the node continues by itself"
    return msgspec.structs.replace(problem, code=f"other_{problem.code}", action=action)


def has_damaged_meta(problems: Iterable[Problem]) -> bool:
    """Return whether the node that reports these problems has no vote on `__meta`."""
    return any(problem.code == "quarantined" and problem.reason.startswith(f"{META_TOPIC}-0 ") for problem in problems)


def quorum_problem(voters: Collection[int], alive: Collection[int], leader: int, damaged: Collection[int] = ()) -> Problem | None:
    """A quorum of `__meta` that is lost, or that the next failure would end. `damaged`: the nodes that respond, but cannot vote."""
    responding = sum(voter in alive for voter in voters)
    needed = len(voters) // 2 + 1
    missing = sorted(voter for voter in voters if voter not in alive)
    if leader == -1 and responding < needed:
        reason = f"quorum not reached: got {responding}/{len(voters)}, need {needed}; {nodes_text(missing)} of the metadata's voters do not respond"
        return Problem(
            "no_leader", UNHEALTHY, reason, f"start {nodes_text(missing)}; if their disks are lost, follow docs/operations/majority-lost.md"
        )
    unfit = sorted(voter for voter in voters if voter in alive and voter in damaged)
    if leader == -1 and responding - len(unfit) < needed:
        reason = f"quorum not reached: got {responding - len(unfit)}/{len(voters)}, need {needed}; the metadata of {nodes_text(unfit)} is damaged"
        can_return = len(voters) - len(unfit) >= needed
        action = f"start {nodes_text(missing)}" if can_return else "too few sound nodes are left; follow docs/operations/majority-lost.md"
        return Problem("no_leader", UNHEALTHY, reason, action)
    if leader == -1:
        reason = "no leader of the metadata is known, although a majority of its voters responds; an election is running"
        return Problem("no_leader", UNHEALTHY, reason, "wait some seconds; if it lasts, look for slow disks and lost connections in the logs")
    if missing and responding <= needed:
        reason = f"only {responding} of the metadata's {len(voters)} voters respond, and {needed} are needed: the next failure stops the cluster"
        return Problem("quorum_at_risk", DEGRADED, reason, f"start {nodes_text(missing)} before you stop any other node")
    return None


def partition_problems(image: MetadataImage, leaders: LeaderTable) -> list[Problem]:
    """Partitions without a leader, and partitions whose replicas are not all in sync."""
    leaderless: list[str] = []
    lost: list[str] = []
    behind: Counter[tuple[tuple[int, ...], tuple[int, ...]]] = Counter()  # (replicas, isr) -> partitions; there are few different ones
    count, leader_of, isr_of = 0, leaders.leader_of, leaders.isr_of
    for topic in image.topics.values():
        count += len(topic.partitions)
        for partition in topic.partitions:
            group, replicas = partition.group_id, partition.replicas
            if group in image.lost:
                lost.append(f"{topic.name}-{partition.partition}")
            elif leader_of(group)[0] == -1:
                leaderless.append(f"{topic.name}-{partition.partition}")
            elif len(isr := isr_of(group)) != len(replicas) and isr:
                behind[replicas, tuple(isr)] += 1
    missing: Counter[int] = Counter()
    affected = 0
    for (replicas, isr), partitions in behind.items():
        nodes = set(replicas).difference(isr)
        affected += partitions if nodes else 0
        missing.update(dict.fromkeys(nodes, partitions))
    found = []
    if lost:
        text = f"{len(lost)} of {count} partitions are lost, because all their replicas were on nodes that force-membership removed: {named(lost)}"
        action = "delete their topics (chronik topic delete NAME); create them again if you need them empty"
        found.append(Problem("lost_partitions", DEGRADED, text, action))
    if leaderless:
        text = f"{len(leaderless)} of {count} partitions have no leader and cannot be used: {named(leaderless)}"
        found.append(Problem("leaderless_partitions", DEGRADED, text, "start the nodes that hold a majority of their replicas"))
    if missing:
        where = ", ".join(f"{amount} on node {node}" for node, amount in sorted(missing.items()))
        text = f"{affected} of {count} partitions are under-replicated; replicas that are missing or behind: {where}"
        action = "start these nodes, or wait until they have caught up"
        if removed := missing.keys() - image.brokers.keys():
            action = f"start the removed {nodes_text(removed)} with an empty data directory, or give the replicas to other nodes: chronik rebalance"
        found.append(Problem("under_replicated_partitions", DEGRADED, text, action))
    return found


def state_problems(parts: Mapping[str, tuple[int, int]], node: int) -> list[Problem]:
    """`parts`: see `Member.memory_parts`."""
    found = []
    for name, (used, limit) in parts.items():
        share, what = _STATES.get(name, (0, ""))
        if what and used >= int(limit * share):
            text = f"new {what} are refused: the existing ones take {used // MIB} of {limit // MIB} MiB"
            found.append(Problem("state_full", DEGRADED, text, f"use fewer {what}, or add memory or nodes (docs/internals/limits.md)", node))
    return found


def coordinator_problems(of_groups: list[groups.GroupsMachine], of_ids: list[transactions.TransactionMachine], node: int) -> list[Problem]:
    """Each partition of the coordinators' topics has a limit, too. The lists are those that this node leads."""
    found = []
    for what, sizes, limit in (
        ("groups", [one.state.size_bytes for one in of_groups], groups.STATE_BYTES_MAX),
        ("transactional ids", [one.size_bytes for one in of_ids], transactions.STATE_BYTES_MAX),
    ):
        if max(sizes, default=0) >= limit * FULL_SHARE:
            text = f"some new {what} are refused: a coordinator has filled its {limit // MIB} MiB"
            found.append(Problem("state_full", DEGRADED, text, f"use fewer {what} (docs/internals/limits.md)", node))
    return found


def trouble_problems(troubles: Troubles, node: int) -> list[Problem]:
    """What the parts of a node have reported. Of many cases of one kind, the first are shown."""
    found = []
    for kind, reasons in troubles.shown().items():
        shown = reasons[:NAMES_MAX]
        if len(reasons) > NAMES_MAX:
            shown[-1] += f" (and {len(reasons) - NAMES_MAX} more like this)"
        found += [Problem(kind.code, UNHEALTHY if kind.unhealthy else DEGRADED, reason, kind.action, node) for reason in shown]
    return found


def foreign_problems(reports: Mapping[int, Iterable[Problem]]) -> list[Problem]:
    """What other nodes report about themselves. They cannot serve some requests, but this node can."""
    return [
        Problem(problem.code, DEGRADED, f"node {node}: {problem.reason}", problem.action, node)
        for node, problems in sorted(reports.items())
        for problem in problems
    ]


def repair_of(broker: int) -> str:
    """What to do about a broker that does not respond."""
    return f"{REPAIR}. It is {worker_note(broker)}" if broker >= WORKER_STRIDE else REPAIR


def worker_note(broker: int) -> str:
    worker, node = divmod(broker, WORKER_STRIDE)
    return f"worker {worker} of node {node}: a restore or a move must include DATA_DIR-worker-{worker} (docs/operations/backup-to-files.md)"
