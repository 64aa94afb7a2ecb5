"""Says which jobs a command will drop or repeat, and asks before it does. `chronik._jobs.client.losses` counts and words the losses."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Any

import typer

from chronik._base.terminal import ONE_LINE, shown
from cli.ctl.command import Session
from cli.ctl.exits import warn

if TYPE_CHECKING:
    from chronik._jobs.reports import JobLosses

Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]


def confirm_consequences(session: Session, consequences: Sequence[str], question: str, yes: bool, *, always_asks: bool) -> None:
    """Warn of each consequence, also with --yes, and then ask. Raises CommandError unless the command may go on.

    A command that `always_asks` needs --yes without a terminal. Any other asks only on a terminal, and only if there are consequences,
    so scripts that never needed --yes keep working.
    """
    for line in consequences:
        warn(shown(line, sys.stderr, ONE_LINE))
    can_ask = sys.stdin is not None and sys.stdin.isatty()
    if always_asks or (consequences and can_ask):
        session.confirm(question, yes)


def confirm_losses(session: Session, losses: JobLosses, question: str, yes: bool, *, always_asks: bool) -> dict[str, Any]:
    """Call `confirm_consequences` for these losses, and return their field for the command's JSON."""
    from dataclasses import asdict

    from chronik._jobs.client.losses import loss_lines

    confirm_consequences(session, loss_lines(losses), question, yes, always_asks=always_asks)
    return {"losses": asdict(losses)}
