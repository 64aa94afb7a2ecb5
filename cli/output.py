"""Standard output whose reader may exit early (`| head`)."""

from __future__ import annotations

import os
import sys


def discard_output() -> None:
    """Call it after a BrokenPipeError. Otherwise the interpreter prints an error when it flushes stdout at exit."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
