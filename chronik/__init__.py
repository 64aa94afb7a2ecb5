"""Chronik, a Kafka-compatible broker. This is the only package that its installation makes importable.

The broker runs in separate processes. Its packages (`cli`, `broker`, `raft`, `wal`, `admin_api`) are importable only there, so this package never
imports them. They import its private packages `_kafka` and `_base`.
"""

from __future__ import annotations

import sys
from pathlib import Path

__version__ = "0.4.0"


def program() -> list[str]:
    """Return the command line of this installation's `chronik-server`, for any working directory. Append the arguments."""
    return [sys.executable, "-P", str(Path(__file__).with_name("__main__.py"))]
