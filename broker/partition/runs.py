"""Describes consecutive unfinished records of a share group that are all in one state. Pure."""

from __future__ import annotations

import msgspec

from chronik._jobs.queries import JobState
from chronik._kafka.sharing import Ending

NEVER = (1 << 63) - 1
"""This is higher than any offset or time. A page holds it as the time of a run with a cause."""


class Run(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Unfinished records from `first` to before `stop`. `deliveries`: those that have failed. `due_ms`: wall time before which they are not
    delivered. `cause`: why they wait for the dead-letter topic, 0 if they do not. `ending`: a `chronik._kafka.sharing.Ending`.
    `failure`: the exception of the last failed attempt, in one line."""

    first: int
    stop: int
    deliveries: int = 0
    due_ms: int = 0
    cause: int = 0
    ending: int = 0
    failure: str = ""

    def part(self, first: int, stop: int) -> Run:
        return Run(first, stop, self.deliveries, self.due_ms, self.cause, self.ending, self.failure)

    def due_at(self, due_ms: int) -> Run:
        return msgspec.structs.replace(self, due_ms=due_ms)

    def state(self, wall_ms: int) -> JobState:
        """Unless a member holds it."""
        if self.cause:
            return JobState.DYING
        if self.has_failed:
            return JobState.RETRYING
        return JobState.DELAYED if self.due_ms > wall_ms else JobState.WAITING

    @property
    def has_failed(self) -> bool:
        return bool(self.deliveries or self.failure or self.cause)

    @property
    def is_started(self) -> bool:
        """A member has given `Verdict.START`. The run is stored as if that member had crashed at the last attempt, so no leader delivers it."""
        return self.cause > 0 and self.ending == Ending.CRASHED

    @property
    def was_delivered(self) -> bool:
        return self.deliveries > 0 or self.ending > 0

    @property
    def takes_turn(self) -> bool:
        """It has a place in the order of its keys: it is neither dead, nor waits for its first delivery to become due."""
        return not self.cause and (not self.due_ms or self.was_delivered)
