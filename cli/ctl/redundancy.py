"""Topics that do not survive the loss of a node: the warning of `status`, `doctor` and `topic create`, and the plan of `reassign --replicas`.

This is no part of the health, because a topic may have one replica on purpose.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from broker.metadata.planning.redundancy import SAFE_REPLICAS, count_nodes, survives_a_loss, widened
from cli.ctl.exits import CommandError, Exit
from cli.ctl.findings import WARNING, Finding
from cli.ctl.output import counted

Rows = Sequence[Mapping[str, Any]]

METADATA = "__meta"
NAMES_MAX = 10


def at_risk(partitions: Rows) -> list[str]:
    """Names of the topics. `partitions`: from /admin/cluster/partitions."""
    return sorted({one["topic"] for one in partitions if not survives_a_loss(one["replicas"])} - {METADATA})


def warnings(topics: Sequence[str], brokers: Collection[int]) -> list[Finding]:
    """One finding for all topics at risk. None on a single node, where it would tell nothing new."""
    nodes, more = count_nodes(brokers), len(topics) - NAMES_MAX
    if not topics or nodes < 2:
        return []
    names = ", ".join(topics[:NAMES_MAX]) + (f" and {more} more" if more > 0 else "")
    subject = f"topic {names} does" if len(topics) == 1 else f"topics {names} do"
    text = f"{subject} not survive the loss of a node: a partition needs a majority of its replicas, so it needs them on three nodes"
    arguments = [] if more > 0 else ["--", *topics] if any(name.startswith("-") for name in topics) else topics
    remedy = " ".join([f"run chronik reassign --replicas {SAFE_REPLICAS}", *arguments])
    if nodes < SAFE_REPLICAS:
        remedy = f"add a third node; if a topic does not grow then, {remedy}"
    return [Finding("replicas", WARNING, text, remedy)]


def plan_replicas(partitions: Rows, members: Rows, topics: Collection[str], count: int) -> list[dict[str, Any]]:
    """Moves after which each partition of `topics` (none: all) is on at least `count` nodes. Raises CommandError."""
    existing = {one["topic"] for one in partitions} - {METADATA}
    chosen = set(topics) or existing
    if unknown := chosen - existing:
        raise CommandError(Exit.NOT_FOUND, f"there is no topic {min(unknown)}; with --replicas, name whole topics and no nodes")
    known = {one["node_id"] for one in members}
    racks = {one["node_id"]: one.get("rack") for one in members if one["reachable"]}
    load = Counter(broker for one in partitions for broker in one["replicas"])
    moves = []
    for one in partitions:
        kept = [broker for broker in one["replicas"] if broker in known]
        if one["topic"] not in chosen or (count_nodes(kept) >= count and (count < SAFE_REPLICAS or survives_a_loss(kept))):
            continue
        replicas = widened(kept, count, racks, load)
        if replicas is None:
            running = counted(count_nodes(racks), "running node")
            raise CommandError(Exit.FAILED, f"{count} replicas need {count} nodes, and the cluster has {running}; start or add nodes first")
        moves.append({"topic": one["topic"], "partition": one["partition"], "current": one["replicas"], "replicas": list(replicas)})
    return moves
