"""`kraft-ctl verify-data`: checks the files of a node."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from cli.ctl.command import ADMIN_CHANGE, Answer, Exit, Session, command, usage
from cli.ctl.task import run_on_node
from cli.progress import progress_bar


def add_to(app: typer.Typer) -> None:
    """Add the command to the top level."""
    command(app, "verify-data", ADMIN_CHANGE)(verify_data)


def verify_data(
    session: Session,
    path: Annotated[Path | None, typer.Argument(help="Data directory of a node, or a file in it.", show_default=False)] = None,
    node: Annotated[int | None, typer.Option("--node", help="Instead of PATH: this running node checks its own files, as a task.")] = None,
) -> Answer:
    """Check the files of a node for damage.

    Also works while the node runs. Changes nothing. Exit code 1 if there is damage.
    """
    if path is None and node is not None:
        return run_on_node(session, node, "/admin/verify")
    if path is None or node is not None:
        raise usage("give either the data directory of a node, or --node with the id of a running one")
    if not path.exists():
        raise usage(f"{path} does not exist; give the data directory of a node")
    from cli.debug import plain
    from cli.sizes import size_text
    from wal import inspect

    with progress_bar("verifying", "bytes") as progress:
        report = inspect.verify(path, progress)
    if not report.files:
        raise usage(f"{path} contains no files of a node; give its data directory")
    damaged = any(not problem.torn_tail for problem in report.problems)
    text = [
        f"{one.file}, position {one.position}: {'torn tail, not acknowledged' if one.torn_tail else 'DAMAGE'}: {one.reason}"
        for one in report.problems
    ]
    text.append(f"{report.files} files, {report.frames} frames, {size_text(report.bytes)}: {'damaged' if damaged else 'no damage'}")
    if damaged:
        text.append("The node restores a damaged replica from its peers; do not delete files by hand.")
    return Answer({**plain(report), "ok": not damaged}, text, Exit.FAILED if damaged else Exit.OK)
