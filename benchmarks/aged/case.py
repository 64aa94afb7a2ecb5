"""Results of the benchmark. A case is a module `case_<name>.py` with a function `run(directory, scale)` that yields `Row`s."""

from __future__ import annotations

from typing import NamedTuple


class Row(NamedTuple):
    """The cost of one operation on a young log, and on an aged one with the same live data."""

    operation: str
    young: float
    aged: float
    unit: str = "CPU ms"
