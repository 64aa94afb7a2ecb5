"""State of single nodes: Raft, snapshots, memory, disk, connections, log levels. The first named node that responds is meant."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any

import typer

from chronik._values.size import size_text
from cli.ctl.command import ADMIN_CHANGE, ADMIN_READ, Answer, CommandError, Exit, Session, command
from cli.ctl.memory import memory_stats
from cli.ctl.output import table
from cli.ctl.quantiles import percentiles

SLOW_MS = 100
PINGS = {"node_id": "ID", "addr": "ADDRESS", "round_trip_ms": "MS", "state": "STATE"}
LINKS = {"from": "FROM", "to": "TO", "connected": "CONNECTED", "reason": "REASON"}
PEERS = {"node_id": "ID", "voter": "VOTER", "responds": "RESPONDS", "match_index": "MATCH INDEX"}

TopicFlag = Annotated[str, typer.Option("--topic", help="A topic whose partition is meant. Default: the cluster's metadata.")]
PartitionFlag = Annotated[int, typer.Option("--partition", help="Number of the partition.", min=0)]


def add_to(app: typer.Typer) -> None:
    """Add all commands to the top level."""
    for name, function in (
        ("ping-peers", ping_peers),
        ("connectivity-test", connectivity_test),
        ("memory-stats", memory_stats),
        ("disk-stats", disk_stats),
        ("snapshot-status", snapshot_status),
        ("dump-state", dump_state),
        ("debug-state", debug_state),
    ):
        command(app, name, ADMIN_READ)(function)
    command(app, "snapshot", ADMIN_CHANGE)(snapshot)
    command(app, "set-log-level", ADMIN_CHANGE)(set_log_level)


def ping_peers(session: Session) -> Answer:
    """Show the round-trip time to the other nodes.

    Measured by the node that responds, with its last status report to each of them.
    """
    rows = [
        {"node_id": one["node_id"], "addr": one["addr"], "round_trip_ms": one.get("round_trip_ms"), "state": _speed(one)}
        for one in session.admin().get("/admin/cluster/members")
        if "round_trip_ms" in one or not one["reachable"]
    ]
    shown = [{**row, "state": "[SLOW]" if row["state"] == "slow" else row["state"]} for row in rows]
    return Answer(rows, table(shown, PINGS) if rows else ["no other nodes"], Exit.OK if all(row["state"] == "ok" for row in rows) else Exit.FAILED)


def _speed(member: Mapping[str, Any]) -> str:
    if not member["reachable"]:
        return "unreachable"
    return "slow" if member["round_trip_ms"] >= SLOW_MS else "ok"


def connectivity_test(session: Session) -> Answer:
    """Check the connections between all nodes.

    Asks every node which others it reaches, so that one-way failures show.
    """
    admin = session.admin()
    rows: list[dict[str, Any]] = []
    for member in admin.get("/admin/cluster/members"):
        try:
            seen = admin.for_node(member).get("/admin/cluster/members")
        except CommandError as error:
            rows.append({"from": member["node_id"], "to": None, "connected": False, "reason": f"its admin port does not respond: {error}"})
            continue
        rows += [
            {"from": member["node_id"], "to": one["node_id"], "connected": one["reachable"], "reason": one.get("reason")}
            for one in seen
            if one["node_id"] != member["node_id"]
        ]
    return Answer(rows, table(rows, LINKS), Exit.OK if all(row["connected"] for row in rows) else Exit.FAILED)


def disk_stats(session: Session) -> Answer:
    """Show the time that flushes to disk take.

    Percentiles since the start of the node, as upper bounds.
    """
    metrics = session.admin().metrics()
    buckets = metrics["chronik_raft_append_latency_ms_bucket"]
    quantiles, free = percentiles(buckets, 1), int(metrics["chronik_disk_free_bytes"][""])
    data = {"flushes": int(metrics["chronik_raft_append_latency_ms_count"][""]), **quantiles, "free_bytes": free}
    times = ", ".join(f"{name[:3].upper()} {f'≤ {value:g} ms' if value is not None else 'unknown'}" for name, value in quantiles.items())
    return Answer(data, [f"Flushes: {data['flushes']}", f"Time of a flush: {times}", f"Free: {size_text(free)}"])


def snapshot_status(session: Session) -> Answer:
    """Show the newest snapshot of the metadata."""
    found = session.admin().get("/admin/snapshot/info")
    text = f"Snapshot: index {found['index']}, term {found['term']}, {size_text(found['size_bytes'])}, {found['path']}"
    return Answer(found, [text if found["path"] else "Snapshot: none yet", f"First entry of the log: {found['first_index']}"])


def snapshot(session: Session) -> Answer:
    """Write a snapshot of the metadata."""
    found = session.admin().post("/admin/snapshot", {})
    what = "wrote" if found["created"] else "nothing has changed since"
    return Answer(found, [f"{what} snapshot {found['path']}: index {found['index']}, {size_text(found['size_bytes'])}"])


def dump_state(session: Session, topic: TopicFlag = "__meta", partition: PartitionFlag = 0) -> Answer:
    """Print the state of a Raft group as JSON."""
    import json
    from urllib.parse import urlencode

    found = session.admin().get(f"/admin/raft/state?{urlencode({'topic': topic, 'partition': partition})}")
    return Answer(found, json.dumps(found, indent=2).splitlines())


def debug_state(session: Session, topic: TopicFlag = "__meta", partition: PartitionFlag = 0) -> Answer:
    """Show what a Raft group waits for."""
    found = dump_state(session, topic, partition).data
    leader = "no leader" if found["leader"] < 0 else f"leader: node {found['leader']}"
    text = [
        f"{topic}-{partition} on node {found['node_id']}: {found['role']}, term {found['term']}, {leader}",
        f"Entries not committed: {found['log']['last_index'] - found['commit_index']}",
        f"Entries not applied: {found['commit_index'] - found['last_applied']}",
        "",
        *table(found["peers"], PEERS),
    ]
    return Answer(found, text)


def set_log_level(
    session: Session, levels: Annotated[str, typer.Argument(help="debug, or chronik_raft=debug,chronik_server=info.", show_default=False)]
) -> Answer:
    """Change log levels until the next start."""
    found = session.admin().post("/admin/log-level", {"levels": levels})
    return Answer(found, [f"{target}={level}" for target, level in found.items()])
