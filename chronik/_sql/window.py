"""The part of each topic that a query sees."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from chronik._sql.errors import SqlError
from chronik._sql.position import Position

SAMPLE_RECORDS = 4000


@dataclass(frozen=True, slots=True)
class Window:
    """`since_ms`: only records with at least this timestamp. `last`: only so many of the newest records; with `since_ms`, of those.

    `sample`: about so many records determine the columns of a topic; None: all. `after`: only the records from this position on.
    `types`: by the path of a field, the name of the type that the user gives it.
    """

    since_ms: int | None = None
    last: int | None = None
    sample: int | None = SAMPLE_RECORDS
    after: Position | None = None
    types: Mapping[str, str] = field(default_factory=dict, hash=False)

    def __post_init__(self) -> None:
        if self.after is not None and (self.since_ms is not None or self.last is not None):
            raise SqlError("query", "after continues a read exactly, so it takes neither since nor last; give these only to the first read")
        if self.last is not None and not (isinstance(self.last, int) and self.last >= 0):
            raise SqlError("query", f"last is {self.last!r}, but must be a number of records")
        if self.sample is not None and not (isinstance(self.sample, int) and self.sample >= 1):
            raise SqlError("query", f"sample is {self.sample!r}, but must be a number of records from 1, or all")
