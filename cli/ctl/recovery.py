"""Commands that other Raft systems need in an emergency. Chronik does most of this by itself: they say so, and show the next step."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Any

import typer

from cli.ctl.cluster import problem_lines
from cli.ctl.command import ADMIN_CHANGE, ADMIN_READ, Answer, CommandError, Exit, Session, command
from cli.ctl.output import counted
from cli.ctl.task import describe

PAGE = "docs/operations/majority-lost.md"


def add_to(app: typer.Typer) -> None:
    """Add all commands to the top level."""
    command(app, "force-new-cluster", ADMIN_READ)(force_new_cluster)
    command(app, "rejoin", ADMIN_READ)(rejoin)
    command(app, "clear-pending-requests", ADMIN_READ)(clear_pending_requests)
    command(app, "clear-pending-config-change", ADMIN_CHANGE)(clear_pending_config_change)


def force_new_cluster(
    session: Session, node: Annotated[str, typer.Option("--node", help="Id or host name of the node that is left.", show_default=False)]
) -> Answer:
    """Show how to continue with one node.

    For the case that the others are lost. That node must be stopped for it, so this command changes nothing. Refuses while the cluster has a leader.
    """
    from chronik._base.place import advice_for

    admin = session.admin()
    member = _member(admin.get("/admin/cluster/members"), node)
    leader = admin.ask("/admin/cluster/leader")
    if leader.status == 200:
        why = f"the cluster works: node {leader.data['node_id']} leads it in term {leader.data['term']}"
        raise CommandError(Exit.FAILED, f"{why}. Replace lost nodes with `chronik unregister`")
    number = member["node_id"]
    recover = f"""chronik admin force-membership --node-id {number} --members '{{"voters":[{number}],"learners":[]}}'"""
    stop = advice_for(machine="systemctl stop chronik", container="# stop the node, and run these in a container with its volume and settings")
    start = advice_for(machine="systemctl start chronik", container="# start the node again")
    steps = [stop, f"{recover} --dry-run", recover, start]
    text = [
        f"A majority of the nodes does not respond. First try to bring one of them back: only that loses nothing ({PAGE}).",
        f"If their disks are lost for good, run this on node {number} ({member['addr']}). The second command shows what would be lost:",
        "",
        *(f"  {step}" for step in steps),
    ]
    return Answer({"node_id": number, "steps": steps}, text, Exit.FAILED)


def _member(members: Sequence[Mapping[str, Any]], name: str) -> Mapping[str, Any]:
    for one in members:
        host = one["addr"].rpartition(":")[0]
        if name in (str(one["node_id"]), one["addr"], host, host.partition(".")[0]):
            return one
    known = ", ".join(f"{one['node_id']} ({one['addr']})" for one in members)
    raise CommandError(Exit.NOT_FOUND, f"there is no node {name}; the nodes are {known}")


def rejoin(
    session: Session, cluster: Annotated[str, typer.Option("--cluster", help="Raft address of a node of the cluster, as host:port.")] = "node1:9093"
) -> Answer:
    """Say whether a node has joined its cluster.

    If not, also what it waits for. Nodes join by themselves, as often as necessary.
    """
    admin = session.admin()
    info, found = admin.get("/admin/node/info"), admin.ask("/health").data
    joined = info["stage"] == "ready"
    data = {"node_id": info["node_id"], "joined": joined, "cluster_id": info["cluster_id"], "reasons": found.get("reasons", [])}
    if joined:
        return Answer(data, [f"node {info['node_id']} is a member of cluster {info['cluster_id']}"])
    text = [f"node {info['node_id']} has not joined yet, and keeps trying:", *problem_lines(found)]
    return Answer(data, [*text, f'Its seed_nodes must name the nodes of the cluster, as in "1@{cluster}".'], Exit.FAILED)


def clear_pending_requests(session: Session) -> Answer:
    """Show how many requests wait on a node.

    There is nothing to clear: each ends with a response or at its timeout.
    """
    admin = session.admin()
    node, waiting = admin.get("/admin/node/info")["node_id"], int(admin.metrics()["chronik_requests_in_flight"][""])
    text = [f"{counted(waiting, 'request')} on node {node}. Each ends by itself, at the latest at its timeout."]
    if waiting:
        text.append(f"To answer waiting producers at once, move the leaderships away: chronik transfer-leadership --from {node}")
    return Answer({"node_id": node, "requests": waiting}, text)


def clear_pending_config_change(
    session: Session, yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False
) -> Answer:
    """Cancel running moves of replicas.

    What they have done stays. The replicas are not lost.
    """
    admin = session.admin()
    running = [one for one in admin.get("/admin/tasks") if one["state"] == "running" and one.get("node_id") is None]
    if not running:
        return Answer([], ["no change is pending"])
    session.confirm(f"Cancel {', '.join(one['what'] for one in running)}?", yes)
    cancelled = [admin.post(f"/admin/tasks/{one['id']}/cancel", {}) for one in running]
    return Answer(cancelled, [describe(one) for one in cancelled])
