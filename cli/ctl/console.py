"""`chronik console`: a link that logs an operator in to the console."""

from __future__ import annotations

import typer

from cli.ctl.command import ADMIN, Answer, CommandError, Exit, Session, command


def add_to(app: typer.Typer) -> None:
    """Add the command to the top level."""
    command(app, "console", ADMIN)(console)


def console(session: Session) -> Answer:
    """Print a link that logs you in to the console.

    The link works once, for ten minutes, and gives all rights. Run this on the machine or in the container of a node, or with --token.
    """
    node = session.admin().one_node()
    try:
        made = node.post("/admin/console/link", {})
    except CommandError as error:
        if error.code != Exit.NOT_FOUND:
            raise
        raise CommandError(Exit.NOT_FOUND, "this node makes no links: its admin.console is off, or it is older than 0.4.0") from None
    url = node.url + made["path"]
    if made["tls"]:  # the local token works without it, a browser does not
        url = url.replace("http://", "https://", 1)
    note = f"It works once, for {made['valid_seconds'] // 60} minutes. Change its host and port if your browser needs others."
    return Answer({"url": url, "valid_seconds": made["valid_seconds"]}, [url, "", note])
