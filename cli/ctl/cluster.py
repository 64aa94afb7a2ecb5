"""State of a Chronik cluster: status, health, nodes, term, replication, partitions."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import Annotated, Any

import typer

from cli.ctl.command import ADMIN_READ, Answer, CommandError, Exit, Session, command, usage
from cli.ctl.output import cell, counted, table

POLL_S = 0.5
UNREACHABLE_LEADER = -1
METADATA = "__meta"

NODES = {"node_id": "ID", "addr": "ADDRESS", "state": "ROLE", "match_index": "MATCH INDEX", "lag_entries": "LAG", "health": "HEALTH"}
REPLICATION = {
    "node_id": "ID",
    "lag_entries": "METADATA LAG",
    "lag_ms": "LAG MS",
    "partitions": "PARTITIONS",
    "leading": "LEADING",
    "out_of_sync": "OUT OF SYNC",
}
PARTITIONS = {"topic": "TOPIC", "partition": "PARTITION", "leader": "LEADER", "replicas": "REPLICAS", "isr": "ISR"}

WaitFlag = Annotated[str | None, typer.Option("--wait", help="Wait for this state, at most for --timeout seconds: healthy.")]


def add_to(app: typer.Typer) -> None:
    """Add all commands to the top level."""
    for name, function in (
        ("status", status),
        ("health", health),
        ("nodes", nodes),
        ("term", term),
        ("replication-status", replication_status),
        ("partitions", partitions),
        ("wait-sync", wait_sync),
    ):
        command(app, name, ADMIN_READ)(function)


def _wait_for(session: Session, wait: str | None, ask: Callable[[], dict[str, Any]]) -> dict[str, Any]:
    """Return the answer of `ask` when it has the status that is waited for, or after the timeout."""
    if wait not in (None, "healthy"):
        raise usage(f"--wait '{wait}' is not known; write --wait healthy")
    end = time.monotonic() + session.timeout_s
    while True:
        late = time.monotonic() >= end
        try:
            found = ask()
            if wait is None or late or found["status"] == wait:
                return found
        except CommandError:
            if wait is None or late:
                raise
        time.sleep(POLL_S)


def problem_lines(found: Mapping[str, Any]) -> list[str]:
    """The reasons of a bad health, each with what to do if the node says it."""
    if "problems" not in found:
        return [f"- {reason}" for reason in found.get("reasons", ())]
    return [f"- {one['reason']}" + (f"\n  {one['action']}" if one.get("action") else "") for one in found["problems"]]


def message_lines(found: Mapping[str, Any]) -> list[str]:
    """Return one paragraph for each cause, in the words of the node. A node before 0.8.0 has only its problems."""
    if "messages" not in found:
        return problem_lines(found)
    lines = []
    for message in found["messages"]:
        lines.append(f"- {message['headline']}")
        lines += [f"  {reason}" for reason in message["reasons"] if reason != message["headline"]]
        lines += [f"  As a result: {reason}" for reason in message["consequences"]]
        lines += [f"  Next step: {action}" for action in message["actions"]]
        lines.append(f"  Runbook: {message['runbook']}")
    return lines


def _notice_lines(found: Mapping[str, Any]) -> list[str]:
    return [f"Notice: {one['reason']}" for one in found.get("notices", ())]


def _code(found: Mapping[str, Any]) -> Exit:
    return Exit.OK if found["status"] == "healthy" else Exit.FAILED


def health(session: Session, wait: WaitFlag = None) -> Answer:
    """Show health with reasons. Exit code 1 unless the cluster is healthy."""
    found = _wait_for(session, wait, lambda: session.admin().health())
    return Answer(found, [found["status"], *message_lines(found), *_notice_lines(found)], _code(found))


def _summary(session: Session) -> dict[str, Any]:
    """Return the cluster's summary with the fields of its health. One response has both, so the status and the nodes are of the same moment.

    A node lists a silent peer at once, but reports it as a problem up to a second later. Meanwhile the cluster does not count as healthy.
    """
    summary: dict[str, Any] = session.admin().get("/admin/cluster")
    found: dict[str, Any] = summary["health"]
    silent = [one for one in summary["members"] if not one["reachable"]]
    if silent and found["status"] == "healthy":
        found = {**found, "status": "degraded", "reasons": [f"node {one['node_id']} ({one['addr']}) does not respond" for one in silent]}
    return {**summary, **found}


def status(session: Session, wait: WaitFlag = None) -> Answer:
    """Summarize the cluster. Exit code 1 if the cluster is not healthy."""
    from cli.ctl import redundancy, upgrade

    summary = _wait_for(session, wait, lambda: _summary(session))
    admin = session.admin()
    state = admin.ask("/admin/raft/state")
    commit_index = state.data["commit_index"] if state.status == 200 else None
    leader, members = summary["leader"], summary["members"]
    healthy = sum(_member_health(one) == "healthy" for one in members)
    degraded = sum(_member_health(one) == "degraded" for one in members)
    at_risk = redundancy.at_risk(admin.get("/admin/cluster/partitions"))
    data = {
        "cluster_id": summary["cluster_id"],
        "status": summary["status"],
        "reasons": summary.get("reasons", []),
        "messages": summary.get("messages", []),
        "leader": leader["node_id"] if leader else None,
        "term": leader["term"] if leader else None,
        "commit_index": commit_index,
        "nodes": len(members),
        "healthy_nodes": healthy,
        "topics": summary["topics"],
        "partitions": summary["partitions"],
        "topics_at_risk": at_risk,
        "upgrade_finalized": summary.get("upgrade_finalized"),
    }
    text = [
        f"Cluster: {summary['cluster_id']}",
        f"Status: {summary['status'].upper()}",
        *message_lines(summary),
        *_notice_lines(summary),
        f"Leader: node {leader['node_id']} (term {leader['term']})" if leader else "Leader: none",
        f"Nodes: {healthy}/{len(members)} healthy" + (f", {degraded} degraded but serving" if degraded else ""),
        f"Commit index: {cell(commit_index)}",
        f"Topics: {summary['topics']} with {counted(summary['partitions'], 'partition')}",
    ]
    for warning in redundancy.warnings(at_risk, [one["node_id"] for one in members]):
        text += [f"Warning: {warning.text}", f"  {warning.remedy}"]
    if data["upgrade_finalized"] is False and (pending := admin.ask(upgrade.PATH)).status == 200:
        text += upgrade.summary(pending.data)
    return Answer(data, text, _code(summary))


def _member_health(member: Mapping[str, Any]) -> str:
    return str(member.get("health") or ("healthy" if member["reachable"] else "unreachable"))


def nodes(session: Session) -> Answer:
    """Show address, role and health of each node.

    The lag is that of the metadata, in entries.
    """
    rows = [{**one, "health": _member_health(one)} for one in session.admin().get("/admin/cluster/members")]
    return Answer(rows, [*table(rows, NODES), *(f"node {one['node_id']}: {one['reason']}" for one in rows if one.get("reason"))])


def term(session: Session) -> Answer:
    """Print the Raft term of the metadata."""
    found = session.admin().get("/admin/cluster/leader")
    return Answer(found, [str(found["term"])])


def partitions(
    session: Session,
    topic: Annotated[str | None, typer.Option("--topic", help="Only partitions of this topic.")] = None,
    problems: Annotated[bool, typer.Option("--problems", help="Only partitions without a leader, or with replicas that are not in sync.")] = False,
) -> Answer:
    """Show leader and replicas of partitions.

    The first one, __meta, is the metadata of the cluster.
    """
    rows = [one for one in session.admin().get("/admin/cluster/partitions") if topic in (None, one["topic"])]
    if topic is not None and not rows:
        raise CommandError(Exit.NOT_FOUND, f"there is no topic {topic}; `chronik topic list` shows all")
    rows = [_partition(one) for one in rows if not problems or one["leader"] == UNREACHABLE_LEADER or len(one["isr"]) < len(one["replicas"])]
    return Answer(rows, table(rows, PARTITIONS) if rows else ["no such partitions"])


def _partition(row: Mapping[str, Any]) -> dict[str, Any]:
    return {**row, "leader": None if row["leader"] == UNREACHABLE_LEADER else row["leader"]}


def wait_sync(session: Session) -> Answer:
    """Wait until all replicas are in sync.

    At most for --timeout seconds; then the exit code is 1.
    """
    end = time.monotonic() + session.timeout_s
    while True:
        answer = replication_status(session)
        behind = any(one["lag_entries"] != 0 or one["out_of_sync"] for one in answer.data)
        if not behind or time.monotonic() >= end:
            return answer._replace(code=Exit.FAILED if behind else Exit.OK)
        time.sleep(POLL_S)


def replication_status(session: Session) -> Answer:
    """Show the lag of each node.

    In the metadata: entries and ms. Of the partitions: how many replicas of the node are not in sync.
    """
    admin = session.admin()
    members, found = admin.get("/admin/cluster/members"), admin.get("/admin/cluster/partitions")
    rows = []
    for member in members:
        node = member["node_id"]
        own = [one for one in found if node in one["replicas"] and one["topic"] != METADATA]
        rows.append(
            {
                "node_id": node,
                "lag_entries": member.get("lag_entries"),
                "lag_ms": member.get("lag_ms"),
                "partitions": len(own),
                "leading": sum(one["leader"] == node for one in own),
                "out_of_sync": sum(node not in one["isr"] for one in own),
            }
        )
    return Answer(rows, table(rows, REPLICATION))
