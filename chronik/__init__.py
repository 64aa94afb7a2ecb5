"""Chronik, a Kafka-compatible broker. Its installation makes only this package importable, and the hook `_chronik_kombu`.

The broker runs in separate processes. Its packages (`cli`, `broker`, `raft`, `wal`, `admin_api`) are importable only there, so this package never
imports them. They import its private packages `_kafka` and `_base`.
"""

from __future__ import annotations

import sys
from pathlib import Path

__version__ = "0.9.0"
__all__ = [
    "Error",
    "GapError",
    "InvalidValueError",
    "Record",
    "Records",
    "Reject",
    "Retry",
    "Running",
    "SendError",
    "SqlError",
    "SqlWarning",
    "Topic",
    "TopicError",
    "WriteError",
    "around_call",
    "create_outbox",
    "every",
    "lifespan",
    "program",
    "read_topic",
    "running",
    "sql",
    "write_topic",
]
_HOMES = {
    **dict.fromkeys(("GapError", "SqlError", "SqlWarning", "WriteError", "read_topic", "sql", "write_topic"), "_sql.api"),
    **dict.fromkeys(("InvalidValueError", "Reject", "Retry", "SendError", "TopicError"), "_topics.errors"),
    **dict.fromkeys(("Running", "running"), "_topics.running"),
    **dict.fromkeys(("around_call", "lifespan"), "_topics.hooks"),
    "Error": "_errors",
    "Record": "_topics.record",
    "Records": "_topics.reading",
    "Topic": "_topics.topic",
    "create_outbox": "_topics.outbox.using",
    "every": "_topics.schedules.declaring",
}

TYPE_CHECKING = False  # without the import of `typing`
if TYPE_CHECKING:
    from chronik._errors import Error as Error
    from chronik._sql.api import GapError as GapError
    from chronik._sql.api import SqlError as SqlError
    from chronik._sql.api import SqlWarning as SqlWarning
    from chronik._sql.api import WriteError as WriteError
    from chronik._sql.api import read_topic as read_topic
    from chronik._sql.api import sql as sql
    from chronik._sql.api import write_topic as write_topic
    from chronik._topics.errors import InvalidValueError as InvalidValueError
    from chronik._topics.errors import Reject as Reject
    from chronik._topics.errors import Retry as Retry
    from chronik._topics.errors import SendError as SendError
    from chronik._topics.errors import TopicError as TopicError
    from chronik._topics.hooks import around_call as around_call
    from chronik._topics.hooks import lifespan as lifespan
    from chronik._topics.outbox.using import create_outbox as create_outbox
    from chronik._topics.reading import Records as Records
    from chronik._topics.record import Record as Record
    from chronik._topics.running import Running as Running
    from chronik._topics.running import running as running
    from chronik._topics.schedules.declaring import every as every
    from chronik._topics.topic import Topic as Topic
else:  # a type checker that sees this function accepts every name

    def __getattr__(name: str) -> object:
        """Imports the Kafka client only for programs that use it."""
        if name not in _HOMES:
            raise AttributeError(f"module 'chronik' has no attribute {name!r}")
        from importlib import import_module

        return getattr(import_module(f"chronik.{_HOMES[name]}"), name)


def __dir__() -> list[str]:
    return list({*globals(), *__all__})


def program() -> list[str]:
    """Return the command line of this installation's server, for any working directory. Append a command for nodes, such as `start`."""
    return [sys.executable, "-P", str(Path(__file__).with_name("__main__.py"))]
