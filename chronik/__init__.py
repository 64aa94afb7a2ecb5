"""Chronik, a Kafka-compatible broker. This is the only package that its installation makes importable.

The broker runs in separate processes. Its packages (`cli`, `broker`, `raft`, `wal`, `admin_api`) are importable only there, so this package never
imports them. They import its private packages `_kafka` and `_base`.
"""

from __future__ import annotations

import sys
from pathlib import Path

__version__ = "0.5.0"
__all__ = ["SqlError", "SqlWarning", "program", "read_topic", "sql"]

TYPE_CHECKING = False  # without the import of `typing`
if TYPE_CHECKING:
    from chronik._sql.api import SqlError as SqlError
    from chronik._sql.api import SqlWarning as SqlWarning
    from chronik._sql.api import read_topic as read_topic
    from chronik._sql.api import sql as sql
else:  # a type checker that sees this function accepts every name

    def __getattr__(name: str) -> object:
        """Imports the Kafka client only for programs that use it."""
        if name not in __all__:
            raise AttributeError(f"module 'chronik' has no attribute {name!r}")
        from chronik._sql import api

        return getattr(api, name)


def __dir__() -> list[str]:
    return list({*globals(), *__all__})


def program() -> list[str]:
    """Return the command line of this installation's `chronik-server`, for any working directory. Append the arguments."""
    return [sys.executable, "-P", str(Path(__file__).with_name("__main__.py"))]
