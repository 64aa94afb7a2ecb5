"""Defines the life of a call: its states, the events that change them, and the calls that one worker has.

- Only `Calls.advance` changes a state, on the event loop, and only as `TRANSITIONS` allows.
- A job stays locked until its call has ended, so that no retry overlaps the call. Only `Worker.cancel` gives a job back earlier.
- The thread of a plain function cannot be interrupted, and ends without asking the event loop. So "its thread runs" is no state: `Call.thread_runs`
  asks its `Work` each time.
"""

from __future__ import annotations

import asyncio
from contextvars import Context
from dataclasses import dataclass
from enum import IntEnum, auto
from math import inf

from chronik._kafka.client.sharing.holdings import Job
from chronik._topics.light_tasks import LightTask
from chronik._topics.outbox.attempts import Attempt
from chronik._topics.threads import Work


class CallState(IntEnum):
    """The states of a call. They are integers, because those are quick to hash."""

    RUNNING = auto()
    """Its task decodes the value, or runs the hooks and the function."""
    OVERDUE = auto()
    """It has passed the handler's timeout. A coroutine has been cancelled, and has some time to clean up. A plain function runs on."""
    STUCK = auto()
    """It has outlasted that time, too, and the process is unhealthy. Up to `concurrency` such calls leave their places to others."""
    ABANDONED = auto()
    """The end of the worker has cancelled its task. Its job goes back when its thread ends. This state is final."""
    ENDED = auto()
    """Its job has a verdict. A call that returns is accepted, even if it was overdue or stuck."""


class CallEvent(IntEnum):
    """The events that change the state of a call. `timeouts.py` reports the first two, and `worker.py` the others."""

    TIMED_OUT = auto()
    CLEAN_UP_TIMED_OUT = auto()
    THREAD_LEFT_BEHIND = auto()
    TASK_ENDED = auto()


TRANSITIONS = {
    (CallState.RUNNING, CallEvent.TIMED_OUT): CallState.OVERDUE,
    (CallState.RUNNING, CallEvent.THREAD_LEFT_BEHIND): CallState.ABANDONED,
    (CallState.RUNNING, CallEvent.TASK_ENDED): CallState.ENDED,
    (CallState.OVERDUE, CallEvent.CLEAN_UP_TIMED_OUT): CallState.STUCK,
    (CallState.OVERDUE, CallEvent.THREAD_LEFT_BEHIND): CallState.ABANDONED,
    (CallState.OVERDUE, CallEvent.TASK_ENDED): CallState.ENDED,
    (CallState.STUCK, CallEvent.THREAD_LEFT_BEHIND): CallState.ABANDONED,
    (CallState.STUCK, CallEvent.TASK_ENDED): CallState.ENDED,
    (CallState.ABANDONED, CallEvent.TASK_ENDED): CallState.ABANDONED,
}
TIMED_OUT_STATES = (CallState.OVERDUE, CallState.STUCK)
"""A call that is interrupted in one of these has failed. In any other, the interruption costs its job no attempt."""


@dataclass(eq=False, slots=True)
class Call:
    """A call is one execution of a handler's function, with its hooks, for one job."""

    job: Job
    state: CallState = CallState.RUNNING
    began_s: float = inf
    """The timeout counts from this time. It is infinite until the value is decoded."""
    stalls: int = 0
    """The event loop has stalled so often during the call."""
    stalled_s: float = 0.0
    """The timeout leaves out this time, which the stalls have taken."""
    context: Context | None = None
    """The function has failed in this context, which has what the hooks had set."""
    thread: Work | None = None
    """A plain function delivers its result here."""
    thread_id: int = 0
    """It finds the stack of a plain function that is stuck."""
    attempt: Attempt | None = None
    """It follows the database transactions of `Record.is_new`, if the function or a hook gets the record. It counts no attempts."""

    @property
    def thread_runs(self) -> bool:
        return self.thread is not None and not self.thread.is_done


class Calls:
    """Holds the calls of one worker that have not ended. Other threads may read a copy of `tasks`."""

    def __init__(self) -> None:
        self.tasks: dict[Call, asyncio.Task[None] | LightTask] = {}
        """The worker keeps each call here while its task runs."""
        self._lingering: set[Call] = set()
        """These are overdue, stuck or abandoned. They are rare, so `stuck` is cheap."""

    def advance(self, call: Call, event: CallEvent) -> None:
        """Raises KeyError if the event cannot happen in the call's state."""
        call.state = TRANSITIONS[call.state, event]
        if call.state is CallState.ENDED:
            self._lingering.discard(call)
        else:
            self._lingering.add(call)

    def stuck(self) -> list[Call]:
        return [call for call in list(self._lingering) if call.state is CallState.STUCK]

    def on_threads(self) -> list[Call]:
        """Return the calls whose threads still run."""
        return [call for call in self.tasks.keys() | self._lingering if call.thread_runs]
