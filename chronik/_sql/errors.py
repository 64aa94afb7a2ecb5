"""Errors and warnings of queries. Their texts say what happened and what to do."""

from __future__ import annotations

from typing import Literal

from chronik._errors import Error

Kind = Literal["query", "not_found", "denied", "unreachable", "no_registry", "failed", "stopped"]


class SqlError(Error):
    """A query has no result. `kind` says why:

    query: a mistake in the query or its arguments. not_found, denied: a topic or schema. unreachable: a broker or the registry; a scan tries again.
    no_registry: none is known. stopped: on request. failed: anything else.
    """

    def __init__(self, kind: Kind, text: str) -> None:
        super().__init__(kind, text)
        self.kind = kind
        self.text = text

    def __str__(self) -> str:
        return self.text


class GapError(SqlError):
    """A position cannot be continued: records were deleted, or the topic is not the one that was read. Its `kind` is "failed"."""

    def __init__(self, text: str) -> None:
        super().__init__("failed", text)
        self.args = (text,)


class DamageError(SqlError):
    """A batch of records cannot be unpacked. Its `kind` is "failed"."""

    def __init__(self, text: str) -> None:
        super().__init__("failed", text)
        self.args = (text,)


class WriteError(SqlError):
    """`write_topic` has failed while it sent. `stored` and `unknown` are ranges of rows, counted from 0; no other row is in the topic.

    Rows are `unknown` if their broker has not answered, so that the topic may have them.
    """

    def __init__(self, kind: Kind, text: str, stored: list[range], unknown: list[range]) -> None:
        super().__init__(kind, text)
        self.args = (kind, text, stored, unknown)
        self.stored = stored
        self.unknown = unknown


class SqlWarning(UserWarning):
    """A result lacks something: records do not fit their columns or are left out, or a column is not what the query takes it for."""


def overtaken(place: str, offset: int) -> SqlError:
    """Return the error of a query whose records retention has deleted before it read them."""
    advice = "run it again, and leave out the oldest records with --since if retention is faster than the query"
    return SqlError("failed", f"the records of {place} at offset {offset} were deleted after the query began; {advice}")
