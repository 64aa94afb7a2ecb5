"""`chronik verify-data`: checks the files of a node."""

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
    path: Annotated[Path | None, typer.Argument(help="Data directory, a file in it, or the folder above it.", show_default=False)] = None,
    node: Annotated[int | None, typer.Option("--node", help="Instead of PATH: this running node checks its own files, as a task.")] = None,
) -> Answer:
    """Check the files of a node for damage.

    Also works while the node runs. Changes nothing. Exit code 1 if there is damage, or if the directory of a worker is missing.
    """
    if path is None and node is not None:
        return run_on_node(session, node, "/admin/verify")
    if path is None or node is not None:
        raise usage("give either the data directory of a node, or --node with the id of a running one")
    if not path.exists():
        raise usage(f"{path} does not exist; give the data directory of a node")
    from chronik._values.size import size_text
    from cli import completeness
    from cli.debug import plain
    from wal.tools import inspect

    with progress_bar("verifying", "bytes") as progress:
        report = inspect.verify(path, progress)
    if not report.files:
        raise usage(f"{path} contains no files of a node; give its data directory")
    damaged = any(not problem.torn_tail for problem in report.problems)
    text = [
        f"{one.file}, position {one.position}: {'torn tail, not acknowledged' if one.torn_tail else 'DAMAGE'}: {one.reason}"
        for one in report.problems
    ]
    missing, not_checked = completeness.check(path)
    verdict = "damaged" if damaged else "incomplete" if missing else "no damage"
    text += [*(f"MISSING: {one}" for one in missing), *(f"not checked: {one}" for one in not_checked)]
    text.append(f"{report.files} files, {report.frames} frames, {size_text(report.bytes)}: {verdict}")
    if damaged:
        text.append("The node restores a damaged replica from its peers; do not delete files by hand.")
    if missing:
        text.append("A backup needs the whole directories of all workers; see docs/operations/backup-to-files.md.")
    ok = not damaged and not missing
    return Answer({**plain(report), "missing": missing, "not_checked": not_checked, "ok": ok}, text, Exit.OK if ok else Exit.FAILED)
