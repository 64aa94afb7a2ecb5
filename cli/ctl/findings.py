"""Results of the checks of `chronik doctor`."""

from __future__ import annotations

from typing import NamedTuple

OK, WARNING, PROBLEM = "ok", "warning", "problem"


class Finding(NamedTuple):
    """`remedy`: what to do, "" if nothing is wrong."""

    check: str
    level: str
    text: str
    remedy: str
