"""Says which jobs a command will drop or repeat, and asks before it does. `chronik._jobs.client.losses` counts and words the losses."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Annotated

import typer

from cli.ctl.command import Session
from cli.ctl.exits import warn
from cli.terminal import ONE_LINE, shown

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
