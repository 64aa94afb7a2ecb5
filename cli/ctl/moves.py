"""Long changes of a Chronik cluster: partitions move, nodes are emptied or restarted.

The cluster carries them out as tasks, so they go on when the command is interrupted.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any

import typer

from cli.ctl.command import ADMIN_CHANGE, Answer, CommandError, Exit, Session, command, usage
from cli.ctl.output import counted, table
from cli.ctl.plans import MOVES_MAX, read_plan
from cli.ctl.task import AtATimeFlag, ThrottleFlag, follow, limits

REASSIGN = "/admin/cluster/reassign"
MOVES = {"topic": "TOPIC", "partition": "PARTITION", "current": "REPLICAS", "replicas": "NEW REPLICAS", "size_bytes": "BYTES"}

NodeArgument = Annotated[int, typer.Argument(help="Id of the node.", show_default=False)]
NoWaitFlag = Annotated[bool, typer.Option("--no-wait", help="Return at once; `chronik task list` shows the progress.")]
YesFlag = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]
DryRunFlag = Annotated[bool, typer.Option("--dry-run", help="Show the plan, and change nothing. With --format json it can be given to --execute.")]
ExecuteFlag = Annotated[
    Path | None, typer.Option("--execute", help="File with the plan of a dry run (refused if outdated), or of kafka-reassign-partitions.")
]


def add_to(app: typer.Typer) -> None:
    """Add all commands to the top level."""
    for name, function in (
        ("decommission", decommission),
        ("rebalance", rebalance),
        ("reassign", reassign),
        ("rolling-restart", rolling_restart),
    ):
        command(app, name, ADMIN_CHANGE)(function)


def _planned(session: Session, path: str, body: Mapping[str, Any], dry_run: bool, execute: Path | None, no_wait: bool, nothing: str) -> Answer:
    """Show a plan, or start the task that carries it out."""
    if dry_run and execute is not None:
        raise usage("--dry-run makes a new plan, and --execute carries out an existing one; use one of them")
    admin = session.admin()
    if dry_run:
        moves = admin.post(path, {**body, "dry_run": True})["moves"]
        return Answer(moves, table(moves, MOVES) if moves else [nothing])
    plan = {"moves": read_plan(execute)} if execute is not None else {}
    return _started(session, admin.post(path, {**body, **plan}), no_wait)


def decommission(
    session: Session,
    node_id: NodeArgument,
    dry_run: DryRunFlag = False,
    execute: ExecuteFlag = None,
    at_a_time: AtATimeFlag = 10,
    throttle: ThrottleFlag = None,
    no_wait: NoWaitFlag = False,
    yes: YesFlag = False,
) -> Answer:
    """Move all data of a node away, then remove it.

    Clients go on meanwhile. At the end the node's process stops.
    """
    if not dry_run:
        session.confirm(f"Move all data of node {node_id} to others, and remove it?", yes)
    body = {"node_id": node_id, **limits(at_a_time, throttle)}
    return _planned(session, "/admin/cluster/decommission", body, dry_run, execute, no_wait, f"node {node_id} has no replicas")


def rebalance(
    session: Session,
    dry_run: DryRunFlag = False,
    execute: ExecuteFlag = None,
    at_a_time: AtATimeFlag = 10,
    throttle: ThrottleFlag = None,
    no_wait: NoWaitFlag = False,
) -> Answer:
    """Spread replicas, data and leaders evenly.

    For new nodes, which are empty at first. Replicas of a partition stay on different racks. Clients go on meanwhile.
    """
    return _planned(session, "/admin/cluster/rebalance", limits(at_a_time, throttle), dry_run, execute, no_wait, "the cluster is balanced")


def reassign(
    session: Session,
    moves: Annotated[
        list[str] | None,
        typer.Argument(help="orders:0=1,2,4 for one partition, orders=1,2,4 for a whole topic: the nodes of its replicas.", show_default=False),
    ] = None,
    replicas: Annotated[
        int | None, typer.Option("--replicas", help="Add replicas until each partition is on so many nodes. Name only topics; default: all.", min=1)
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the moves, and change nothing.")] = False,
    at_a_time: AtATimeFlag = 10,
    throttle: ThrottleFlag = None,
    no_wait: NoWaitFlag = False,
) -> Answer:
    """Move partitions to other nodes.

    The first node becomes the preferred leader; those of a whole topic take turns. Clients go on meanwhile.
    """
    from cli.ctl import redundancy

    if replicas is not None:
        admin = session.admin()
        rows = redundancy.plan_replicas(admin.get("/admin/cluster/partitions"), admin.get("/admin/cluster/members"), moves or (), replicas)
        if not rows:
            return Answer(rows, [f"nothing to do: the partitions are on at least {counted(replicas, 'node')}"])
        if len(rows) > MOVES_MAX and not dry_run:
            typer.echo(f"warning: this changes {MOVES_MAX} of {len(rows)} partitions; run it again for the others", err=True)
            del rows[MOVES_MAX:]
    elif moves:
        rows = _named_moves(session, moves)
    else:
        raise usage("name a move, as in orders=1,2,4, or use --replicas")
    wanted_rows = [{name: value for name, value in row.items() if name != "current"} for row in (rows[:MOVES_MAX] if dry_run else rows)]
    request = {"partitions": wanted_rows, **limits(at_a_time, throttle)}
    if dry_run:
        _check_room(session, request)
        return Answer(rows, table(rows, {name: title for name, title in MOVES.items() if name != "size_bytes"}))
    return _started(session, session.admin().post(REASSIGN, request), no_wait)


def _check_room(session: Session, request: Mapping[str, Any]) -> None:
    """The plan is made here, so it is also shown to a user who may only read, and by a cluster of an older release."""
    from cli.ctl.admin import checked

    reply = session.admin().ask(REASSIGN, {**request, "dry_run": True})
    try:
        checked(reply)
    except CommandError as error:
        if isinstance(reply.data, dict) and reply.data.get("error") == "no_room":
            raise
        typer.echo(f"warning: the plan was not compared with the free disk space: {error}", err=True)


def _named_moves(session: Session, moves: list[str]) -> list[dict[str, Any]]:
    wanted = [_parse_move(text) for text in moves]
    admin = session.admin()
    existing = {(one["topic"], one["partition"]): one["replicas"] for one in admin.get("/admin/cluster/partitions")}
    rows = []
    for topic, number, nodes in wanted:
        places = [place for place in existing if place[0] == topic and number in (None, place[1])]
        if not places:
            raise CommandError(Exit.NOT_FOUND, f"there is no partition {topic}{'' if number is None else f'-{number}'}; see `chronik partitions`")
        for place in places:
            turn = place[1] % len(nodes) if number is None else 0
            rows.append({"topic": topic, "partition": place[1], "current": existing[place], "replicas": nodes[turn:] + nodes[:turn]})
    return rows


def _parse_move(text: str) -> tuple[str, int | None, list[int]]:
    """(topic, partition or None for all, nodes) of "orders:0=1,2,4"."""
    place, _, nodes = text.partition("=")
    topic, colon, number = place.partition(":")
    if not topic or not all(node.strip().isdecimal() for node in nodes.split(",")) or (colon and not number.strip().isdecimal()):
        raise usage(f"'{text}' is not a move; write orders:0=1,2,4 or orders=1,2,4, or give a file to `chronik rebalance --execute`")
    return topic.strip(), int(number) if colon else None, [int(node) for node in nodes.split(",")]


def rolling_restart(
    session: Session,
    node_ids: Annotated[list[int] | None, typer.Argument(help="Ids of the nodes, in this order. Default: all.", show_default=False)] = None,
    no_wait: NoWaitFlag = False,
) -> Answer:
    """Restart nodes one after the other.

    For new settings or a new version. The next node follows when all replicas are in sync again. Clients go on meanwhile.
    """
    return _started(session, session.admin().post("/admin/cluster/restart", {"node_ids": node_ids} if node_ids else {}), no_wait)


def _started(session: Session, task: Mapping[str, Any], no_wait: bool) -> Answer:
    return Answer(task, [f"started task {task['id']}: {task['what']}"]) if no_wait else follow(session, task["id"])
