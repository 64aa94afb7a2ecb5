"""Prepares the process for a command that runs the broker's packages."""

from __future__ import annotations

import os
import sys

from chronik import _extras
from chronik._packages import VARIABLE, CompiledError, activate

USAGE = 2  # same as `cli.exits.Exit.USAGE`, which is not importable yet


def prepare() -> None:
    """Make the broker's packages importable, or exit with the reason why they cannot run."""
    try:
        _extras.require("server", "this command")
        activate(os.environ.get(VARIABLE) or "auto")
    except (CompiledError, _extras.MissingExtraError) as error:
        print(f"error: {error}", file=sys.stderr)
        sys.exit(USAGE)
