"""Brings the time of a schedule's last success from the process that has run the call into the stored state.

The run is accepted first, so storing never repeats a run. A process that is killed between the two loses that success.
"""

from __future__ import annotations

from msgspec.structs import replace

from chronik._clock import monotonic
from chronik._jobs.schedules import State
from chronik._topics.schedules.states import with_success
from chronik._topics.schedules.store import Look


class Successes:
    """Holds the last success of one schedule in one process, until the state has it."""

    def __init__(self) -> None:
        self.returned_s: float | None = None
        """A call has last returned at this monotonic time. Only the event loop sets it."""
        self.stored_s: float | None = None
        """The state has that success if this is the same time."""
        self._seen: tuple[bytes, int] = b"", 0
        """It has the id of the topic, and the last success that was stored there. A process of 0.6.0 drops that from the state."""

    @property
    def is_stored(self) -> bool:
        return self.returned_s == self.stored_s

    def remember(self, state: State, look: Look) -> None:
        self._seen = look.topic_id, state.succeeded_s

    def added_to(self, state: State, look: Look, returned_s: float | None) -> State:
        """Return the state of a new look as it should be, at the same offset. The time of a success is that of the leader's clock."""
        topic_id, seen_s = self._seen
        if not state.succeeded_s and topic_id == look.topic_id:
            state = replace(state, succeeded_s=min(seen_s, look.now_s))
        self.remember(state, look)
        if returned_s is None or returned_s == self.stored_s:
            return state
        age_s = int(monotonic() - returned_s)
        return with_success(state, look.now_s - age_s, look.now_s)
