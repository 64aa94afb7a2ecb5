"""`chronik upgrade`: the state of an upgrade, and its last step."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import typer

from cli.ctl.command import ADMIN_CHANGE, ADMIN_READ, Answer, CommandError, Exit, Session, command
from cli.ctl.membership import YesFlag
from cli.ctl.output import table

app = typer.Typer(help="Show and finalize an upgrade.", rich_markup_mode=None, no_args_is_help=True)

PATH = "/admin/upgrade"
NODES = {"node_id": "ID", "version": "VERSION", "upgraded": "UPGRADED", "reachable": "RESPONDS"}


@command(app, "status", ADMIN_READ)
def status(session: Session) -> Answer:
    """Show versions, and whether nodes can go back."""
    found = _state(session)
    return Answer(found, [*table(found["nodes"], NODES), *summary(found)])


@command(app, "finalize", ADMIN_CHANGE)
def finalize(session: Session, yes: YesFlag = False) -> Answer:
    """Allow the features of the new version.

    All nodes must run it. None can go back to the older version afterwards.
    """
    found = _state(session)
    if found["obstacles"]:
        why = ", ".join(found["obstacles"])
        remedy = f"run {found['release']} or later on all nodes, or remove those that are gone"
        raise CommandError(Exit.FAILED, f"the upgrade cannot be finalized: {why}; {remedy}")
    if not found["finalized"]:
        session.confirm(f"Finalize the upgrade? No node can go back to {found['can_go_back_to']} afterwards.", yes)
        found = session.admin().post(f"{PATH}/finalize", {})
    return Answer(found, summary(found))


def summary(found: Mapping[str, Any]) -> list[str]:
    """`release` is the last one that added formats. The nodes may run a later version."""
    needed = f"version {found['release']} or later"
    if found["finalized"]:
        return [f"The cluster is finalized: all features work, and its nodes need {needed}."]
    obstacles = ", ".join(found["obstacles"])
    step = f"Finalize needs {needed} on all nodes: {obstacles}" if obstacles else "To finish it: chronik upgrade finalize"
    return [f"The upgrade is not finalized: some features wait, and nodes can go back to {found['can_go_back_to']}.", f"  {step}"]


def _state(session: Session) -> Any:
    """Nodes before 0.3.0 lack the route, so an upgraded one is asked instead."""
    admin = session.admin()
    if admin.ask(PATH).status != 404:
        return admin.get(PATH)
    members = admin.get("/admin/cluster/members")
    for member in members:
        if member["reachable"]:
            with suppress(CommandError):
                return admin.for_node(member).get(PATH)
    versions = ", ".join(f"node {one['node_id']}: {one.get('version') or 'unknown'}" for one in members)
    raise CommandError(Exit.FAILED, f"no node of version 0.3.0 or later responds ({versions}); upgrade one, or name it with --admin")
